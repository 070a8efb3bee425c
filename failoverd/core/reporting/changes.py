"""The table of changes: everything that a step can report, with one row for each.

A row is a function under `@TABLE.row`, which gives its kind, rank and log level. The function
compares the cluster state before and after the step, and yields a message if its change has
happened. The journal entry and the log follow from that, with the sentences in the order of the
rows. Choose one of the existing kinds, because an older daemon refuses an entry of an unknown kind.
DIAGNOSIS suits general news about the cluster, and COMMAND what follows from an operator's request.
An entry of kind KNOWLEDGE is hidden from the live events and the reports. A change of kind
INTEGRITY or SLOTS sends that kind's notification.

The table is not consulted for a poll that changes nothing durable (durable_change.py).
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.calibration import same_start
from failoverd.core.diagnosis.commit_wait import ended_commit_wait
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.diagnosis.restored_primary import rewound_bytes
from failoverd.core.facts.dead_man import Arming, Phase
from failoverd.core.failover.fence_proof import is_refuted
from failoverd.core.failover.sync_setting import has_fallen_back
from failoverd.core.policy import Mode
from failoverd.core.reconcile.logical_slots import has_failover_slots
from failoverd.core.reporting.change_table import UNWORDED, ChangeTable, LogLevel, StepFacts
from failoverd.core.reporting.event_sentences import event_message
from failoverd.core.reporting.fallback_causes import fallback_cause
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.lock_wait import lock_wait_text, new_lock_wait
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.recovery import restart_results
from failoverd.core.reporting.rolling_restart import step_text
from failoverd.core.reporting.sentences import diagnosis_message, shows_reason, state_change_message
from failoverd.core.reporting.way_out import advice_for_block, way_out_of_block
from failoverd.core.state import effects, events, results, states
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import RestartPhase
from failoverd.text import as_sentence, listed, size, span

TABLE = ChangeTable()

Messages = Iterator[str | Message]


def _is_probe(step: StepFacts) -> bool:
    return step.is_probe


def _is_reply(step: StepFacts) -> bool:
    return isinstance(step.event, (events.Replied, events.Progressed))


# The event and the new state.
def finds_new_damage(before: Machine, after: Machine) -> bool:
    """Return whether a copy has just found a damaged data file that was not known before."""
    if after.rebuilds is before.rebuilds:
        return False
    known = {None, *(result.damaged for result in before.rebuilds.values())}
    return any(result.damaged not in known for result in after.rebuilds.values())


def _level_of_result(step: StepFacts) -> LogLevel:
    match step.event:
        case events.Replied(result=results.EffectFailed()):
            return LogLevel.ERROR if finds_new_damage(step.before, step.after) else LogLevel.WARNING
        case _:
            return LogLevel.INFO


@TABLE.row(EntryKind.REPLY, rank=20, level=_level_of_result)
def reply(step: StepFacts) -> Messages:
    """Report the result or the progress of an action."""
    if not _is_reply(step):
        return
    if arming := _late_release(step):
        if arming.failed == 1:
            yield f"The dead-man switch on {arming.node} is not disarmed yet: that host is slow."
    elif _has_moved(step) and _is_failure_already_described(step.event, step.after):
        yield UNWORDED
    else:
        yield event_message(as_judged(step.event, step.before), step.before)


QUIET_DISARM_ATTEMPTS = 10
"""How many attempts a slow host gets to disarm its switch before a failure is reported."""


def _late_release(step: StepFacts) -> Arming | None:
    """Return the switch that a slow host has yet to disarm, unless that has taken too long."""
    match step.event, step.after.dead_man:
        case (
            events.Replied(result=results.EffectFailed(results.RELEASE_LATE)),
            Arming(phase=Phase.DISARMING) as arming,
        ) if arming.failed < QUIET_DISARM_ATTEMPTS:
            return arming
        case _:
            return None


def as_judged(event: events.Event, before: Machine) -> events.Event:
    """Return the event, with a failure in place of a fence proof that later probes refuted."""
    match event:
        case events.Replied(result=results.Fenced(proof)) if is_refuted(proof, before):
            evidence = replace(proof.evidence, sentence="its dead-man switch is no longer armed")
            return replace(event, result=results.EffectFailed("stale_proof", evidence))
        case _:
            return event


def _is_failure_already_described(event: events.Event, after: Machine) -> bool:
    """Return whether a failed action's error is already part of the new state's description."""
    if isinstance(after.state, states.Fencing) and not shows_reason(after.state):
        return False
    decisive = (effects.Fence, effects.Promote, effects.Confirm, effects.Retire, effects.Checkpoint)
    return (
        isinstance(event, events.Replied)
        and isinstance(event.effect, decisive)
        and isinstance(event.result, (results.EffectFailed, results.StillAlive))
        and isinstance(after.state, (states.Blocked, states.Reverting, states.Fencing))
    )


@TABLE.row(EntryKind.COMMAND, rank=40, level=LogLevel.INFO)
def command(step: StepFacts) -> Messages:
    """Report an operator's command, or another event from outside, such as a jump of the clock."""
    if not (step.is_poll or _is_reply(step)):
        yield event_message(step.event, step.before)


