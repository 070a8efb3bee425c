"""Rebuild the cluster state after a daemon restart or a change of leader."""

from dataclasses import fields, replace

from failoverd.core.diagnosis.diagnosis import SEEN_DEAD, Diagnosis
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.wal_rate import capped_wal_rate
from failoverd.core.facts.dead_man import Arming, Phase
from failoverd.core.facts.storage import CLEAR, NOW, MarkedFields, default_of, marks_of
from failoverd.core.facts.values import Instant
from failoverd.core.state.adaptation import after_clock_was_set
from failoverd.core.state.machine import Machine, incident_over, without_known_loss
from failoverd.core.state.probe_results import seen_since
from failoverd.core.state.rolling_restart import RollingRestart, RollingStep
from failoverd.core.state.states import Blocked, Settling, Starting, State, Suspect

_RESET = MarkedFields(lambda marks: marks.get("on_restart") in (CLEAR, NOW))

_PROBE_S = 2.0
"""The default polling interval plus the default timeout of a probe."""


def restore_machine(machine: Machine, now: Instant, ago_s: float | None = 0.0) -> Machine:
    """Restore the cluster state that was journaled `ago_s` seconds ago.

    Every node is probed again before the daemon resumes its work.

    `ago_s` is None if the age is unknown. A negative value means that the wall clock was set back
    by at least that much.
    """
    if ago_s is not None and ago_s < 0.0:
        machine, ago_s = after_clock_was_set(machine, ago_s), None
    unseen_since = _unseen_since(machine, now, ago_s)
    machine = _RESET.replace(
        machine, lambda f, _: now if marks_of(f).get("on_restart") is NOW else default_of(f)
    )
    match machine.state:
        case Starting() as starting:
            state = starting
        case Settling() as settling:
            state = Starting(settling=settling)
        case _:
            state = Starting(resuming=machine.in_procedure)
    memory = replace(
        machine.memory,
        primary_lsn_at=unseen_since,
        peak_wal_rate=capped_wal_rate(machine.memory.peak_wal_rate),
    )
    restored = replace(
        without_known_loss(machine),
        state=state,
        visit=machine.visit + 1,
        freezes_from=machine.visit + 1,
        memory=memory,
        # A fallback is decided again on fresh probes. The guarantee stays void until then.
        synchronous=None
        if machine.synchronous and machine.synchronous.lowers
        else machine.synchronous,
        dead_man=_restored_dead_man(machine, now),
        powering_off={
            node: replace(pending, until=Instant(now + pending.timeout_s))
            for node, pending in machine.powering_off.items()
        },
        rolling_restart=_restored_rolling_restart(machine, now),
    )
    return restored if state.resuming else incident_over(restored)


def newer_machine(shared: Machine, own: Machine) -> Machine:
    """Return the cluster state that the daemons share, unless this daemon's own is newer."""
    return own if (shared.epoch, shared.has_epoch) < (own.epoch, own.has_epoch) else shared


def take_over_machine(shared: Machine, own: Machine, now: Instant) -> Machine:
    """Resume from the cluster state that another daemon journaled, as after a restart.

    That daemon's timestamps are meaningless here, so the primary's position and write rate are
    combined with this daemon's own observations.
    """
    resumed = restore_machine(shared, now, None)
    memory = replace(resumed.memory, primary_lsn_at=None)
    if own.memory.primary == memory.primary:
        positions = [lsn for lsn in (memory.primary_lsn, own.memory.primary_lsn) if lsn is not None]
        memory = replace(
            memory,
            primary_lsn=max(positions, default=None),
            primary_lsn_at=own.memory.primary_lsn_at,
            peak_wal_rate=max(memory.peak_wal_rate, own.memory.peak_wal_rate),
        )
    if (own.memory.primary, own.memory.timeline) == (memory.primary, memory.timeline):
        # The leader's positions may be newer than our probes, which would look like a restore.
        memory = replace(memory, flushed=own.memory.flushed, sessions=own.memory.sessions)
    return replace(resumed, memory=memory)


