"""Choose the next state of the state machine. step.py opens with its theory of operation.

Each state has one function. Its return type lists the states that may follow, so the type checker
rejects any other transition. wanted_effects.py lists the actions that each state runs.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from failoverd.core.diagnosis.diagnosis import (
    FINE,
    ROW_OF,
    Diagnosis,
    FailsOver,
    calls_for_failover,
    describe,
    diagnose,
)
from failoverd.core.facts.values import Lsn, Now, in_seconds
from failoverd.core.failover import adoption, logical_slots, salvage
from failoverd.core.failover.dead_man_fence import fired_without_successor
from failoverd.core.failover.failed_promotion import (
    after_failed_promotion,
    after_retirement,
    blocked_by_removed_node,
    confirmed_by_keeper,
)
from failoverd.core.failover.fence_proof import (
    after_proof,
    fence_again,
    go_back,
    interrupted_by_writable,
    interruption,
    is_expired,
    is_valid,
    more_advanced_standbys,
    predates_freeze,
    resume_fence,
    resume_incident,
    standbys_to_await,
    was_started_under_guard,
    while_fence_is_pending,
    with_next_epoch,
)
from failoverd.core.failover.host_shutdown import shutdown_switchover
from failoverd.core.failover.incident_elections import final_election
from failoverd.core.failover.kept_wal import checked_against_keeper
from failoverd.core.failover.preconditions import (
    FAILOVER_BACKOFF,
    block,
    describe_would_begin,
    needs_newer_look,
    new_incident,
    start_failover,
)
from failoverd.core.failover.redirection import settling_until
from failoverd.core.failover.switchover import (
    after_preparation,
    due_switchover,
    must_go_back,
    undo_for_loss,
)
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.crash_restarts import is_restarting_primary
from failoverd.core.reconcile.nodes import leads_standbys
from failoverd.core.reconcile.rolling_restart import (
    is_primary_down_on_purpose,
    owes_primary_a_start,
)
from failoverd.core.reconcile.split_brain import split_brain_text
from failoverd.core.reconcile.thaws import pending_thaws
from failoverd.core.state import effects, results
from failoverd.core.state.events import Event, Replied, Trigger
from failoverd.core.state.hold import HoldPhase
from failoverd.core.state.jobs import start_by_hand_advice
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Confirming,
    Electing,
    Fencing,
    Paused,
    Preparation,
    Promoting,
    Reverting,
    Salvaging,
    Settling,
    Starting,
    State,
    Suspect,
    Watching,
)
from failoverd.text import they

TWO_LOOKS_APART_S = 0.15
"""Minimum time between the starts of the two probes that confirm a crash.

This is long enough to see systemd restart the server (RestartSec= defaults to 100 ms). A later
restart is caught by the fence, which checks the server again before it writes standby.signal.
"""

REVERTS = 3
"""The maximum number of attempts to undo a failover.