def _is_new_visit(step: StepFacts) -> bool:
    return step.before.visit != step.after.visit


def _has_moved(step: StepFacts) -> bool:
    """Return whether the state has changed in a way that is worth describing."""
    was, now = step.before.state, step.after.state
    if isinstance(step.event, events.Progressed) or (not _is_new_visit(step) and was == now):
        return False
    if isinstance(was, states.Blocked) and isinstance(now, states.Blocked):
        # A command may only move the next retry forward, which is not a state change.
        return step.is_poll or _is_reply(step) or was.why != now.why
    return True


@TABLE.row(EntryKind.TRANSITION, rank=10, level=_level_of_result, ranks_if=_is_new_visit)
def new_state(step: StepFacts) -> Messages:
    """Report the state that the cluster has entered, with the way out if it is blocked."""
    if _has_moved(step):
        advice = advice_for_block(step.after, way_out_of_block(step.after, step.policy))
        message = state_change_message(step.before, step.after, step.election)
        yield replace(message, hint=advice or message.hint)
    elif _is_new_visit(step):
        yield UNWORDED


def _level_of_diagnosis(step: StepFacts) -> LogLevel:
    return LogLevel.INFO if step.after.diagnosis in (None, Diagnosis.HEALTHY) else LogLevel.WARNING


@TABLE.row(EntryKind.DIAGNOSIS, rank=90, level=_level_of_diagnosis, ranks_if=_is_probe)
def new_diagnosis(step: StepFacts) -> Messages:
    """Report a new diagnosis of the primary, unless the new state has described it."""
    if step.before.diagnosis is not step.after.diagnosis:
        yield UNWORDED if _has_moved(step) else diagnosis_message(step.after)


@TABLE.row(EntryKind.DIAGNOSIS, rank=96, level=LogLevel.WARNING)
def locked_logins(step: StepFacts) -> Messages:
    """Report the statement for whose lock the primary's logins wait, and its blocker."""
    if wait := new_lock_wait(step.before, step.after):
        yield lock_wait_text(wait)


# Everything else.
@TABLE.row(EntryKind.TARGET, rank=100, level=LogLevel.WARNING)
def misdirected_targets(step: StepFacts) -> Messages:
    """Report the redirect targets that were found to no longer point at the primary."""
    if not step.is_probe:
        return
    after = step.after
    paused = () if after.rolling_restart is None else after.rolling_restart.paused
    sentences = [
        f"{name} no longer points at {job.points_at}: {after.targets_seen[name].sentence}."
        for name, job in sorted(step.before.targets.items())
        if job.points_at is not None
        and name in after.targets
        and name not in paused
        and after.hold is None
        and name in after.targets_seen
        and after.targets[name].points_at is None
    ]
    if sentences:
        yield " ".join(sentences)


@TABLE.row(EntryKind.COMMAND, rank=None, level=LogLevel.INFO)
def end_of_plan(step: StepFacts) -> Messages:
    """Report how a scheduled switchover or a drill has ended."""
    if step.after.plan_ended and step.after.plan_ended != step.before.plan_ended:
        yield step.after.plan_ended


