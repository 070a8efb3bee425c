"""The explorer's world: one primary and its standbys.

Everything is immutable, so that states can be compared and revisited. A modelled effect behaves
like the real one: it probes before it acts, carries its epoch, and may take place although its
answer is lost.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.evidence import Evidence, SavedSettings
from failoverd.core.facts.keeper import KEEPER_PREFIX
from failoverd.core.facts.values import NodeName, SystemIdentifier, TargetName
from failoverd.core.policy import NodePolicy, Policy, TargetPolicy
from failoverd.core.state.effects import Salvage
from failoverd.core.state.results import EffectFailed

SYSTEM = SystemIdentifier("7000000000000000001")
OWN = SavedSettings((("primary_conninfo", "host=upstream"),))
FREEZE = SavedSettings((("primary_conninfo", ""),))
"""What `ReadSettings` finds on a frozen standby. The daemon must never save it."""
EVIDENCE = Evidence("said by the world")
FAILED = EffectFailed("unknown", Evidence("no answer"))
UP, HUNG, DEAD, CLEAN, EMPTY = "up", "hung", "dead", "clean", "empty"
LEASE_NAME = "arming"
NAMES = tuple(NodeName(name) for name in ("pg1", "pg2", "pg3"))


class Stamp(NamedTuple):
    """The epoch in which failoverd left something on a host. It is true even for epoch 0."""

    epoch: int


class Commit(NamedTuple):
    """A client's commit, named by the place of its WAL record."""

    timeline: int
    position: int
    is_acknowledged: bool = False
    """Whether the client was told that it succeeded."""
    is_given_up: bool = False
    """Whether a command has accepted its loss."""


class Requester(NamedTuple):
    """The daemon that asks a host to act."""

    number: int = 0
    """The daemon's number if there are two, and otherwise 0."""
    claims_epoch_zero: bool = False


@dataclass(frozen=True, slots=True)
class Server:
    """One server and its host. `process` is up, hung, dead, clean (shut down) or empty (new)."""

    process: str = UP
    host: bool = True
    recovery: bool = True
    guard: Stamp | None = None
    """Set while the server has a standby.signal that failoverd wrote."""
    frozen: Stamp | None = None
    """Set while the standby's replication is frozen."""
    epoch: int = 0
    """The highest epoch that its host has seen."""
    owner: int | None = None
    """The number of the daemon that owns that epoch. Epoch 0 has none until a daemon claims it."""
    timeline: int = 1
    position: int = 100
    follows: str = "pg1"
    """The upstream in the standby's own settings."""
    dead_man: Stamp | None = None
    """Set while the dead-man switch is armed."""
    fired: bool = False
    gate: GateState = GateState.NONE
    boot: int = 0
    off: bool = False
    """Whether the host has lost power."""
    start_requested: bool = False
    """Whether the start gate is keeping a start of the server waiting."""
    isolated: bool = False
    """Whether the host is cut off from the other nodes."""
    gate_closes_at_boot: bool = False
    starting: bool = False
    """Whether a start has passed the gate, and its postmaster does not exist yet."""
    record: int = 0
    """The timeline in the host's record of the confirmed primary, or 0 if it has none."""
    witnesses: frozenset[NodeName] = frozenset()
    expired: bool = False
    has_sized_watcher: bool = False
    """Whether its watcher knows sized renewals, and suspends the server before it kills it."""
    ttl_s: float = 0.0
    """The TTL with which a sized lease was armed."""
    was_suspended: bool = False
    is_overloaded: bool = False
    unmarking: str = ""
    """The witness whose marker the watcher has dropped in order to release the lease."""
    marker: bool = False
    """Whether this standby has the marker slot of a lease."""
    synchronous: str = ""
    """Its `synchronous_standby_names`."""
    acknowledged: int = 100
    """The position up to which it has acknowledged commits as a primary."""
    fork: int = 0
    """The position at which it was promoted."""
    history: tuple[tuple[int, int], ...] = ()
    """Each ancestor of its timeline, with the position at which that ancestor was left."""
    restored: bool = False
    """Whether an operator has restored it during a hold, which starts a new postmaster."""
    is_shutting_down: bool = False
    """Whether its host has announced a shutdown, during which systemd refuses every start."""
    is_disk_hung: bool = False
    """Whether commits and the host program's actions hang, while queries and probes work."""
    is_given_up: bool = False
    """Whether the operator, warned of the loss, has given up this server after its promotion."""

    @property
    def has_gate(self) -> bool:
        return self.gate in (GateState.OPEN, GateState.CLOSED)

    @property
    def is_gate_closed(self) -> bool:
        return self.gate is GateState.CLOSED

    def holds(self, commit: Commit) -> bool:
        ends = {**dict(self.history), self.timeline: self.position}
        return commit.position <= min(self.position, ends.get(commit.timeline, 0))

    def extended(self, position: int, salvage: Salvage) -> Server:
        """Return the standby after it has been given WAL, which may be of a later timeline."""
        server = replace(self, position=max(self.position, position))
        if position <= self.position or salvage.timeline <= self.timeline:
            return server
        history = tuple((int(timeline), end.bytes) for timeline, end in salvage.history)
        return replace(server, timeline=salvage.timeline, history=history)

    def in_epoch(self, epoch: int, requester: Requester) -> Server | None:
        """Return the server after the host program's `take_epoch`, or None if that refuses."""
        is_of_another = epoch == self.epoch and self.owner not in (None, requester.number)
        if epoch < self.epoch or is_of_another:
            return None
        is_stored = epoch > self.epoch or requester.claims_epoch_zero
        return replace(self, epoch=epoch, owner=requester.number) if is_stored else self

    def released(self) -> Server:
        """Return the server without its lease. Its markers may stay behind for any time."""
        return replace(
            self.continued(), dead_man=None, witnesses=frozenset(), unmarking="", ttl_s=0.0
        )

    def continued(self) -> Server:
        """Return the server after its watcher has stopped enforcing an expiry."""
        process = UP if self.is_suspended else self.process
        return replace(self, process=process, expired=False, was_suspended=False)

    def after_hang(self) -> Server:
        """Return the server after a hang has ended. Only its watcher ends a suspension."""
        return replace(self, process=UP) if self.process == HUNG and not self.is_suspended else self

    def unpowered(self) -> Server:
        """Return the server after a loss of power. A lease behind a gate stays, and has expired."""
        gate = GateState.CLOSED if self.gate_closes_at_boot else self.gate
        dead_man = self.dead_man if self.has_gate else None
        process = EMPTY if self.process == EMPTY else DEAD
        return replace(
            self, process=process, fired=False, start_requested=False, starting=False, unmarking="",
            dead_man=dead_man, expired=bool(dead_man), gate=gate, gate_closes_at_boot=False,
            is_shutting_down=False, is_disk_hung=False, was_suspended=False,
        )  # fmt: skip

    def reachable(self) -> Server:
        return replace(self, host=True, isolated=False, off=False, boot=self.boot + self.off)

    @property
    def answers(self) -> bool:
        return self.host and self.process == UP

    @property
    def is_suspended(self) -> bool:
        """Whether its watcher has stopped its processes with a signal (rule 21e)."""
        return self.was_suspended and self.process == HUNG

    @property
    def writable(self) -> bool:
        """Whether clients that reach the server could commit, even if failoverd cannot see it."""
        return self.process in (UP, HUNG) and not self.recovery and not self.is_suspended


