"""Decides how often and how thoroughly each node is probed.

An SQL probe costs a fraction of a millisecond and runs in every poll. A host probe or a readiness
probe costs a login, so their total rate across all clusters is capped: the more nodes there are,
the less often each host is probed. A node that may have failed gets a full probe immediately.

Slow answers lower the rate of every probe that starts a process, and a primary that is merely slow
does not count as failing (rule 35).
"""

import asyncio
import itertools
import math
import resource
from collections import deque
from dataclasses import dataclass, field

from failoverd import clock
from failoverd.clock import monotonic
from failoverd.config.models import Configuration
from failoverd.core.diagnosis.diagnosis import GONE, ROW_OF, Diagnosis, FailsOver, is_slow_but_alive
from failoverd.core.diagnosis.starting_standby import is_starting
from failoverd.core.diagnosis.stranded import is_stalled
from failoverd.core.facts.cluster import SPOKE, Cause, Outcome
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.rolling_restart import needs_boot_id
from failoverd.core.state.jobs import RECORDED
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Fencing, Paused, Preparation, State, Suspect, Watching
from failoverd.core.transitions import TWO_LOOKS_APART_S
from failoverd.daemon.disk_space import DiskSpace
from failoverd.probe.node import Attention
from failoverd.transport.budget import LEAST_REST_PER_CALL, HostBudget
from failoverd.transport.pace import SLOW_S, Level, Pace
from failoverd.transport.ssh import SshConnectionPool

HOST_LOOK_EVERY_S = 10.0
UNSEEN_HOST_EVERY_S = 4.0
STREAMING_STANDBY_EVERY_S = 25.0
"""Seconds between the costly probes of a standby that works: of its host, and of a new session.

Any doubt about the cluster ends this, so a failover does not depend on it. A missing safeguard must
be reported within 30 s.
"""

AWAIT_PACE_S = 2.0
"""How long a late answer postpones a routine host probe, so that more answers can arrive."""

EXPLAIN_STALL_AFTER_POLLS = 3
"""When to read the log of a standby that has stopped streaming. It has tried again by then."""

SURVEY_EVERY_S, SURVEY_AGAIN_S = 300.0, 45.0
"""Seconds between readiness probes of a node: normally, and while a repair is expected."""

HOST_LOOKS_A_SECOND = 10.0
SURVEYS_A_SECOND = 5.0
BURST = 20.0
"""Number of host probes that may start at once after an idle period."""

CLUSTERS_A_BEAT, BEATS_APART_S = 10, 0.05
"""Healthy clusters are polled in groups of this size, this many seconds apart.

A process wakes up with cold CPU caches, so ten polls in one wakeup cost about half as much as ten
separate wakeups.
"""


def next_beat(now: Instant, interval_s: float, phase_s: float = 0.0) -> Instant:
    """Return the next time after `now` on a schedule of fixed intervals offset by `phase_s`."""
    return Instant(phase_s + (math.floor((now - phase_s) / interval_s + 1e-6) + 1) * interval_s)


async def sleep_until_beat(interval_s: float) -> Instant:
    """Sleep until the monotonic clock reaches the next multiple of the interval. Return that time.

    Periodic tasks that sleep this way wake up together, which saves CPU time.
    """
    now = clock.monotonic()
    beat = next_beat(now, interval_s)
    await asyncio.sleep(beat - now)
    return beat