def follower_machine(shared: Machine, own: Machine, now: Instant) -> Machine:
    """Return the cluster state for a daemon that is not the leader to display.

    It combines the leader's state with this daemon's own probe results.
    """
    merged = take_over_machine(shared, own, now)
    same_state = own.visit == shared.visit and type(own.state) is type(shared.state)
    since = own.entered_at if same_state else now
    memory, view = merged.memory, own.view
    if own.memory.primary == memory.primary:
        memory = replace(memory, **{name: getattr(own.memory, name) for name in LOCALLY_OBSERVED})
    else:
        memory = replace(memory, primary_since=now)
        view = seen_since(view, now)
    return replace(
        merged,
        state=_with_own_clock(shared.state, since),
        visit=shared.visit,
        entered_at=since,
        incident=shared.incident,
        memory=memory,
        view=view,
        diagnosis=own.diagnosis,
        targets_seen=own.targets_seen,
    )


LOCALLY_OBSERVED = tuple(f.name for f in fields(Memory) if marks_of(f).get("on_restart") is CLEAR)
"""The fields of `Memory` that a non-leader daemon takes from its own probes, not the leader's."""


def _with_own_clock(state: State, since: Instant) -> State:
    match state:
        case Suspect():
            return replace(state, since=since, looked_at=since)
        case Blocked():
            return replace(state, since=since, retry_at=since, diagnosed_at=since)
        case _:
            return state


def _unseen_since(machine: Machine, now: Instant, ago_s: float | None) -> Instant | None:
    """Return the time from which the primary may have been writing without being observed.

    Return None if it was seen dead. The time is computed from both the wall clock and the monotonic
    clock, and the earlier result is used: the wall clock may have been set back, and the monotonic
    clock restarts at every boot.
    """
    seen_at = machine.memory.primary_lsn_at
    if seen_at is None or _last_diagnosis(machine) in SEEN_DEAD:
        return None
    by_boot = [seen_at] if seen_at <= now else []
    # The state may have been journaled long after it was entered, while probes kept failing.
    doubt = machine.memory.doubt
    journaled_at = max(seen_at, machine.entered_at, seen_at if doubt is None else doubt.began_at)
    if not by_boot:  # The journal may have been written up to one probe after those times.
        journaled_at = Instant(journaled_at + _PROBE_S)
    by_wall = [] if ago_s is None else [Instant(now - ago_s - (journaled_at - seen_at))]
    return min([*by_boot, *by_wall], default=None)


def _last_diagnosis(machine: Machine) -> Diagnosis | None:
    """Return the last diagnosis of the primary from before the daemon restarted, or None."""
    match machine.state:
        case Suspect(diagnosis=diagnosis) | Blocked(diagnosis=diagnosis, returns_to=None):
            return diagnosis
        case _:
            return None if machine.incident is None else machine.incident.diagnosis


def _restored_rolling_restart(machine: Machine, now: Instant) -> RollingRestart | None:
    """Return the record of a rolling restart, with any request to a host due to be sent again."""
    plan = machine.rolling_restart
    return replace(plan, retry_at=now) if plan and plan.step is RollingStep.RESTARTING else plan


def _restored_dead_man(machine: Machine, now: Instant) -> Arming | None:
    """Return the record of the dead-man switch as it applies after a daemon restart.

    A switch with a marker can still be relied on. Any other switch must be armed again.
    """
    arming = machine.dead_man
    if arming is None:
        return None
    if arming.marker and arming.lease:
        return replace(arming, phase=Phase.INHERITED, inherited_at=now, since=Instant(0.0))
    phase = Phase.DISARMING if arming.phase is Phase.DISARMING else Phase.ASKED
    return replace(arming, phase=phase, failed=0, armed_for=None, why="", marker="")
