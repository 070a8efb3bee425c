"""The context in which actions run: the nodes, the redirect targets and the clocks."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

from failoverd.config.accepted_secrets import ACCEPTED
from failoverd.config.models import AnyRung, Rebuild, Replication, Stop
from failoverd.config.policy import password
from failoverd.config.redirect_section import AnyTarget
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, HostFacts, Look, Outcome
from failoverd.core.facts.dead_man import Arming, HostClockReading, Renewals
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Epoch, Instant, NodeName, TargetName, Timeline
from failoverd.core.failover.redirection import hosts_presumed_lost
from failoverd.core.policy import Policy, StepLimits
from failoverd.core.readiness.comparison.missing_data import MissingData
from failoverd.core.readiness.end_to_end import Verification
from failoverd.core.readiness.survey import Login
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.machine import Machine
from failoverd.effects.wal_on_disk import WalOnDisk
from failoverd.transport.addresses import NodeAddresses
from failoverd.transport.budget import SLOW_HOST_PATIENCE_S, Purpose
from failoverd.transport.error_outcomes import os_error_text
from failoverd.transport.host import Host, HostAnswer
from failoverd.transport.host_streams import Exchange
from failoverd.transport.keeper import KeeperProcess
from failoverd.transport.postgres import Monotonic, SqlAddress, SqlSession

ACT_LIFETIME_S = 2.0
"""How long a host still accepts an action after the probe on which that action is based.

The time is measured on the host's own clock.
"""

LOCAL_ROUND_TRIP_S = 0.005
LOGIN_ROUND_TRIPS = 12
"""The round trips of a new SSH connection and its first command. A SQL login needs fewer."""
MAX_ALLOWANCE_S = 0.75
"""The most that distance adds to a timeout. A final probe must end well within ACT_LIFETIME_S."""

JUST_NOW_S = 0.5
"""A probe result at most this old can be used for an action without probing again."""
NOT_LEADING = "another failoverd instance has taken over, so this one took no action"


@dataclass(frozen=True, slots=True)
class Node:
    """The connection details and fencing configuration of one node."""

    name: NodeName
    host: Host
    address: SqlAddress
    arguments: Mapping[str, str]
    """The node's arguments for the host program, such as data_dir, bin_dir and port."""
    rungs: tuple[AnyRung, ...] = (Stop(),)
    """The node's configured fencing methods, in the order in which they are tried."""
    replication: Replication | None = None
    """The role the node uses to stream from and copy another node, if one is configured."""
    become: tuple[str, ...] = ()
    """The command prefix (such as sudo) that switches to the owner of the data directory."""
    login: Callable[[], Login] | None = None
    """A function that returns the daemon's SSH user and public key, or None if SSH is not used."""
    replication_host: str = ""
    """The address that standbys connect to, if it differs from the SQL address."""
    addresses: NodeAddresses = field(default_factory=NodeAddresses)
    """The addresses of all nodes in the cluster."""
    is_left_out: bool = False
    """True if the configuration omits the server's directories, so they are auto-detected."""
    copy: Rebuild = field(default_factory=Rebuild)
    """How a full copy of the cluster is made on this node."""
    replication_login: str = ""
    """The name under which the daemon remembers the accepted replication password, or ""."""
    role_allows_clear_text: bool = True
    """Whether the keeper gives that password to a server that asks for the password itself."""

    def replication_password(self, role: Replication) -> str | None:
        """Return the role's password, as the primary last accepted it. Raises SecretMissing."""
        return ACCEPTED.get(self.replication_login) or password(role)

    @property
    def upstream_host(self) -> str:
        """The host to put in a primary_conninfo that points at this node."""
        return self.replication_host or self.address.host

    def is_at(self, host: object, port: object) -> bool:
        """Return whether `host` and `port` are the address of this node's server."""
        return self.addresses.host_of(str(host or "")) == self.address.host and (
            port == self.address.port
        )