class PollBudget:
    """Limits the rate of SSH logins for routine probes, across all clusters."""

    def __init__(self, nodes: int = 0) -> None:
        self.nodes = nodes
        self._tokens = BURST
        self._counted_at = Instant(0.0)
        self._survey_at = Instant(0.0)
        self._clusters = itertools.count()

    def next_phase_s(self) -> float:
        """Return a polling offset for a new cluster, so that clusters do not poll together."""
        return next(self._clusters) // CLUSTERS_A_BEAT * BEATS_APART_S

    @property
    def host_look_every_s(self) -> float:
        """Return the interval between probes of one host in a healthy cluster."""
        return max(HOST_LOOK_EVERY_S, self.nodes / HOST_LOOKS_A_SECOND)

    def survey_every_s(self, *, ready: bool) -> float:
        """Return the interval between readiness probes of one node."""
        return max(SURVEY_EVERY_S if ready else SURVEY_AGAIN_S, self.nodes / SURVEYS_A_SECOND)

    def may_look(self, now: Instant) -> bool:
        """Return whether the rate limit allows a routine host probe now, and count it if so."""
        regained = (now - self._counted_at) * HOST_LOOKS_A_SECOND
        self._tokens, self._counted_at = min(BURST, self._tokens + regained), now
        if self._tokens < 1.0:
            return False
        self._tokens -= 1.0
        return True

    async def survey_turn(self, nodes: int) -> None:
        """Wait until the rate limit on logins allows readiness probes of this many nodes."""
        now = clock.monotonic()
        turn = max(now, self._survey_at)
        self._survey_at = Instant(turn + nodes / SURVEYS_A_SECOND)
        if turn > now:
            await asyncio.sleep(turn - now)


class PollSchedule:
    """Tracks which probes are due in one node's next poll."""

    def __init__(
        self, budget: PollBudget, pace: Pace | None = None, host: HostBudget | None = None
    ) -> None:
        """Set up the schedule with the pace of the node's server, and the budget of its host."""
        self._budget, self._pace, self._host = budget, pace or Pace(), host or HostBudget()
        self._host_at = self._fresh_at = self._wrote_at = Instant(-math.inf)
        self._may_retry_host = False
        """Whether a failed host probe is repeated once, because the host may be back."""
        self._stalled_polls = 0
        """For how many polls in a row the standby has not been streaming."""

    def attention(
        self,
        name: NodeName,
        now: Instant,
        machine: Machine,
        policy: Policy,
        *,
        doubt: bool,
        primary_address: tuple[str, int] | None,
        is_session_open: bool = False,
    ) -> Attention:
        """Return the probes to run in the poll that starts now.

        `is_session_open` says whether the persistent session on the primary is open.
        """
        primary = machine.memory.primary
        calm = is_calm(machine.state)
        if primary is not None and _is_primary_merely_slow(machine):
            calm, doubt = True, False
        soon = now + BEATS_APART_S  # Allow for the previous poll having started late.
        report = machine.view.report(name)
        routine_s = self._budget.host_look_every_s
        if calm and _is_working_standby(machine, name):
            routine_s = max(routine_s, STREAMING_STANDBY_EVERY_S)
        self._stalled_polls = self._stalled_polls + 1 if is_stalled(report.server) else 0
        in_doubt, is_primary = doubt or not calm, name == primary
        is_stalled_primary = is_primary and machine.memory.is_stalled
        tests_disk = not is_primary and _must_test_disks(machine, policy)
        host = (not calm or tests_disk) or (
            self._is_host_due(name, now, machine, routine_s) and self._budget.may_look(now)
        )
        write_every_s = self._pace.interval_s(policy.write_check_interval_s, now)
        may_relapse = machine.memory.commit_stall is not None and not report.is_slow
        is_hanging = report.write.outcome is Outcome.TIMED_OUT
        if (
            in_doubt
            or is_stalled_primary
            or may_relapse
            or is_hanging
            or _may_need_fallback(machine)
        ):
            write_every_s = 0.0
        # A test write would be a commit that a node which was promoted by hand lacks.
        may_write = policy.write_check and is_primary and not _has_rival(machine)
        write = may_write and soon - self._wrote_at >= write_every_s
        fresh_every_s = self._pace.interval_s(policy.fresh_interval_s, now)
        if not is_primary:  # A new connection costs ten times as much as a query on the open one.
            fresh_every_s = max(fresh_every_s, routine_s)
        elif is_stalled_primary or not all(r.heard for r in machine.view.daemons.values()):
            fresh_every_s = 0.0  # Another daemon that cannot reach the primary needs our report.
        elif _is_lock_news(machine, self._fresh_at):
            fresh_every_s = 0.0
        # A poll that starts slightly early must not skip the probe.
        fresh = now - self._fresh_at >= fresh_every_s - policy.interval_s / 2
        if host:
            self._host_at, self._may_retry_host = now, report.host.look.ok or not report.heard
        self._wrote_at = now if write else self._wrote_at
        self._fresh_at = now if fresh else self._fresh_at
        return Attention(
            is_primary=is_primary,
            in_doubt=in_doubt,
            host=host,
            fresh=fresh,
            write_check=write,
            primary_address=primary_address
            if in_doubt and _tries_primary(machine, name, is_session_open)
            else None,
            timeout_s=policy.timeout_s,
            commits_may_wait=is_primary
            and bool(policy.synchronous_managed or machine.memory.promise),
            may_write=may_write,
            is_stalled=is_stalled_primary,
            tests_disk=tests_disk,
            is_wal_needed=write and bool(machine.jobs.keys() - {primary}),
            explains_stall=host and _needs_stall_explained(machine, name),
            explains_failed_start=name in machine.restarts and machine.restarts[name].has_failed,
        )

    def _is_host_due(
        self, name: NodeName, now: Instant, machine: Machine, routine_s: float
    ) -> bool:
        """Return whether to inspect the host of a node in a calm cluster."""
        report, since_s = machine.view.report(name), now + BEATS_APART_S - self._host_at
        # A reload forgets the host's last answer, and a timeout of a busy host is discarded.
        if report.host.look.outcome is Outcome.NOT_TRIED:
            interval_s = min(routine_s, UNSEEN_HOST_EVERY_S)
        else:
            least_s = routine_s + (AWAIT_PACE_S if self._pace.was_last_answer_late else 0.0)
            interval_s = max(least_s, self._pace.interval_s(routine_s, now), self._host.rest_s)
        is_rested = since_s >= LEAST_REST_PER_CALL * self._host.probe_s
        return (is_rested or self._pace.level(now) is Level.RECOVERED) and (
            since_s >= interval_s
            or name not in machine.memory.calibrations
            or _is_fenced_but_streaming(machine, name)
            or self._stalled_polls == EXPLAIN_STALL_AFTER_POLLS
            or (self._may_retry_host and report.heard and not report.host.look.ok)
            or (since_s >= DOWN_HOST_EVERY_S and _may_be_down(machine, name))
            or needs_boot_id(machine, name)
        )