@TABLE.row(EntryKind.DIAGNOSIS, rank=None, level=_level_of_diagnosis)
def end_of_split_brain(step: StepFacts) -> Messages:
    if step.before.split_brain and not step.after.split_brain:
        yield "The split brain is over."


@TABLE.row(EntryKind.COMMAND, rank=120, level=LogLevel.INFO)
def maintenance(step: StepFacts) -> Messages:
    """Report new shutdowns of hosts, and maintenance that has ended by itself."""
    if not step.is_poll:
        return
    old, new = step.before.memory, step.after.memory
    sentences = [
        f"The host of {node} is shutting down."
        for node, window in sorted(new.maintenance.items())
        if window.is_host_shutdown and node not in (*old.maintenance, old.primary)
    ]
    leaving = new.shut_down_primary
    if leaving not in (None, old.shut_down_primary) and step.after.incident is None:
        sentences.append(f"The host of the primary {leaving} is shutting down.")
    if over := sorted(old.maintenance.keys() - new.maintenance.keys()):
        sentences.append(f"The maintenance of {' and '.join(over)} has ended.")
    if sentences:
        yield " ".join(sentences)


@TABLE.row(EntryKind.DIAGNOSIS, rank=95, level=_level_of_diagnosis, ranks_if=_is_probe)
def unseen_restart(step: StepFacts) -> Messages:
    if was_restarted_while_away(step.before, step.after):
        yield f"{step.after.memory.primary} was restarted while failoverd was not watching."


def was_restarted_while_away(before: Machine, after: Machine) -> bool:
    """Return whether a daemon that starts finds its primary running as a new process."""
    if not isinstance(before.state, states.Starting) or before.incident or before.is_held:
        return False
    report = after.primary_report if after.memory.primary else None
    if report is None or report.server is None or report.name != before.memory.primary:
        return False
    known = before.memory.calibrations.get(report.name)
    if known is None or not report.writable or before.memory.outage is not None:
        return False
    return not same_start(report.server.postmaster_started, known.postmaster_started)


@TABLE.row(EntryKind.INTEGRITY, rank=50, level=LogLevel.ERROR, ranks_if=_is_probe)
def threats_to_data(step: StepFacts) -> Messages:
    """Report each newly detected threat to the data.

    The threats are a standby with WAL that the primary has lost, and an unknown WAL receiver that
    uses a synchronous standby's name.
    """
    before, after = step.before, step.after
    if before.hold or after.hold or after.memory.is_primary_abandoned:
        return  # An operator is at work on the restore.
    forks = [
        Message(
            f"{node} {why}.",
            "It will not be promoted automatically.",
            "choose a history. For the commands: failoverd status",
        )
        for node, why in sorted(after.memory.forked.items())
        if node not in before.memory.forked and node not in after.promotion_requested
    ]
    yield from forks
    if not forks and (lost_bytes := rewound_bytes(before.memory, after.memory)):
        yield (
            f"The WAL position of {after.memory.primary} went back by {size(lost_bytes)}: it"
            " was restored to an earlier state, and the commits made after that state are lost."
        )
    old, new = before.memory.promise, after.memory.promise
    if new is not None and new.impostor is not None and (old is None or old.impostor is None):
        yield as_sentence(new.impostor.sentence)


def _level_of_restart(step: StepFacts) -> LogLevel:
    gave_up = any(result.gave_up for result in restart_results(step.before, step.after))
    return LogLevel.ERROR if gave_up else LogLevel.WARNING


@TABLE.row(EntryKind.RESTART, rank=60, level=_level_of_restart, ranks_if=_is_probe)
def server_restarts(step: StepFacts) -> Messages:
    """Report the server restarts that failoverd has just requested or given up."""
    sentences: list[str] = []
    for node, restart in sorted(step.after.restarts.items()):
        old = step.before.restarts.get(node)
        if old is not None and (old.phase, old.number) == (restart.phase, restart.number):
            continue
        if restart.phase is RestartPhase.REQUESTED:
            role = "the primary" if restart.as_primary else "a standby"
            sentences.append(f"Starting {node} as {role}, because {restart.why}.")
        elif restart.phase is RestartPhase.GAVE_UP:
            sentences.append(f"{as_sentence(restart.why)} To try again: failoverd ack")
    if sentences:
        yield " ".join(sentences)