def host_clock_reading(
    answer: HostAnswer, asked_at: Instant, answered_at: Instant
) -> HostClockReading | None:
    """Parse the host's clock from its reply. Return None if the reply does not include it."""
    boot_id = answer.field("boot_id")
    try:
        uptime_s = answer.seconds("uptime")
    except ValueError:
        return None
    return HostClockReading(boot_id, uptime_s, asked_at, answered_at) if boot_id else None


ClockSeen = HostFacts | HostClockReading
"""A probe result that includes a reading of the host's clock.

The reading is used to set the time at which an action on that host expires.
"""


@dataclass(slots=True)
class SuccessorComparison:
    """The last comparison of an old primary's data with that of its successor."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    subject: tuple[NodeName, NodeName, Timeline | None] | None = None
    finished_at: float = -math.inf
    missing: tuple[MissingData, ...] = ()


@dataclass(frozen=True, slots=True)
class EffectContext:
    nodes: Mapping[NodeName, Node]
    memory: Memory
    view: ClusterView
    limits: StepLimits
    monotonic: Monotonic
    boottime: Monotonic
    """A monotonic clock that keeps counting while failoverd's own host is suspended."""
    poll_timeout_s: float
    owner: str = ""
    """The ID of this daemon. Hosts use it to tell apart daemons with the same epoch."""
    clocks: dict[NodeName, HostClockReading] = field(default_factory=dict)
    """The latest clock reading of each host, updated by every reply that includes one."""
    wal: dict[NodeName, WalOnDisk] = field(default_factory=dict)
    """Where each node's WAL ends, as last reported while fencing it or copying WAL from it."""
    progress: Callable[[int, int], None] = lambda _done, _of: None
    """A callback for the progress of a WAL copy. It gets the bytes copied and the total."""
    targets: Mapping[TargetName, RedirectTarget] = field(default_factory=dict)
    """The redirect targets, through which applications reach the primary."""
    cluster: str = ""
    threshold_s: float = math.inf
    """How long a primary must be silent to count as failed."""
    renewals: Renewals = field(default_factory=Renewals)
    """The renewals of the dead-man switch that this process has sent."""
    frozen_at: dict[tuple[NodeName, Epoch], Instant] = field(default_factory=dict)
    """When each detached standby confirmed that it was detached, by node and epoch.

    The times are readings of `boottime`, the clock that keeps counting during a suspend.
    """
    archive_gaps: dict[Epoch, Verification] = field(default_factory=dict)
    """The changes of primary that have left a gap in the WAL archive, or may have."""
    comparison: SuccessorComparison = field(default_factory=SuccessorComparison)
    held: Callable[[NodeName], SqlSession | None] = lambda _: None
    """Returns the persistent session used to poll a node, if there is one."""
    round_trip_s: Callable[[NodeName], float] = lambda _: 0.0
    """Returns how long the quickest poll of a node took, or 0 if none was answered."""
    may_act: Callable[[], bool] = lambda: True
    """Returns whether this daemon is the leader now. Checked right before every action."""
    arming: Arming | None = None
    """The journal's record of the dead-man switch, even if an earlier daemon process armed it."""
    keeper: KeeperProcess | None = None
    own_freezes: frozenset[NodeName] = frozenset()
    """The standbys that this daemon may have detached, according to its journal."""
    presumed_lost: frozenset[NodeName] = frozenset()
    """The nodes whose hosts a redirect waits for only briefly."""
    purpose: Purpose = Purpose.FAILOVER
    """What the servers' budgets count the action's logins as."""

    def authority(self, epoch: Epoch) -> dict[str, str]:
        """Return the arguments by which a host orders an action among those of all daemons."""
        claim = {"claim": "yes"} if not epoch and self.memory.claims_epoch_zero else {}
        return {"owner": self.owner, "epoch": str(epoch), **claim}

    def just_seen(self, node: NodeName) -> HostFacts | None:
        """Return what the latest probe found on a node's host, or None unless it is very recent.

        The result must be at most JUST_NOW_S old.
        """
        host = self.view.report(node).host
        if not host.look.ok or host.facts is None:
            return None
        fresh = self.monotonic() - host.facts.seen_at <= JUST_NOW_S
        return host.facts if fresh else None

    def distance_allowance_s(self, node: NodeName) -> float:
        """Return what is added to each timeout for a node that is not on the local network."""
        round_trip_s = self.round_trip_s(node)
        if round_trip_s < LOCAL_ROUND_TRIP_S:
            return 0.0
        return min(LOGIN_ROUND_TRIPS * round_trip_s, MAX_ALLOWANCE_S)

    def slowness_allowance_s(self, node: NodeName) -> float:
        """Return what is added to each timeout for a host that is slow, but seen to be up."""
        report = self.view.report(node)
        is_up = report.heard or report.host_answers or report.fresh.outcome is Outcome.REFUSED
        is_slow = self.nodes[node].host.budget.is_slow(self.monotonic())
        return SLOW_HOST_PATIENCE_S if is_up and is_slow else 0.0

    def clock_of(self, node: NodeName) -> ClockSeen | None:
        """Return the last reading of a host's clock, or None if older than JUST_NOW_S."""
        facts = self.just_seen(node)
        if facts is not None:
            return facts
        clock = self.clocks.get(node)
        fresh = clock is not None and self.monotonic() - clock.asked_at <= JUST_NOW_S
        return clock if fresh else None

    async def call(
        self,
        name: NodeName,
        host: Host,
        verb: str,
        arguments: Mapping[str, str],
        timeout_s: float,
        data: Exchange | None = None,
    ) -> HostAnswer:
        """Run failoverd's program on a database host, but only while this daemon is the leader."""
        if self.may_act():
            return await host.call(verb, arguments, timeout_s=timeout_s, data=data)
        return HostAnswer(Outcome.NOT_TRIED, None, {}, CommandRun(name, verb, NOT_LEADING, 0.0))

    def arguments(self, node: Node) -> dict[str, str]:
        """Return the node's host program arguments plus the expected system identifier."""
        return {**node.arguments, "system_identifier": self.memory.system_identifier or ""}