@dataclass(frozen=True, slots=True)
class Keeper:
    """The keeper, which holds the WAL from `start` to `end`."""

    number: int = 0
    """Counts the names that it has taken."""
    is_empty: bool = False
    timeline: int = 0
    start: int = 0
    end: int = 0
    follows: str = ""
    is_down: bool = False

    @property
    def name(self) -> str:
        return f"{KEEPER_PREFIX}{self.number:08x}"

    def holds(self, commit: Commit) -> bool:
        return commit.timeline == self.timeline and self.start < commit.position <= self.end


@dataclass(frozen=True, slots=True)
class World:
    servers: tuple[Server, ...]
    agent: bool = False
    """Whether a fence agent can power off an unreachable host."""
    leads_to: str = ""
    """The node that the redirect target points at, or an empty string if it is closed."""
    keeper: Keeper | None = None
    commits: frozenset[Commit] = frozenset()
    has_positions: bool = False
    """Whether a primary reports how far its receivers are. That matters only if clients commit."""

    def __getitem__(self, name: NodeName) -> Server:
        return self.servers[NAMES.index(name)]

    def having(self, name: NodeName, server: Server) -> World:
        at = NAMES.index(name)
        return replace(self, servers=(*self.servers[:at], server, *self.servers[at + 1 :]))

    @property
    def names(self) -> tuple[NodeName, ...]:
        return NAMES[: len(self.servers)]

    def promoted(self, name: NodeName) -> World:
        """Return the cluster after the node has left recovery, which removes its guard."""
        server, timeline = self[name], max(other.timeline for other in self.servers) + 1
        history = (*server.history, (server.timeline, server.position))
        server = replace(server, fork=server.position, acknowledged=server.position)
        return self.having(
            name, replace(server, recovery=False, guard=None, timeline=timeline, history=history)
        )

    def started_by_unit(self, name: NodeName) -> World:
        """Start a server that is down through its unit, which a closed gate holds back."""
        server = self[name]
        if server.is_shutting_down or server.process == EMPTY:
            return self
        recovery = server.recovery or bool(server.guard)
        if server.gate is GateState.CLOSED and not recovery:
            return self.having(name, replace(server, start_requested=True))
        if recovery:
            server = replace(server.released(), record=0, fired=False)
        return self.having(name, replace(server, process=UP, recovery=recovery))

    def writable(self) -> list[NodeName]:
        return [name for name in self.names if self[name].writable]

    def upstream(self) -> NodeName | None:
        """Return the running primary with the highest timeline, which standbys stream from."""
        running = [n for n in self.names if self[n].process == UP and not self[n].recovery]
        running = [name for name in running if not self[name].isolated]
        return max(running, key=lambda n: self[n].timeline, default=None)

    def streams(self, name: NodeName) -> bool:
        server, upstream = self[name], self.upstream()
        return (
            upstream is not None
            and server.process == UP
            and server.recovery
            and not server.frozen
            and not server.guard
            and server.follows == upstream
            and server.timeline == self[upstream].timeline
        )


def beginning(standbys: int = 2, *, agent: bool = False, gate: GateState = GateState.NONE) -> World:
    standby = Server(gate=gate)
    return World((replace(standby, recovery=False), *(standby,) * standbys), agent)


def policies(world: World) -> dict[NodeName, NodePolicy]:
    return {name: NodePolicy(f"10.0.0.{n}") for n, name in enumerate(world.names, 1)}


TARGET = {TargetName("haproxy"): TargetPolicy(closes=True)}


def policy_of(standbys: int = 2, **changes: object) -> Policy:
    base = Policy(nodes=policies(beginning(standbys)), cooldown_s=5.0, max_per_day=10)
    return replace(base, **changes)  # type: ignore[arg-type]


def address_of(name: str) -> str:
    return f"10.0.0.{NAMES.index(NodeName(name)) + 1}"