def _may_need_fallback(machine: Machine) -> bool:
    """Return whether every receiver is late, for which the primary's own disk may be to blame."""
    progress, guarantee = machine.memory.keeping.values(), machine.memory.promise
    is_awaited = machine.manages_sync_standbys and guarantee is not None and bool(progress)
    return is_awaited and not any(receiver.is_prompt for receiver in progress)


LONGEST_SLOWDOWN = 4
"""How many times as long as configured the interval between a slow server's polls may get."""


def poll_interval_s(pace: Pace, now: Instant, machine: Machine, policy: Policy) -> float:
    """Return the interval between a node's routine polls, which slow answers lengthen.

    That is not done if it could add to the writes that a failover may lose unseen.
    """
    is_disarmed = policy.dead_man is not None and machine.dead_man is None
    is_fence_impossible = is_disarmed and not policy.fences_without_host
    may_lose = policy.bounds_unseen_writes and not machine.memory.are_commits_protected
    if may_lose and not is_fence_impossible:
        return policy.interval_s
    if pace.is_prompt or not pace.lasting_delay_s(now):
        return policy.interval_s
    slowdown = min(LONGEST_SLOWDOWN, math.ceil(pace.lasting_delay_s(now) / SLOW_S))
    return policy.interval_s * slowdown


def _is_lock_news(machine: Machine, tested_at: Instant) -> bool:
    """Return whether a standby's lock is newer than the last test of a login to the primary.

    The standby has probably replayed the lock from the primary, which a new login would show.
    Without that evidence, the dead-man switch would be disarmed because of the standby.
    """
    since = machine.dead_man_unlike_since
    is_newer = since is not None and tested_at < since
    return is_newer and any(report.logins_wait for report in machine.view.nodes.values())


