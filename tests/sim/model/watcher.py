"""The simulated watcher: host_program/watcher/watcher.sh and watcher_*.sh.

Its times are those of the simulation, which differ from the host's uptime by a constant. Instead of
polling while it has nothing to do, it is woken by the events that the real one would notice.
"""

import math
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import ControlState, GateState, Guard
from failoverd.core.facts.dead_man import (
    ASK_EVERY_S,
    FIRED,
    HOLD_S,
    RELEASE_LEAD_S,
    SHORT_BELOW_S,
    TAKE_HOLD_EVERY_S,
    WITNESS_GRANT_S,
)
from failoverd.core.facts.reserved_names import FROZEN_SLOT, HOLD_SUFFIX
from failoverd.core.facts.values import NodeName
from tests.sim.model.backends import leave_watcher_login
from tests.sim.model.kernel import Join, Owner, Process, Steps
from tests.sim.model.postgres import Host, Lease
from tests.sim.model.world import World
from tests.support.watcher_script import constant, seconds

MISSED_AFTER_S = seconds("MISSED_AFTER")
ASK_LIMIT_S = constant("ASK_SECONDS")
OVERSLEPT_GRACE_S = seconds("OVERSLEPT_GRACE")
RELEASE_WITHIN_S = seconds("RELEASE_WITHIN")
REQUEST_SHOWN_S = 0.5
"""A request that has not been repeated for this long has ended with its session."""
SUSPEND_LIMIT_S = seconds("SUSPEND_LIMIT")
STARVED_SUSPEND_LIMIT_S = seconds("STARVED_SUSPEND_LIMIT")
STARVED_FOR_S = 10.0
PAUSE_LIMIT_S = seconds("PAUSE_LIMIT")
CLEAN_EVERY_S = 5.0
CRASH_WAIT_S = seconds("CRASH_WAIT")
ARMED_CRASH_WAIT_S = seconds("ARMED_CRASH_WAIT")
UNATTENDED_CRASH_WAIT_S = seconds("UNATTENDED_CRASH_WAIT")
MOST_CRASH_STARTS = constant("MOST_CRASH_STARTS")
RESTART_S = 0.2
"""How soon systemd restarts a watcher that has died."""


def vouches(world: World, host: Host, name: NodeName) -> bool:
    """Return whether the peer would vouch for the host's primary if it were asked now."""
    peer, record = world.server(name), host.record
    return (
        record is not None
        and _answers(world, host, name)
        and peer.system == host.server.system
        and peer.recovery
        and peer.timeline <= record.timeline
        and not peer.slot.startswith(FROZEN_SLOT)
    )


def _answers(world: World, host: Host, name: NodeName) -> bool:
    peer = world.hosts[name]
    return world.both_ways(host.name, name) and peer.runs and peer.server.lets_in(world.now)


def ask(world: World, host: Host, name: NodeName, *, takes_hold: bool = False) -> Steps:
    """Return the peer's WAL position on the recorded timeline if it vouches, and otherwise None."""
    began = world.now
    yield world.delay(host.name, name)
    leave_watcher_login(world, host, name, host.watcher.most_logins if host.watcher else 1)
    if takes_hold and _answers(world, host, name):
        host.watcher.take_hold(name, began)
    if host.record is None or not vouches(world, host, name):
        return None
    peer = world.server(name)
    position = peer.received if peer.timeline == host.record.timeline else 0
    yield world.delay(name, host.name) + host.late_answers_s
    return position if world.now - began < ASK_LIMIT_S else None