def context_of_machine(
    machine: Machine,
    policy: Policy,
    nodes: Mapping[NodeName, Node],
    monotonic: Monotonic,
    boottime: Monotonic,
) -> EffectContext:
    """Return a context with every field that follows from the machine and the policy.

    The daemon and the simulator both start from it, and add what belongs to their process.
    """
    return EffectContext(
        nodes=nodes,
        memory=machine.memory,
        view=machine.view,
        limits=policy.limits,
        monotonic=monotonic,
        boottime=boottime,
        poll_timeout_s=policy.timeout_s,
        threshold_s=policy.threshold_s,
        arming=machine.dead_man,
        own_freezes=frozenset(machine.saved),
        presumed_lost=hosts_presumed_lost(machine),
        purpose=Purpose.FAILOVER if machine.in_procedure else Purpose.ACTION,
    )


OUTPUT_LIMIT = 4096


class RedirectFailed(Exception):  # noqa: N818  # named after the outcome
    """Raised when an operation on a redirect target failed or its outcome is unknown."""


class TargetDown(RedirectFailed):
    """Raised when nothing listens on the port at which a redirect target serves its clients."""


@dataclass(slots=True)
class RedirectAttempt:
    """One attempt to probe or change a redirect target, with the commands it ran."""

    target: TargetName
    context: EffectContext
    timeout_s: float
    runs: list[CommandRun] = field(default_factory=list)
    probes: dict[str, HostAnswer] = field(default_factory=dict)
    """The hosts' replies to this attempt's last probe. Clients would wait for each further one."""
    probed_at: float = 0.0

    def recent_probe(self, host: str) -> HostAnswer | None:
        """Return a host's successful probe, unless an action based on it might expire."""
        is_recent = self.context.monotonic() - self.probed_at < ACT_LIFETIME_S / 2
        answer = self.probes.get(host)
        return answer if is_recent and answer is not None and answer.done else None

    async def ran(self, command: str, operation: Awaitable[str]) -> str:
        """Wait for a command sent to a redirect target, log it, and return its output.

        Raises RedirectFailed on a timeout or a connection error.
        """
        began = self.context.monotonic()
        try:
            output = await operation
        except TimeoutError:
            self.note(command, "timed out", began)
            raise RedirectFailed(f"timed out after {self.timeout_s:g} s") from None
        except (OSError, UnicodeError) as error:  # UnicodeError: an invalid host name
            self.note(command, os_error_text(error), began)
            raise RedirectFailed(f"cannot connect: {os_error_text(error)}") from None
        self.note(command, output, began)
        return output

    async def call(self, host: Host, verb: str, arguments: Mapping[str, str]) -> HostAnswer:
        with_port, name = {"port": "0", **arguments}, NodeName(self.target)
        answer = await self.context.call(name, host, verb, with_port, self.timeout_s)
        self.runs.append(answer.run)
        return answer

    def of_an_act(self, epoch: Epoch, probe: HostAnswer) -> dict[str, str]:
        """Return the arguments that let a host refuse an outdated action.

        They hold the failover's number (epoch) and an expiry time, which is computed from the
        host's clock in `probe`.
        """
        try:
            expires = str(int((probe.seconds("uptime") + ACT_LIFETIME_S) * 100))
        except ValueError:
            raise RedirectFailed(
                "the host did not report its uptime, which failoverd needs to set a deadline for"
                " the action"
            ) from None
        return {
            "system_identifier": self.context.memory.system_identifier or "",
            **self.context.authority(epoch),
            "boot_id": probe.field("boot_id"),
            "expires": expires,
        }

    def note(
        self, command: str, output: str, began: Instant, exit_status: int | None = None
    ) -> None:
        duration_s = self.context.monotonic() - began
        name, excerpt = NodeName(self.target), output.strip()[:OUTPUT_LIMIT]
        self.runs.append(CommandRun(name, command, excerpt, duration_s, exit_status))

    def seen(
        self, began: Instant, points_at: frozenset[NodeName], sentence: str, *, paused: bool = False
    ) -> TargetReport:
        look = Look(Outcome.OK, began, self.context.monotonic())
        return TargetReport(self.target, look, points_at, sentence, paused)