def _must_test_disks(machine: Machine, policy: Policy) -> bool:
    """Return whether a stall may call for a failover, which a standby's disk could rule out."""
    is_decided = machine.in_procedure or machine.diagnosis in GONE
    may_act = policy.max_commit_stall_s is not None and policy.mode is not Mode.OBSERVE
    return may_act and machine.memory.is_stalled and not is_decided


def _is_primary_merely_slow(machine: Machine) -> bool:
    """Return whether the primary is suspected only for timeouts, and shows signs of life."""
    report = machine.primary_report
    has_failed = not report.serves or report.write.outcome is Outcome.TIMED_OUT
    is_undecided = isinstance(machine.state, (Watching, Paused, Suspect))
    return is_undecided and has_failed and is_slow_but_alive(report, machine.memory)


def _tries_primary(machine: Machine, name: NodeName, is_session_open: bool) -> bool:  # noqa: FBT001
    """Return whether this standby's host tries to reach the primary.

    Each attempt may leave a login there. All hosts are needed only if the network may be at fault,
    which it is not while our session works, or while the primary's own host gets no answer either.
    """
    if machine.memory.primary is None:
        return False
    primary = machine.primary_report
    if not primary.round:
        return False  # A restarted daemon has yet to learn whether the network may be at fault.
    is_stalled_there = (
        primary.host_answers and primary.host.local_socket.outcome is Outcome.TIMED_OUT
    )
    if not (is_stalled_there or (is_session_open and primary.held.outcome in SPOKE)):
        return True
    able = (report.name for report in machine.view.others(primary.name) if report.host.look.ok)
    return next(able, name) == name


def _needs_stall_explained(machine: Machine, name: NodeName) -> bool:
    if name != machine.memory.primary and is_starting(machine.view.report(name)):
        return True
    return any(is_stalled(report.server) for report in machine.view.nodes.values())


def is_calm(state: State) -> bool:
    """Return whether the cluster needs only routine polling.

    This is true during normal monitoring, during a pause, and while a switchover is still being
    prepared.
    """
    if isinstance(state, Fencing):
        return state.preparation is not Preparation.DONE
    return isinstance(state, (Watching, Paused))


DOWN_HOST_EVERY_S = 2.0
"""How often to probe the host of a server that does not respond, to see whether it has crashed."""


def _has_rival(machine: Machine) -> bool:
    return any(machine.view.report(node).writable for node in machine.unfenced_successors)


def _is_working_standby(machine: Machine, name: NodeName) -> bool:
    report = machine.view.report(name)
    server, facts = machine.view.server(name), report.host.facts
    gate = machine.gates.get(name)
    if server is None or facts is None or name in machine.jobs or (gate and gate.missing):
        return False
    return server.streams and report.fresh.ok and report.host.look.ok and bool(facts.processes)


def _may_be_down(machine: Machine, name: NodeName) -> bool:
    """Return whether a server has unexpectedly stopped responding, so its host needs a probe.

    No response is expected from a node in maintenance, or from a fenced server whose host is
    reachable. A host that was shut down is probed to notice its return.
    """
    report, window = machine.view.report(name), machine.memory.maintenance.get(name)
    if report.refuses_starts or (window is not None and window.is_host_shutdown):
        return True
    is_fenced = machine.kept_out(name) and report.host.look.ok
    return not (report.heard or is_fenced or name in machine.memory.maintenance)


def _is_fenced_but_streaming(machine: Machine, name: NodeName) -> bool:
    """Return whether a fenced node is streaming from a primary again.

    Its host must then be probed, to see whether the standby.signal and marker file that failoverd
    wrote during fencing are still there.
    """
    server, job = machine.view.server(name), machine.jobs.get(name)
    return server is not None and server.streams and job is not None and job.job in RECORDED


ENDS_WITHIN_S = 0.1
"""How long the processes of a crashed server may take to notice the crash and exit."""