@TABLE.row(EntryKind.COMMAND, rank=110, level=LogLevel.INFO, ranks_if=_is_probe)
def rolling_restart(step: StepFacts) -> Messages:
    """Report the step of the rolling restart that was just entered."""
    old, new = step.before.rolling_restart, step.after.rolling_restart
    if new is None or (old is not None and (old.id, old.step) == (new.id, new.step)):
        return
    was_forgotten = old is not None and old.id == new.id and not old.is_active
    if not was_forgotten and (text := step_text(new)):
        yield text


def _level_of_dead_man(step: StepFacts) -> LogLevel:
    phase = None if step.after.dead_man is None else step.after.dead_man.phase
    is_planned = isinstance(step.event, (events.DaemonStops, events.Command, events.Replied))
    is_routine = phase in (Phase.ASKED, Phase.ARMED) or (is_planned and phase is not Phase.LOST)
    return LogLevel.INFO if is_routine else LogLevel.WARNING


@TABLE.row(EntryKind.DEAD_MAN, rank=30, level=_level_of_dead_man)
def dead_man_event(step: StepFacts) -> Messages:
    """File the events that end the dead-man switch under its kind. The next row words them."""
    if isinstance(step.event, (events.DeadManLost, events.DaemonStops)):
        yield UNWORDED


@TABLE.row(EntryKind.DEAD_MAN, rank=130, level=_level_of_dead_man)
def dead_man_switch(step: StepFacts) -> Messages:
    """Report how the dead-man switch has changed."""
    if _failed_to_disarm(step.event):
        return
    old, new = step.before.dead_man, step.after.dead_man
    if new is None:
        if old is not None:
            yield f"The dead-man switch on {old.node} is disarmed."
        return
    if old is not None and (old.phase, old.standbys, old.node) == (
        new.phase, new.standbys, new.node,
    ):  # fmt: skip
        return
    match new.phase:
        case Phase.ASKED:
            yield f"Arming the dead-man switch on {new.node}."
        case Phase.ARMED:
            standbys = listed(sorted(new.standbys))
            yield (
                f"The dead-man switch on {new.node} is armed: it stops {new.node} after"
                f" {span(new.ttl_s)} without contact with failoverd and {standbys}."
            )
        case Phase.INHERITED:
            pass
        case Phase.LOST:
            yield f"The dead-man switch on {new.node} stopped working: {new.why}."
        case Phase.DISARMING:
            yield f"Disarming the dead-man switch on {new.node}: {new.why}."


def _failed_to_disarm(event: events.Event) -> bool:
    """Return whether disarming failed. The daemon may then forget a switch that is still armed."""
    match event:
        case events.Replied(effect=effects.DisarmDeadMan(), result=results.EffectFailed()):
            return True
        case _:
            return False


@TABLE.row(EntryKind.COMMAND, rank=125, level=LogLevel.INFO)
def end_of_relaxation(step: StepFacts) -> Messages:
    """Report the end of `failoverd relax`, unless an operator's command has ended it."""
    old, new = step.before.relaxed, step.after.relaxed
    if old is not None and new is None and not isinstance(step.event, events.OperatorRelaxes):
        ended = f"The period in which {old.by} allowed asynchronous commits has ended"
        restoring = ": restoring synchronous: strict" if step.policy.synchronous_strict else ""
        yield f"{ended}{restoring}."


def _level_of_synchronous(step: StepFacts) -> LogLevel:
    request = step.after.synchronous
    return LogLevel.WARNING if request is not None and request.lowers else LogLevel.INFO