Any step that still fails is then retried in the background, or left to an operator.
"""


def starting(
    state: Starting, machine: Machine, event: Event, now: Now, policy: Policy
) -> Starting | Watching | Fencing | Settling | Reverting | Paused | Blocked:
    """Wait until every node has been probed, then start watching or resume a failover."""
    if not all(machine.view.report(node).round for node in policy.nodes):
        return state
    if policy.keeper and machine.keeper_seen is None:
        return state  # An election would take the keeper for lost. It soon reports, or is failing.
    if state.resuming and machine.incident is not None and machine.memory.primary is not None:
        return resume_incident(machine.incident, machine.memory.primary, machine, now, policy)
    if state.settling is not None and state.settling.primary == machine.memory.primary:
        return replace(state.settling, until=settling_until(now, policy))
    if machine.paused_by is not None and not owes_primary_a_start(machine):
        return Paused(machine.paused_by)
    if machine.memory.primary is not None:
        return Watching()
    if machine.several_write:
        return blocked_by_split_brain(machine, now)
    missing_primary = later_primary_missing(machine, policy)
    if missing_primary is not None:
        advice = "start the other primary, or continue without it: failoverd adopt NODE"
        return block(BlockReason.DEMOTED, missing_primary, now, advice)
    return state if machine.only_writer is None else Watching()


def later_primary_missing(machine: Machine, policy: Policy) -> str | None:
    """Explain why the only writable node cannot be trusted as the primary, or return None.

    If another node is already on a later timeline, a newer primary has existed. That primary may be
    unreachable and still accept writes. If the keeper has WAL beyond the node's fork, the node was
    promoted without commits that its predecessor may have acknowledged.
    """
    name = machine.only_writer
    server = machine.view.server(name)
    if name is None or server is None:
        return None
    wal = machine.keeper_seen and machine.keeper_seen.wal
    if (
        wal
        and wal.system_identifier == server.system_identifier
        and policy.mode is not Mode.OBSERVE
    ):
        fork = dict(server.history or ()).get(wal.timeline, Lsn(0))
        if wal.timeline < server.timeline and wal.end > fork:
            return f"{name} accepts writes, but may lack WAL that the keeper has, up to {wal.end}"
    for other in () if machine.memory.timeline else machine.view.others(name):
        facts = other.host.facts
        if facts is None or facts.system_identifier != server.system_identifier:
            continue
        if facts.control_timeline > server.timeline:
            return (
                f"{name} accepts writes on timeline {server.timeline}, but {other.name} has seen"
                f" timeline {facts.control_timeline}: a newer primary may exist"
            )
    return None


def watching(
    state: Watching, machine: Machine, event: Event, now: Now, policy: Policy
) -> Watching | Suspect | Fencing | Starting | Paused | Blocked:
    """Monitor the primary, and change state if it is unhealthy or a scheduled switchover is due."""
    report = machine.primary_report
    if report.began_at <= machine.memory.primary_since or is_primary_down_on_purpose(machine):
        return state
    if _predates_undo(machine):
        return state
    diagnosis = diagnose(machine.view, machine.memory, policy)
    if machine.paused_by is not None and not (diagnosis in FINE and leads_standbys(machine)):
        return Paused(machine.paused_by)
    match diagnosis:
        case _ if machine.hold is not None and machine.hold.phase is HoldPhase.STARTING:
            return state
        case Diagnosis.BLIND:
            return state
        case Diagnosis.SPLIT_BRAIN:
            return blocked_by_split_brain(machine, now)
        case _ if diagnosis not in FINE and adoption.needs_no_fence(machine, policy):
            return Starting()
        case Diagnosis.DEMOTED:
            return block(BlockReason.DEMOTED, describe(report.name, diagnosis), now)
        case _ if diagnosis in FINE:
            switchover = shutdown_switchover(machine, now, policy)
            return switchover or due_switchover(machine, now, policy) or state
        case _:
            return Suspect(diagnosis, now.monotonic, report.began_at)


def _predates_undo(machine: Machine) -> bool:
    """Return whether the latest probe shows the outage of a failover that has been undone since."""
    outage, is_watching = machine.memory.outage, isinstance(machine.state, Watching)
    is_of_incident = outage is not None and bool(outage.incident)
    return is_watching and is_of_incident and machine.primary_report.began_at < machine.entered_at


def suspect(
    state: Suspect, machine: Machine, event: Event, now: Now, policy: Policy
) -> Watching | Suspect | Fencing | Starting | Paused | Blocked:
    """Handle a suspected failure of the primary, and start a failover once it is confirmed.

    It is confirmed by two conclusive probes, or by lasting long enough.
    """
    successor = watching(Watching(), machine, event, now, policy)
    if not isinstance(successor, Suspect):
        # If failoverd cannot observe the cluster, it has learned nothing: stay suspicious.
        return (
            state
            if diagnose(machine.view, machine.memory, policy) is Diagnosis.BLIND
            else successor
        )
    if successor.diagnosis is not state.diagnosis:
        state = replace(successor, counted=state.counted or bool(state.would))
        if ROW_OF[state.diagnosis].fails_over is not FailsOver.AT_ONCE:
            return state
    adopts = adoption.is_adoption_due(machine, policy)
    is_due = adopts or _is_failover_due(state, machine, now, policy)
    if (
        is_restarting_primary(machine, policy)
        or not is_due
        or adoption.awaits_history(machine, now)
    ):
        busy_too_long = (
            state.diagnosis is Diagnosis.BUSY and now.monotonic - state.since >= policy.busy_limit_s
        )
        return replace(state, overdue=state.overdue or busy_too_long)
    incident = new_incident(machine, Trigger.AUTOMATIC, state.diagnosis)
    if mode_of(machine, policy) is not Mode.AUTOMATIC and not adopts:
        if state.would:
            return state
        return replace(state, would=describe_would_begin(incident, machine, now, policy))
    start = adoption.start_adoption if machine.promoted_by_others else start_failover
    started = start(incident, machine, now, policy)
    if isinstance(started, Blocked):
        return replace(started, diagnosis=state.diagnosis, diagnosed_at=state.since)
    return started


def _is_failover_due(state: Suspect, machine: Machine, now: Now, policy: Policy) -> bool:
    if calls_for_failover(state.diagnosis, machine.memory, policy, state.since, now.monotonic):
        return True
    if ROW_OF[state.diagnosis].fails_over is not FailsOver.AFTER_TWO_LOOKS or not policy.fast_path:
        return False
    # Use the same sum that schedules the next probe. Subtracting the two times instead could give a
    # result just below the limit, because of rounding.
    return machine.primary_report.began_at >= state.looked_at + TWO_LOOKS_APART_S


def fencing(
    state: Fencing, machine: Machine, event: Event, now: Now, policy: Policy
) -> Fencing | Electing | Promoting | Starting | Reverting | Blocked:
    """Wait for proof that the old primary cannot accept writes. No node is promoted before that."""
    if state.preparation is not Preparation.DONE:
        if adoption.needs_no_fence(machine, policy):
            return Starting()
        return after_preparation(state, machine, event, policy)
    if state.confirmed is not None:
        if is_valid(state.confirmed, state, machine, now):
            return after_proof(state, state.confirmed, machine, policy)
        return replace(state, confirmed=None, attempt=state.attempt + 1)
    match logical_slots.with_earlier_proof(event, state, machine, now):
        case Replied(effect=effects.Retire(node=node), result=result):
            return after_retirement(state, node, result, now)
        case Replied(effect=effects.Fence(), result=results.Fenced(proof)):
            if not is_valid(proof, state, machine, now):
                return replace(state, attempt=state.attempt + 1)
            return blocked_by_removed_node(state, machine, now, policy) or after_proof(
                state, proof, machine, policy
            )
        case Replied(effect=effects.Fence(), result=results.StillAlive(evidence)):
            if machine.promotion_requested:
                return replace(state, mode=effects.StopMode.FAST, attempt=state.attempt + 1)
            return Reverting(state.primary, False, None, evidence.sentence)
        case Replied(effect=effects.Fence(), result=results.EffectFailed() as failed):
            return _after_failed_fence(state, failed, machine, now, policy)
        case _ if state.retires is not None and machine.view.report(state.retires).writable:
            return replace(state, retires=None, attempt=state.attempt + 1)
        case _ if state.retires is not None and state.retires not in policy.nodes:
            return blocked_by_removed_node(state, machine, now, policy) or state
        case _:
            return Starting() if adoption.needs_no_fence(machine, policy) else state


def _after_failed_fence(
    state: Fencing, failed: results.EffectFailed, machine: Machine, now: Now, policy: Policy
) -> Fencing | Reverting | Blocked:
    if failed.reason == results.STILL_STOPPING:
        since = machine.stopping_since
        if since is not None and now.monotonic - since <= policy.recovery_limit_s:
            return replace(state, attempt=state.attempt + 1)
    elif must_go_back(state, failed, machine):
        # The primary was healthy when it was told to stop, so restart it even without a proof.
        return Reverting(state.primary, True, None, failed.evidence.sentence)
    stale_epoch = failed.reason == results.STALE_EPOCH
    # Allow salvage again: by the time the node can be fenced, its disk may be readable too.
    state = replace(state, incident=replace(state.incident, not_salvaged=()))
    retry = replace(state, attempt=state.attempt + 1, refused_by_epoch=stale_epoch)
    if stale_epoch and not (state.incident.is_automatic or machine.promotion_requested):
        # A failover ordered by an operator retries with a higher epoch. An automatic one
        # must not, because another daemon may have taken over in the meantime.
        retry = replace(retry, incident=replace(state.incident, epoch=machine.next_epoch))
    why, reason = failed.evidence.sentence, BlockReason.NO_FENCE_PROOF
    pending = block(reason, why, now, failed.advice, retry, state.attempt)
    return replace(pending, diagnosis=machine.diagnosis)


def electing(
    state: Electing, machine: Machine, event: Event, now: Now, policy: Policy
) -> Electing | Salvaging | Promoting | Fencing | Starting | Reverting:
    """Wait until the standbys are detached, then choose the one that has received the most WAL."""
    interrupted = interruption(state.proof, machine, now, policy)
    if interrupted is not None:
        return interrupted
    state = replace(
        state, frozen={n: machine.frozen[n] for n in state.standbys if n in machine.frozen}
    )
    match event:
        case Replied(
            visit=visit,
            effect=effects.Freeze(node=node) | effects.ReadSettings(node=node),
            result=results.EffectFailed() as f,
        ) if visit == machine.visit:
            if f.reason == results.STALE_EPOCH:
                # Another daemon may promote that standby, so none of the others is elected.
                why = f"{node} refuses this failover: {f.evidence.sentence}"
                again = with_next_epoch(state, machine, policy)
                return again or go_back(state.proof, BlockReason.NO_CANDIDATE, why, machine)
            state = replace(state, failed={**state.failed, node: f.evidence.sentence})
        case Replied(effect=effects.FreezeKeeper()):
            proof = checked_against_keeper(state.proof, machine)
            state = replace(state, proof=proof, awaits_keeper=False)
        case _:
            pass
    is_freezing = standbys_to_await(state, machine, policy) or state.awaits_keeper
    if is_freezing or logical_slots.awaits_probe(machine):
        return state
    adopts = machine.promoted_by_others
    if not adopts and (resumed := logical_slots.interrupted_copy(state, machine)):
        return resumed
    if predates_freeze(state, machine):
        why = f"{state.proof.node} could have restarted before its standbys were disconnected"
        return fence_again(state.proof.node, machine, policy, why)
    if adopts:
        return adoption.after_freezes(state, machine, now, policy)
    election = final_election(machine.incident, machine, policy, state.proof, state.frozen)
    to_retry = more_advanced_standbys(state, election, machine, policy)
    if to_retry:
        failed = {node: why for node, why in state.failed.items() if node not in to_retry}
        return replace(state, failed=failed, attempt=state.attempt + 1)
    if election.candidate is None:
        return go_back(state.proof, BlockReason.NO_CANDIDATE, election.sentence, machine)
    return salvage.start_salvage(state.proof, election, machine, policy)


def salvaging(
    state: Salvaging, machine: Machine, event: Event, now: Now, policy: Policy
) -> Salvaging | Promoting | Fencing | Starting | Reverting:
    """Copy the WAL that the chosen standby lacks, or establish that losing it is acceptable.

    Then copy the logical slots, if they are to be kept.
    """
    # Do not abort a salvage that outlasts the fence proof. The fence is proved again afterwards.
    interrupted = interruption(state.proof, machine, now, policy, lasting=True)
    if interrupted is not None:
        return interrupted
    if node := adoption.promoted_node(machine):
        return fence_again(state.proof.node, machine, policy, f"someone has promoted {node}")
    if isinstance(event, Replied) and isinstance(event.effect, effects.SalvageSlots):
        return logical_slots.after_copy(state, event.result, machine, policy)
    if not (isinstance(event, Replied) and isinstance(event.effect, effects.Salvage)):
        return state
    successor = salvage.after_salvage(state, event.result, machine, policy)
    if isinstance(successor, Promoting) and is_expired(state.proof, now):
        return salvage.fence_after_salvage(state, event.result, machine, policy)
    if isinstance(successor, Promoting):
        successor = logical_slots.before_promotion(state, successor, machine, policy)
    if isinstance(successor, Promoting):
        return undo_for_loss(successor, machine, policy) or successor
    return successor


def promoting(
    state: Promoting, machine: Machine, event: Event, now: Now, policy: Policy
) -> Promoting | Confirming | Fencing | Blocked:
    """Wait for the result of promoting the chosen standby, and return the next state.

    A promotion request cannot be canceled, so a failure does not lead straight to another standby.
    """
    match event:
        case Replied(effect=effects.Promote(), result=results.Promoted()):
            return Confirming(state.proof, state.candidate, state.loss, end=state.end)
        case Replied(effect=effects.Promote(), result=results.StillAlive(evidence)):
            why = evidence.sentence
            retry = fence_again(state.proof.node, machine, policy, why, state.attempt + 1)
            if state.attempt == 0:
                return retry
            return block(BlockReason.PROMOTION_PENDING, why, now, "", retry, state.attempt)
        case Replied(effect=effects.Promote(), result=results.EffectFailed() as failed):
            return after_failed_promotion(state, failed, machine, now, policy)
        case _:
            return interrupted_by_writable(state.proof, machine, policy, state.attempt + 1) or state


def confirming(
    state: Confirming, machine: Machine, event: Event, now: Now, policy: Policy
) -> Confirming | Settling | Fencing | Starting | Blocked:
    """Wait until the promoted standby has committed a test write on a new timeline.

    Applications are redirected to it only after that.
    """
    if adoption.needs_no_fence(machine, policy):
        return Starting()
    interrupted = interrupted_by_writable(state.proof, machine, policy, state.attempt + 1)
    if interrupted is not None:
        return interrupted
    match event:
        case Replied(effect=effects.Confirm(), result=results.Confirmed() as confirmed):
            others = machine.unexpected_writers
            if others:
                retry = replace(state, attempt=state.attempt + 1)
                also = f"{they(others, 'also accepts', 'also accept')} writes"
                why = f"{state.candidate} was promoted, but {also}"
                return block(BlockReason.UNCONFIRMED, why, now, "", retry, state.attempt)
            return Settling(state.candidate, confirmed, until=settling_until(now, policy))
        case Replied(effect=effects.Confirm(), result=results.EffectFailed() as failed):
            retry = replace(state, attempt=state.attempt + 1)
            why, reason = failed.evidence.sentence, BlockReason.UNCONFIRMED
            return block(reason, why, now, failed.advice, retry, state.attempt)
        case _:
            return state


def settling(
    state: Settling, machine: Machine, event: Event, now: Now, policy: Policy
) -> Settling | Watching:
    """Wait until applications are redirected to the new primary, or until that wait times out."""
    pending = machine.targets_to_redirect
    # If no targets are configured, wait for the reply that reports this.
    answered = isinstance(event, Replied) and isinstance(event.effect, effects.Redirect)
    done = not pending and (bool(machine.targets) or answered)
    if done or now.monotonic >= state.until:
        return Watching()
    return replace(state, done=frozenset(machine.targets) - frozenset(pending))


def reverting(
    state: Reverting, machine: Machine, event: Event, now: Now, policy: Policy
) -> Reverting | Watching | Starting | Blocked:
    """Undo the failover, then return to normal monitoring or report why the cluster is blocked."""
    if adoption.needs_no_fence(machine, policy):
        return Starting()
    if not state.restart and state.guard_owed and was_started_under_guard(machine):
        state = replace(state, restart=True, attempt=state.attempt + 1)
    match event:
        case Replied(
            effect=effects.Unguard() | effects.Unfence(),
            result=results.Unguarded() | results.Unfenced(),
        ):
            state = replace(state, guard_owed=False)
        case Replied(effect=effects.DisarmDeadMan()):
            pass
        case Replied(effect=effects.Unfence(), result=results.EffectFailed(results.REPLAYING)):
            # A crash recovery that makes progress does not use up the attempts.
            state = replace(state, retry_at=now.monotonic, attempt=min(state.attempt, 1))
        case Replied(effect=effect, result=results.EffectFailed(evidence=evidence)):
            error = evidence.sentence if isinstance(effect, effects.Unfence) else state.start_error
            at = FAILOVER_BACKOFF.retry_at(now, state.attempt)
            state = replace(state, retry_at=at, start_error=error)
        case _ if state.retry_at is not None and now.monotonic >= state.retry_at:
            state = replace(state, retry_at=None, attempt=state.attempt + 1)
        case _:
            pass
    # If another node may have been promoted, do not start the old primary or remove its guard.
    barred = bool(machine.unexpected_writers or machine.may_be_replaced or machine.frozen_elsewhere)
    down = barred or state.stays_down or _is_lost_again(state, machine)
    if ((state.guard_owed and not down) or pending_thaws(machine)) and state.attempt < REVERTS:
        return state
    at = in_seconds(now, FAILOVER_BACKOFF.longest_s)
    if state.restart and state.guard_owed and machine.incident is not None:
        # The old primary cannot be restarted, so resume the failover in case a standby can take
        # over.
        cause, advice = _why_not_started(state, barred=barred)
        why = f"{state.primary} was not restarted because {cause}; {state.why}"
        again = resume_fence(state.primary, machine, policy, why)
        # Otherwise a switchover would be undone for the same loss again.
        again = replace(again, incident=replace(again.incident, lose_slots=True))
        return Blocked(BlockReason.NO_FENCE_PROOF, why, now.monotonic, at, advice, again)
    # Work that is pending on an unreachable host is retried as a background job.
    return Watching() if state.then is None else Blocked(state.then, state.why, now.monotonic, at)


def _is_lost_again(state: Reverting, machine: Machine) -> bool:
    """Return whether more attempts to remove the guard would only delay the next failover."""
    is_shutdown = machine.incident is not None and machine.incident.is_host_shutdown
    has_failed = (state.retry_at is not None or is_shutdown) and not state.restart
    is_current = machine.primary_report.began_at > machine.entered_at
    return has_failed and is_current and machine.diagnosis is Diagnosis.UNREACHABLE


def _why_not_started(state: Reverting, *, barred: bool) -> tuple[str, str]:
    """Return why the old primary is still down, and advice for the operator."""
    if state.has_successor:
        return "another node was promoted outside this daemon and is now down", (
            "start the promoted node. If it is permanently lost, give up the data that only that"
            f" node had and restart the old primary: failoverd unfence {state.primary}"
        )
    if barred:
        return "another server accepts writes or may be taking over", ""
    if state.lacks_wal:
        return "WAL that the server had written is missing from its disk", (
            "restore the missing files to the server's pg_wal (the WAL archive may have them, and"
            f" a start without them loses their commits), then: failoverd unfence {state.primary}"
        )
    error = f" ({state.start_error})" if state.start_error else ""
    return f"the server failed to start{error}", start_by_hand_advice(state.primary)


def paused(
    state: Paused, machine: Machine, event: Event, now: Now, policy: Policy
) -> Paused | Watching | Starting:
    """Keep monitoring without taking any action until the pause ends."""
    if machine.paused_until is None or now.wall < machine.paused_until:
        return state
    return Starting() if machine.memory.primary is None else Watching()


def blocked(
    state: Blocked, machine: Machine, event: Event, now: Now, policy: Policy
) -> Blocked | Watching | Suspect | Starting | Fencing | Confirming | Settling | Reverting | Paused:
    """Handle the blocked state: wait until the primary recovers or the obstacle is gone.

    The failover is retried when its timer expires.
    """
    due = now.monotonic >= state.retry_at and not needs_newer_look(state, machine, now)
    if due:
        state = replace(state, retry_at=in_seconds(now, FAILOVER_BACKOFF.first_s))
    if machine.memory.primary is None:
        disputed = machine.several_write or later_primary_missing(machine, policy)
        return Starting() if due and disputed is None else state
    if settling := confirmed_by_keeper(machine, now, policy):
        return settling
    match state.returns_to:
        case Fencing() as again:
            return while_fence_is_pending(state, again, machine, policy, due=due)
        case Confirming() as again:
            if adoption.needs_no_fence(machine, policy):
                return Starting()
            interrupted = interrupted_by_writable(again.proof, machine, policy, again.attempt + 1)
            if interrupted is not None:
                return interrupted
            return again if due and again.candidate in policy.nodes else state
        case None:
            return blocked_before_fence(state, machine, event, now, policy, due=due)


def blocked_before_fence(
    state: Blocked, machine: Machine, event: Event, now: Now, policy: Policy, *, due: bool
) -> Blocked | Watching | Suspect | Starting | Fencing | Reverting | Paused:
    """Handle a failover that was blocked before it changed anything.

    Diagnose the primary again, and retry the failover when its timer expires.
    """
    if diagnose(machine.view, machine.memory, policy) is Diagnosis.BLIND:
        return state
    successor = watching(Watching(), machine, event, now, policy)
    if isinstance(successor, Blocked):
        return state if successor.reason is state.reason else successor
    if not isinstance(successor, Suspect) or state.reason in _OBSERVED_REASONS:
        return successor
    if successor.diagnosis is not state.diagnosis:
        state = replace(state, diagnosis=successor.diagnosis, diagnosed_at=now.monotonic)
    if not (due or adoption.is_news_since(machine, state.since, policy)):
        return state
    is_host_lost = state.diagnosis is Diagnosis.UNCLEAR and not machine.primary_report.host.look.ok
    if is_host_lost and now.monotonic - state.diagnosed_at < _UNCLEAR_FOR_S:
        return replace(state, retry_at=in_seconds(now, FAILOVER_BACKOFF.first_s / 2))
    never_fails_over = ROW_OF[successor.diagnosis].fails_over is FailsOver.NEVER
    is_passive = never_fails_over or mode_of(machine, policy) is not Mode.AUTOMATIC
    if is_passive and not adoption.is_adoption_due(machine, policy):
        return successor
    # Reuse the checks of `suspect`, since the threshold alone is not enough: a crashed primary that
    # was restarted under our guard still answers, as a standby without an upstream.
    suspected = Suspect(successor.diagnosis, state.diagnosed_at, state.diagnosed_at)
    retried = suspect(suspected, machine, event, now, policy)
    if isinstance(retried, Suspect):
        return state
    if not isinstance(retried, Blocked):
        return retried
    if retried.reason is BlockReason.NO_CANDIDATE and fired_without_successor(machine, policy):
        replaced = bool(machine.on_later_timeline)
        name = machine.primary_report.name
        return Reverting(name, True, retried.reason, retried.why, has_successor=replaced)
    since = state.since if retried.reason is state.reason else retried.since
    return replace(retried, since=since)


_UNCLEAR_FOR_S = 10.0
"""How long a block outlasts an unclear diagnosis of a lost host.

The diagnosis is unclear while a round's SQL probe has failed and its host probe is still waiting.
"""

_OBSERVED_REASONS = frozenset({BlockReason.SPLIT_BRAIN, BlockReason.DEMOTED})
"""The reasons for the blocked state that end by themselves once probes no longer show them."""


def blocked_by_split_brain(machine: Machine, now: Now) -> Blocked:
    why, advice = split_brain_text(machine)
    return block(BlockReason.SPLIT_BRAIN, why, now, advice)


SUCCESSOR_OF: Mapping[type[State], Callable[[Any, Machine, Event, Now, Policy], State]] = {
    Starting: starting,
    Watching: watching,
    Suspect: suspect,
    Fencing: fencing,
    Electing: electing,
    Salvaging: salvaging,
    Promoting: promoting,
    Confirming: confirming,
    Settling: settling,
    Reverting: reverting,
    Paused: paused,
    Blocked: blocked,
}
"""The transition function of each state."""