def next_look_at(machine: Machine, policy: Policy) -> Instant | None:
    """Return when to run an extra probe of a primary that may have failed.

    Return None if no extra probe is needed. If several calls return the same time, the caller
    probes only once.
    """
    state = machine.state
    if not isinstance(state, Suspect) or machine.memory.primary is None or not policy.fast_path:
        return None
    if ROW_OF[state.diagnosis].fails_over is FailsOver.AFTER_TWO_LOOKS:
        return Instant(state.looked_at + TWO_LOOKS_APART_S)
    report = machine.primary_report
    if state.diagnosis is Diagnosis.UNCLEAR and report.began_at < state.since + policy.interval_s:
        is_gone = report.host.facts is not None and not report.host.facts.processes
        # If the server's processes are gone, the crash is unconfirmed only because a standby has
        # not noticed it yet. Wait long enough for the next probe to count as the confirming one.
        return Instant(report.began_at + (TWO_LOOKS_APART_S if is_gone else ENDS_WITHIN_S))
    return None


def keeps_beat(cause: Cause, *, is_primary: bool) -> bool:
    """Return whether the next regular poll keeps its scheduled time after an extra poll.

    For a standby, the next regular poll is postponed. For the primary it is not, because regular
    polls measure how long the primary has been unresponsive. The exception is an extra poll that
    confirms the primary's failure: a failover may start right after it, and a regular poll would
    slow it down.
    """
    return is_primary and cause is not Cause.SECOND_LOOK


TICK_S = 0.05
REMEMBERED_S = 120.0


class LoopLag:
    """Measures event loop lag by checking how late a timer fires.

    The timer runs only inside a `with` block, while a node is being probed. It fires twenty times a
    second, so running it all the time would cost as much as all probes of a healthy two-node
    cluster.
    """

    def __init__(self) -> None:
        self._expected = Instant(math.inf)
        self._samples: deque[tuple[Instant, float]] = deque(maxlen=round(REMEMBERED_S / TICK_S))
        self._active_probes = 0
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> None:
        self._active_probes += 1
        if self._timer is None:
            self._set_timer()

    def __exit__(self, *_: object) -> None:
        self._active_probes -= 1
        if not self._active_probes and self._timer is not None:
            self._timer.cancel()
            self._timer, self._expected = None, Instant(math.inf)

    def worst_since(self, began: Instant) -> float:
        """Return the longest event loop delay since the time `began`, in seconds.

        If the timer is overdue and has not fired yet, that delay counts too.
        """
        worst = max(0.0, monotonic() - self._expected)
        for at, lag in reversed(self._samples):
            if at < began:
                break
            worst = max(worst, lag)
        return worst

    def _set_timer(self) -> None:
        self._expected = Instant(monotonic() + TICK_S)
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def _tick(self) -> None:
        self._note(self._expected)
        self._set_timer()

    def _note(self, expected: Instant) -> None:
        moment = monotonic()
        self._samples.append((moment, moment - expected))


DESCRIPTORS = 512
"""File descriptors for the daemon itself: its ports, its journal and API clients."""

DESCRIPTORS_A_NODE = 4
"""File descriptors per node: the open session, a new session, a login and a spare."""


@dataclass(frozen=True, slots=True)
class SharedResources:
    """The limits and resources that all clusters of the daemon share."""

    lag: LoopLag
    pace: PollBudget
    lines: SshConnectionPool
    journal_disk: DiskSpace = field(default_factory=DiskSpace)

    @classmethod
    def of(cls, configuration: Configuration) -> SharedResources:
        lines = SshConnectionPool(clock.monotonic, configuration.daemon.ssh_connections)
        shared = cls(LoopLag(), PollBudget(), lines)
        shared.watch(configuration)
        return shared

    def watch(self, configuration: Configuration) -> None:
        """Adjust the rate limit on logins and the open file limit to this configuration."""
        self.pace.nodes = sum(len(cluster.nodes) for cluster in configuration.clusters.values())
        raise_file_limit(self.pace.nodes)


def raise_file_limit(nodes: int) -> None:
    """Raise the open file limit to what this many nodes may need. See setrlimit(2)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = DESCRIPTORS + DESCRIPTORS_A_NODE * nodes
    if hard != resource.RLIM_INFINITY:
        needed = min(needed, hard)
    if soft != resource.RLIM_INFINITY and soft < needed:
        resource.setrlimit(resource.RLIMIT_NOFILE, (needed, hard))