class RedirectTarget:
    """Base class for whatever routes applications to the primary.

    Its methods raise RedirectFailed on failure.
    """

    config: AnyTarget

    @property
    def timeout_s(self) -> float:
        """The timeout for one request to the proxy, name server or other redirect target."""
        return self.config.timeout

    async def look(self, attempt: RedirectAttempt) -> TargetReport | None:
        """Report which nodes this redirect target sends applications to.

        Return None if this kind of target cannot be queried.
        """
        raise NotImplementedError

    async def lead(self, effect: Redirect, attempt: RedirectAttempt) -> str:
        """Make this redirect target send applications to the primary, and describe what was done.

        The description is shown only if the target cannot be queried afterwards.
        """
        raise NotImplementedError

    async def prepare(self, effect: Redirect, attempt: RedirectAttempt) -> None:
        """Prepare a redirect target that is down, so that it points at the primary once it starts.

        This does nothing for targets that cannot be prepared.
        """

    async def anticipate(self, attempt: RedirectAttempt) -> None:
        """Run the slow checks of a redirect while a lost host is being fenced. Change nothing."""

    async def clean_up(self, attempt: RedirectAttempt) -> None:
        """Undo what an interrupted redirect has left behind after it reached the primary."""

    async def close(self, _effect: CloseTarget, _attempt: RedirectAttempt) -> str:
        """Stop routing applications to the given primary."""
        raise RedirectFailed("this kind of redirect target cannot block connections")

    async def disconnect(self) -> None:
        """Close the connections that failoverd keeps open to this redirect target."""