@TABLE.row(EntryKind.SYNCHRONOUS, rank=70, level=_level_of_synchronous, ranks_if=_is_probe)
def synchronous_standbys(step: StepFacts) -> Messages:
    """Report a newly requested change of `synchronous_standby_names`."""
    before, after, policy = step.before, step.after, step.policy
    was, now = before.synchronous, after.synchronous
    if now is None or (was is not None and (was.standby, was.names) == (now.standby, now.names)):
        return
    is_paused = isinstance(after.state, states.Paused) and not after.restores_receivers
    change = f"Commits will wait for {now.names or 'no standby'}"
    if now.names and not (now.lowers or (before.memory.promise and before.memory.promise.kept)):
        change = f"Commits will wait for {now.names} once the server has applied that setting"
    if is_paused or mode_of(after, policy) is Mode.OBSERVE:
        when = "while paused" if is_paused else "in observe mode"
        yield (
            f"synchronous_standby_names on {now.standby or after.memory.primary} should be"
            f" '{now.names}', but failoverd does not change it {when}."
        )
    elif now.standby is not None:
        yield (
            f"If {now.standby} is promoted, its commits will wait for {now.names or 'no standby'}."
        )
    elif has_fallen_back(after, policy, now.names):
        yield f"{change}. If the primary's site is lost, acknowledged commits may be lost."
    elif now.lowers and after.relaxed is not None:
        yield f"{change}. If the primary's disk is lost, acknowledged commits may be lost."
    elif not now.lowers or after.fallback is not None:
        yield f"{change}."
    else:
        yield f"{change}, which is a shorter list than before."


@TABLE.row(EntryKind.INTEGRITY, rank=55, level=LogLevel.WARNING)
def start_of_fallback(step: StepFacts) -> Messages:
    """Report each cause of a fallback, unless an operator has asked for one."""
    after = step.after
    cause = fallback_cause(step.before, step.event, after, step.policy)
    if not cause or after.relaxed is not None:
        return
    state = after.state
    primary = state.candidate if isinstance(state, states.Promoting) else after.memory.primary
    needed = f"a failover needs the disk of {primary} or an operator's command"
    yield f"{cause} Until a standby has caught up, {needed}."


@TABLE.row(EntryKind.SYNCHRONOUS, rank=75, level=LogLevel.INFO)
def end_of_fallback(step: StepFacts) -> Messages:
    guarantee = step.after.memory.promise
    if step.before.fallback and not step.after.fallback and guarantee and guarantee.is_dependable:
        yield "Synchronous replication protects every commit again."


@TABLE.row(EntryKind.SYNCHRONOUS, rank=98, level=LogLevel.WARNING)
def end_of_commit_wait(step: StepFacts) -> Messages:
    if wait := ended_commit_wait(step.before.memory, step.after.memory):
        waited = f"for at least {span(wait.lasted_s)}" if wait.lasted_s else "briefly"
        yield f"Commits on {step.after.memory.primary} waited for synchronous replication {waited}."


def _level_of_slots(step: StepFacts) -> LogLevel:
    return LogLevel.INFO if step.after.memory.slots_wait_for else LogLevel.WARNING


@TABLE.row(EntryKind.SLOTS, rank=80, level=_level_of_slots, ranks_if=_is_probe)
def released_standbys(step: StepFacts) -> Messages:
    """Report that the consumers of failover slots will no longer wait for a standby."""
    old, new = step.before.memory, step.after.memory
    released = sorted(old.slots_wait_for.keys() - new.slots_wait_for.keys())
    if not released or old.primary != new.primary or not has_failover_slots(step.after):
        return
    text = f"The consumers of failover slots no longer wait for {listed(released)}."
    if others := sorted(new.slots_wait_for):
        yield f"{text} They still wait for {listed(others)}."
    else:
        yield f"{text} A failover that loses WAL can now break them."


def _level_of_bookkeeping(step: StepFacts) -> LogLevel:
    return LogLevel.DEBUG if step.outcome is None else LogLevel.WARNING


@TABLE.row(EntryKind.KNOWLEDGE, rank=999, level=_level_of_bookkeeping)
def bookkeeping(_: StepFacts) -> Messages:
    """Give a kind to the entries that no other row has claimed."""
    yield UNWORDED