@dataclass(slots=True, eq=False)
class Watcher:
    """A host's watcher in one boot. Its state outlives its process, as the state file does."""

    world: World
    host: Host
    process: Owner = field(default_factory=lambda: Owner(alive=False))
    lease: Lease | None = None
    phase: str = "none"
    renewed: float = -math.inf
    deadline: float = -math.inf
    has_killed: bool = False
    wanted_since: float | None = None
    """Since when a start has been wanted, or None if none is."""
    shown: tuple[str, float, int] | None = None
    """The session's application_name, when it was set, and the run of the server that has it."""
    renewal: tuple[int, float, float | None, int] | None = None
    """The epoch, time and length in a daemon's application_name, and the server's run."""
    knows_sizes: bool = True
    """False for the watcher of the previous release."""
    release_request: tuple[int, str, float] | None = None
    """The epoch and the lease in a daemon's request over SQL, and when it was last made."""
    shown_release: tuple[str, float, int] | None = None
    """What the session shows for a moment after such a request has been granted."""
    _loop: Process | None = None
    _handled: float = 0.0
    _asked: float = -math.inf
    _checked: float = -math.inf
    _has_exited: bool = False
    _crash_starts: int = 0
    _is_spared: bool = False
    _suspended: float = -math.inf
    _sampled: float = -math.inf
    _advanced: float = -math.inf
    _stalled: float = -math.inf
    _refused: float = -math.inf
    _held: float = -math.inf
    _hold_taken: dict[NodeName, float] = field(default_factory=dict[NodeName, float])
    _is_short: bool = False
    _is_paused: bool = False
    _overdue_at: float = -math.inf
    _missed_at: float = -math.inf
    _last_position: int = 0
    _seen_position: int = 0
    _samples: list[tuple[float, int]] = field(default_factory=list[tuple[float, int]])
    """When each WAL position was sampled that no daemon and no witness has seen."""
    _covered: float = -math.inf
    """The time before which every commit has reached a witness, or was seen by a daemon."""

    @property
    def is_running(self) -> bool:
        return self.process.alive

    @property
    def is_armed(self) -> bool:
        return self.phase in ("armed", "expired")

    @property
    def name(self) -> str:
        return "-" if self.lease is None else self.lease.name

    @property
    def epoch(self) -> int:
        return 0 if self.lease is None else self.lease.epoch

    @property
    def status(self) -> str:
        """The state that the host program reports."""
        if self.has_killed:
            return FIRED
        return {"none": "", "released": "disarmed"}.get(self.phase, "armed")

    @property
    def most_logins(self) -> int:
        """How many of its logins may wait on one peer."""
        is_ending = self.phase == "armed" and self.deadline - self.world.now <= OVERSLEPT_GRACE_S
        return 2 if is_ending or self._is_suspended else 1

    # The process.

    def start(self) -> None:
        """Start the process unless it runs, and continue where the previous one ended."""
        if self.is_running or self.host.watcher is not self:
            return
        self._handled = self._covered = self.world.now
        self.process, self._has_exited, self._crash_starts = Owner(), False, 0
        self._loop = self.world.kernel.spawn(self._watch(), self.process)
        self.load()
        if self.host.server.processes:
            self._spare()
        self.want_start()

    def kill(self) -> None:
        self.process.alive, self.shown = False, None
        self.world.kernel.spawn(self.world.drop_view(self.host, self.name))
        if self.host.has_units:
            self.world.kernel.after(RESTART_S, self.start)

    def wake(self) -> None:
        if self._loop is not None:
            self.world.kernel.poke(self._loop)

    def _spawn(self, steps: Steps) -> Process:
        return self.world.kernel.spawn(steps, self.process)

    def _watch(self) -> Steps:
        while True:
            if not self.host.runs:
                yield 0.2
                continue
            self._keep_lease()
            self._keep_starting()
            yield self._period_s()

    def _period_s(self) -> float:
        now = self.world.now
        if self._is_suspended:
            return ASK_EVERY_S
        if self.phase == "armed":
            period_s = ASK_EVERY_S if self._is_missed else 1.0
            return max(0.001, min(period_s, self.deadline - now))
        return math.inf if self.wanted_since is None else ASK_EVERY_S

    # Grants.

    def load(self, sent: float = -math.inf, length_s: float | None = None) -> None:
        """Read the lease from the disk. `sent` is the time of a new lease's first renewal."""
        lease = self.host.lease if self.host.record is not None else None
        if lease is None:
            self.release("it is no longer armed on disk")
            return
        if lease != self.lease:
            self.lease, self.phase, self.shown = lease, "armed", None
            self.renewed = self.deadline = self._overdue_at = self._missed_at = -math.inf
            self._hold_taken, self._is_short, self._is_spared = {}, False, False
            self._handled = self._covered = self.world.now
            if self.host.server.processes:
                self.has_killed, self.deadline = False, self.world.now + WITNESS_GRANT_S
        self.renew(lease.epoch, sent, length_s if self.knows_sizes else None)
        self.wake()

    def renew(self, epoch: int, at: float, length_s: float | None = None) -> None:
        if self.lease is None or not self.is_armed or epoch < self.epoch:
            return
        if self.renewed < at <= self.world.now:
            self.renewed, self._seen_position, self._samples = at, self._last_position, []
            self._covered = max(self._covered, at)
            overdue_at = at + (MISSED_AFTER_S if length_s is None else length_s * 3 / 7)
            missed_at = overdue_at + (0.0 if length_s is None else 0.7)
            if missed_at > self._missed_at:
                self._overdue_at, self._missed_at = overdue_at, missed_at
            is_short = length_s is not None and length_s < SHORT_BELOW_S
            self._extend(at + (length_s or self.lease.grant_s), is_short=is_short)

    def retain(self, name: str, at: float) -> None:
        is_heard = self.is_running and self.host.server.lets_in(self.world.now)
        if is_heard and self.lease is not None and (name, self.phase) == (self.name, "armed"):
            self._extend(at + self.lease.grant_s)

    def surrender(self, at: float) -> bool:
        now = self.world.now
        if not self.renewed <= at <= now or self.host.is_starting or self._is_suspended:
            return False
        self.renewed, self.deadline = at, min(self.deadline, now)
        self.phase, self.shown = "expired", None
        self.keep_down()
        if self.wanted_since is not None:
            self.want_start()
        return True

    def _extend(self, until: float, *, is_short: bool = False) -> None:
        if until > self.deadline:
            self.deadline, self._is_spared, self._is_short = until, is_short, is_short
        if self.phase == "expired" and self.deadline > self.world.now:
            self.phase, self._handled = "armed", self.world.now
            self.wake()

    @property
    def _is_missed(self) -> bool:
        is_overdue = self.world.now >= self._missed_at or self._sampled >= self._overdue_at
        return is_overdue or self._is_suspended

    def _spare(self) -> None:
        """Allow one round of questions after a time in which nobody was asked."""
        now = self.world.now
        is_ending = self.phase == "armed" and self.deadline < now + OVERSLEPT_GRACE_S
        if is_ending and not self._is_spared:
            is_in_margin = now < self.deadline + OVERSLEPT_GRACE_S
            since = self.deadline if is_in_margin or self._is_suspended else now
            self._is_spared, self.deadline = True, since + OVERSLEPT_GRACE_S

    def _keep_lease(self) -> None:
        now = self.world.now
        if now - self._handled >= 2.0:
            self._stalled = now
            if not self._is_short:
                self._suspend()
        if now - self._handled >= 2.0 or self._is_suspended:
            self._spare()
        if self.phase == "armed" and now >= self.deadline:
            self.phase, self.shown = "expired", self.shown if self._pause() else None
        self._handled = now
        if self._is_paused and self._is_suspended and self.phase == "expired":
            self._keep_paused_session()
        self._keep_suspended()
        if self.phase == "armed":
            self._keep_session()
            if self._is_missed and now - self._asked >= ASK_EVERY_S - 0.01:
                self._ask_witnesses()
        self.keep_down()

    def _keep_session(self) -> None:
        """Show the lease in the session, and read the WAL position and the daemon's renewal."""
        world, server = self.world, self.host.server
        has_session = self.shown is not None and self.shown[2] == server.life
        if not (server.serving(world.now) if has_session else server.lets_in(world.now)):
            return
        state = "waiting" if self._is_missed else "watcher"
        self.shown = (f"failoverd_{state} {self.name}", world.now, server.life)
        if self.lease is not None and self.lease.mode == "gated" and world.can_commit(self.host):
            world.set_views(server, frozenset({self.name}))
        if not server.recovery:
            position, self._sampled = self._acknowledged_position(), world.now
            if position != self._last_position:
                self._advanced = world.now
            self._last_position = position
            self._samples.append((world.now, self._last_position))
            self._cover_samples()
        self._read_renewal()
        if self.release_request is not None:
            self._release_on_request(*self.release_request)

    def _read_renewal(self) -> None:
        if self.renewal is not None and self.renewal[3] == self.host.server.life:
            assert self.knows_sizes or self.renewal[2] is None, "this watcher would ignore that"
            self.renew(*self.renewal[:3])

    def _release_on_request(self, epoch: int, name: str, at: float) -> None:
        world, self.release_request = self.world, None
        if epoch >= self.epoch and name == self.name and world.now - at < REQUEST_SHOWN_S:
            self.release("a daemon disarms it over SQL")
            self.shown_release = ("failoverd_watcher released", world.now, self.host.server.life)
            world.kernel.after(RELEASE_WITHIN_S, setattr, self, "shown_release", None)

    def _acknowledged_position(self) -> int:
        """Return how far the acknowledged commits reach, apart from those that the keeper has."""
        world, server = self.world, self.host.server
        if server.sync is None or (self.lease is not None and self.lease.mode == "gated"):
            return len(server.wal)
        standbys = (n for n in server.sync.names if n in world.hosts and world.connected(server, n))
        return max((server.flushed[name] for name in standbys), default=0)

    def _cover_samples(self) -> None:
        while self._samples and self._samples[0][1] <= self._seen_position:
            self._covered = max(self._covered, self._samples.pop(0)[0])

    @property
    def _is_serving(self) -> bool:
        server = self.host.server
        is_suspended = server.stopped and server.stopped_as == "T"
        is_down = not server.postmaster or server.shutting_down or self.world.now < server.ready_at
        return not (is_suspended or is_down)

    def _ask_witnesses(self) -> None:
        server, self._asked = self.host.server, self.world.now
        if not self._is_serving:
            self._covered = self.world.now
        if self.lease is not None and (server.processes or self.host.is_starting):
            for name in self.lease.witnesses:
                self._spawn(self._ask_witness(self.lease, name))

    def _ask_witness(self, lease: Lease, name: NodeName) -> Steps:
        asked_at = self.world.now
        is_due = asked_at - self._hold_taken.get(name, -math.inf) >= TAKE_HOLD_EVERY_S
        is_due = is_due and (self.knows_sizes or asked_at - self.renewed >= HOLD_S / 3)
        position = yield from ask(self.world, self.host, name, takes_hold=is_due)
        if position is None and _answers(self.world, self.host, name):
            self._note_refusal()
        if position is None or (self.lease, self.phase) != (lease, "armed"):
            return
        self._extend(asked_at + WITNESS_GRANT_S)
        self._seen_position = max(self._seen_position, position)
        self._cover_samples()
        why = self._why_release(lease) if self._is_missed else ""
        if not why or not (yield from self._drop_marker(lease, name)):
            return
        is_attached = (yield from ask(self.world, self.host, name)) is not None
        is_current = (self.lease, self.phase) == (lease, "armed")
        if is_attached and is_current and self.world.now < self.deadline:
            self.release(why)

    # Suspension after a stall.

    @property
    def _is_suspended(self) -> bool:
        return self.host.server.is_held_by_watcher

    def _suspend(self) -> None:
        server = self.host.server
        has_session = self.shown is not None and self.shown[2] == server.life
        if self.host.has_units and has_session and self._is_missed and self._is_serving:
            self.world.log(self.host.name, "is suspended by its watcher")
            server.is_held_by_watcher, server.stopped, server.stopped_as = True, True, "T"
            self._suspended = self.world.now

    def _pause(self) -> bool:
        """Suspend the server if its lease was short, and return whether it is suspended now."""
        server = self.host.server
        if not self._is_short or self._is_suspended or server.recovery or not server.postmaster:
            return False
        self.world.log(self.host.name, "is paused by its watcher")
        self.world.happened("pausing", self.host)
        server.is_held_by_watcher, server.stopped, server.stopped_as = True, True, "T"
        self._suspended, self._is_paused = self.world.now, True
        return True

    def _keep_paused_session(self) -> None:
        """Read a renewal that had arrived before the pause. Later ones come over SSH here."""
        if self.shown is not None:
            self._read_renewal()

    def _keep_suspended(self) -> None:
        if not self._is_suspended:
            self._is_paused = False
            return
        now = self.world.now
        is_renewed = now < self._missed_at
        is_starved = self.phase == "expired" and now - self._stalled < STARVED_FOR_S
        limit_s = PAUSE_LIMIT_S if self._is_paused else SUSPEND_LIMIT_S
        limit_s = STARVED_SUSPEND_LIMIT_S if is_starved else limit_s
        is_revived = self._is_paused and self.phase == "armed"
        if is_revived or now - self._suspended >= (RELEASE_WITHIN_S if is_renewed else limit_s):
            self._continue()
            return
        self.host.server.stopped = True
        if self.phase == "expired" and self.host.record is not None:
            self._spawn(self._ask_to_continue(self.host.record.peers))

    def _continue(self) -> None:
        if self._is_suspended:
            self.host.server.is_held_by_watcher = self.host.server.stopped = False
            if self.phase != "expired":  # Otherwise the watcher kills it in the same step.
                self.world.happened("continued", self.host.server)

    def _note_refusal(self) -> None:
        now = self.world.now
        if self._is_suspended and self.deadline - now > 1.0 and now - self._refused >= 10.0:
            self._refused = now
            self._continue()

    def _ask_to_continue(self, peers: tuple[NodeName, ...]) -> Steps:
        lease, began = self.lease, self.world.now
        positions = yield from self._ask_all(peers)
        if None not in positions and self._is_suspended and lease == self.lease:
            self._extend(began + WITNESS_GRANT_S)

    def _ask_all(self, peers: tuple[NodeName, ...]) -> Steps:
        takes_hold = self.is_armed and self.knows_sizes
        asked = (ask(self.world, self.host, name, takes_hold=takes_hold) for name in peers)
        questions = list(map(self._spawn, asked))
        for question in questions:
            yield Join(question, math.inf)
        return [question.value for question in questions]

    # Release.

    def _why_release(self, lease: Lease) -> str:
        now = self.world.now
        if self._is_suspended:
            return "its host is too slow"
        if not self._is_serving:
            return ""
        if now - self.renewed >= HOLD_S and now - self._held >= HOLD_S / 2:
            return "no daemon renews it"
        is_idle = self._sampled > max(self._advanced, self._covered)
        idle_s = self._sampled - max(self._advanced, self._covered) if is_idle else 0.0
        is_behind = now - self._covered - idle_s > lease.grant_s - RELEASE_LEAD_S
        return "every witness lags, or the lag cannot be measured" if is_behind else ""

    def take_hold(self, name: NodeName, asked_at: float) -> None:
        server, slot = self.world.server(name), self.name + HOLD_SUFFIX
        self._hold_taken[name] = asked_at
        if slot in server.marker_slots:
            server.marker_slots -= {slot}
            self._held = self.world.now

    def _drop_marker(self, lease: Lease, name: NodeName) -> Steps:
        yield self.world.delay(self.host.name, name)
        if not _answers(self.world, self.host, name):
            return False
        self.world.server(name).marker_slots -= {lease.name}
        yield self.world.delay(name, self.host.name)
        return True

    @property
    def refuses_release(self) -> bool:
        """Whether a request over SSH would let a server continue whose lease has ended."""
        return self.is_armed and self._is_suspended and self.world.now >= self.deadline

    def release(self, why: str) -> None:
        if self.lease is None or not self.is_armed:
            return
        self.phase, self.shown = "released", None
        self._continue()
        if self.host.lease == self.lease:
            self.host.lease = None
        self.world.log(self.host.name, f"its lease is released: {why}")
        self.world.kernel.spawn(self.world.drop_view(self.host, self.name))
        for name in self.lease.witnesses:
            self._spawn(self._drop_leftover(self.lease, name))

    def _drop_leftover(self, lease: Lease, name: NodeName) -> Steps:
        while self.lease == lease and not (yield from self._drop_marker(lease, name)):
            yield CLEAN_EVERY_S

    # Expiry.

    def keep_down(self) -> bool:
        """Kill a server that may accept writes if the lease has expired, and return whether so."""
        server = self.host.server
        if self.phase != "expired" or not self.is_running or not server.may_commit():
            return False
        self.world.log(self.host.name, "is killed by its watcher")
        self.world.happened("killing", self.host)
        had_postmaster = server.postmaster
        self.world.die(server)
        if had_postmaster:
            self.has_killed = True
            self.want_start()
        return True

    # Starts.

    def want_start(self) -> None:
        self.wanted_since, self._checked = self.world.now, -math.inf
        self.wake()

    def note_passed(self) -> None:
        self.has_killed, self.wanted_since, self._has_exited = False, None, False

    def notice_exit(self) -> None:
        if self.is_running and self.host.watcher_restarts and not self.has_killed:
            self._spawn(self._wait_for_daemon(self.host.server.life))

    def _wait_for_daemon(self, life: int) -> Steps:
        gone_at = self.world.now
        yield UNATTENDED_CRASH_WAIT_S
        while not (self.host.runs and self._has_waited_for_daemon(gone_at)):
            yield ASK_EVERY_S
        if self.host.server.life == life:
            self._has_exited = True
            self.want_start()

    def _has_waited_for_daemon(self, gone_at: float) -> bool:
        waited_s = self.world.now - gone_at
        if not self.is_armed:
            return waited_s >= CRASH_WAIT_S
        was_unattended = gone_at - self.renewed >= MISSED_AFTER_S
        return was_unattended or (self._is_missed and waited_s >= ARMED_CRASH_WAIT_S)

    @property
    def _has_crashed(self) -> bool:
        host = self.host
        is_allowed = host.gate is GateState.CLOSED and self._crash_starts < MOST_CRASH_STARTS
        return self._has_exited and is_allowed and host.server.control is ControlState.IN_PRODUCTION

    def _keep_starting(self) -> None:
        host, now = self.host, self.world.now
        if self.wanted_since is None or now - self._checked < ASK_EVERY_S - 0.01:
            return
        is_needed = host.server.guard is Guard.NONE and not host.server.postmaster
        if host.record is None:
            self.wanted_since = None
        elif not is_needed or not (self.has_killed or host.start_requested or self._has_crashed):
            self.note_passed()
        elif host.record.peers and not host.server.processes:
            self._checked = now
            self._spawn(self._check_start(host.record.peers, host.record.timeline))

    def _check_start(self, peers: tuple[NodeName, ...], timeline: int) -> Steps:
        world, host, lease, began = self.world, self.host, self.lease, self.world.now
        positions = yield from self._ask_all(peers)
        server = host.server
        if None in positions or max(positions) > len(server.wal) or server.timeline > timeline:
            return
        is_current = self.wanted_since is not None and self.wanted_since <= began
        is_current = is_current and lease == self.lease and world.now - began < ASK_LIMIT_S
        if not is_current or host.kept_down or server.guard is not Guard.NONE:
            return
        if self.is_armed:
            self._extend(began + WITNESS_GRANT_S)
        self._crash_starts += self._has_exited
        self.note_passed()
        world.log(host.name, "its peers permit a start")
        if host.gate is GateState.CLOSED:
            host.permit_until = began + WITNESS_GRANT_S
        world.start_service(host, by="its watcher")
