"""Decide when a failover may rely on the fence of the old primary, and when to fence again.

A fence proof is the evidence that a node no longer accepts writes. It is valid for one node, one
failover (identified by its epoch) and 30 s. It becomes invalid as soon as the old primary is seen
accepting writes. If another daemon has completed a failover, the incident is over.
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import FINE, GONE, SEEN_DEAD, Diagnosis, describe, diagnose
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.restores import highest_flushed
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.evidence import PROOF_LIFETIME_S, FenceProof, ProofKind, WalEnd, WalLoss
from failoverd.core.facts.loss_statement import NOT_KNOWN
from failoverd.core.facts.values import Instant, Lsn, NodeName, Now
from failoverd.core.failover.adoption import needs_no_fence, promoted_node, why_not_to_adopt
from failoverd.core.failover.crash_restart_safety import down_cause, why_not_restart
from failoverd.core.failover.election import Election
from failoverd.core.failover.eligibility import eligible_position, stays_read_only
from failoverd.core.failover.incident_elections import (
    final_election,
    is_disk_readable,
    trial_election,
)
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.failover.preconditions import block
from failoverd.core.failover.stalled_primary import is_still_stalled, with_stall_terms
from failoverd.core.policy import Policy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Electing,
    Fencing,
    Incident,
    Promoting,
    Reverting,
    Starting,
)
from failoverd.text import they


def is_valid(proof: FenceProof, state: Fencing, machine: Machine, now: Now) -> bool:
    """Return whether the evidence that a node is fenced can be used in the current failover.

    The evidence must be for the old primary, come from this failover, and be at most 30 s old.
    """
    ours = proof.node == state.primary and proof.epoch == machine.epoch
    return ours and not is_expired(proof, now) and not is_refuted(proof, machine)


def is_refuted(proof: FenceProof, machine: Machine) -> bool:
    """Return whether the dead-man switch was seen to be gone while the fence waited for it."""
    is_lost = machine.dead_man is not None and machine.dead_man.phase is Phase.LOST
    return is_lost and proof.kind is ProofKind.DEAD_MAN_EXPIRED


def is_expired(proof: FenceProof, now: Now) -> bool:
    return now.monotonic - proof.proved_at > PROOF_LIFETIME_S


def after_proof(
    state: Fencing, proof: FenceProof, machine: Machine, policy: Policy
) -> Electing | Promoting:
    """Return the state that a failover enters once the old primary has been fenced.

    Normally the next step is to choose a standby. If a standby was already asked to promote, the
    failover continues with that standby.
    """
    proof = with_wal_end(proof, proof.wal_end, machine.memory)
    requested = sorted(machine.promotion_requested)
    if not requested:
        others = (*machine.standbys(policy), *_forked_candidate(proof, machine, policy))
        standbys = tuple(sorted({*state.standbys, *others}))
        frozen = {n: machine.frozen[n] for n in standbys if n in machine.frozen}
        # A failing keeper would only delay a failover that can read the old primary's WAL.
        is_failing = machine.keeper_seen is not None and observed_keeper(machine) is None
        awaits_keeper = policy.keeper and not (is_failing and proof.wal_end is not None)
        return Electing(proof, standbys, frozen, awaits_keeper=awaits_keeper)
    election = final_election(machine.incident, machine, policy, proof, machine.frozen or None)
    loss, end = _loss_known_at_request(machine, requested[0], election, proof)
    position = machine.requested_position or Lsn(0)
    return Promoting(proof, requested[0], position, loss, state.attempt, asked_before=True, end=end)


def _forked_candidate(proof: FenceProof, machine: Machine, policy: Policy) -> list[NodeName]:
    """Return the forked standby that would be the last resort. No other one is ever detached."""
    forked = machine.memory.forked
    node = trial_election(machine.incident, machine, policy, proof).candidate if forked else None
    return [node] if node is not None and node in forked else []


WAL_END_TOLERANCE_BYTES = 1 << 20
"""How far the WAL on a dead primary's disk may end before its last observed position.

This allows for a partly written last record, and for WAL that had not been flushed when the host
died. A larger gap means that WAL files are missing.
"""


LONGEST_CHECKPOINT_BYTES = 256
"""An upper bound for a checkpoint record, including a page header within it."""


def with_wal_end(proof: FenceProof, end: WalEnd | None, memory: Memory) -> FenceProof:
    """Add the end position of the old primary's WAL to the evidence that it is fenced.

    The position is discarded if the node is known to have written past it. That happens if its
    disk was restored from an image, or if WAL files were deleted to free space, because PostgreSQL
    and its tools treat the first missing file as the end of the WAL.
    """
    if memory.is_primary_abandoned:
        unknown = ControlState.UNKNOWN
        return replace(proof, control_state=unknown, shutdown_checkpoint=None, wal_end=None)
    flushed, checkpoint = highest_flushed(memory) or Lsn(0), proof.shutdown_checkpoint
    is_shut_down = proof.control_state is ControlState.SHUT_DOWN
    if is_shut_down and checkpoint and flushed - checkpoint > LONGEST_CHECKPOINT_BYTES:
        proof = replace(proof, control_state=ControlState.UNKNOWN, shutdown_checkpoint=None)
        return replace(proof, wal_end=None, lacks_wal=True)
    if end is None or end.timeline != memory.timeline or memory.primary_lsn is None:
        return replace(proof, wal_end=end)
    lacks = end.end < flushed or memory.primary_lsn - end.end > WAL_END_TOLERANCE_BYTES
    return replace(proof, wal_end=None if lacks else end, lacks_wal=lacks)


def _loss_known_at_request(
    machine: Machine, node: NodeName, election: Election, proof: FenceProof
) -> tuple[WalLoss, WalEnd | None]:
    """Return the data loss of an already requested promotion, and the old primary's end of WAL.

    The values recorded with the request are reused, unless the old primary has written since.
    """
    if machine.requested_loss is not None and proof.wal_end in (None, machine.requested_wal_end):
        return machine.requested_loss, machine.requested_wal_end
    if election.candidate == node and election.loss is not None:
        return election.loss, proof.wal_end
    unknown = WalLoss(0, False, f"{NOT_KNOWN}: failoverd was restarted during the failover")
    return unknown, proof.wal_end


def interruption(
    proof: FenceProof, machine: Machine, now: Now, policy: Policy, *, lasting: bool = False
) -> Fencing | Starting | Reverting | None:
    """Return the state to switch to if the failover must be interrupted, or else None.

    It is interrupted if a node unexpectedly accepts writes, or if the evidence that the old primary
    is fenced has expired. With `lasting=True`, expired evidence is ignored. That is meant for a
    long but harmless step, such as copying WAL.
    """
    if needs_no_fence(machine, policy):
        return Starting()
    rivals = sorted({*machine.unexpected_writers, *machine.unfenced_successors})
    if rivals and rivals != [promoted_node(machine)]:
        verb = they(rivals, "accepts", "accept") if machine.writers else f"{rivals[0]} may accept"
        why = f"{verb} writes, and there must not be two primaries"
        return go_back(proof, BlockReason.NO_CANDIDATE, why, machine)
    if is_expired(proof, now) and not lasting:
        return fence_after_expiry(proof, machine, policy)
    return interrupted_by_writable(proof, machine, policy)


def predates_freeze(state: Electing, machine: Machine) -> bool:
    """Return whether the fence must be proved again, now that the standbys are detached.

    Neither a fence command nor the dead-man switch leaves a guard. Unless some standby has been
    frozen all along, the old primary's peers could have permitted a start since (rule 19). A
    power-off needs no repetition, because it is checked again right before the promotion.
    """
    proof, record = state.proof, machine.primary_record
    is_by_command = proof.kind is ProofKind.VOUCHED and bool(proof.evidence.rungs)
    times = [frozen.at for frozen in state.frozen.values() if frozen.at is not None]
    can_start = record is not None and record.node == proof.node
    is_unguarded = is_by_command or proof.kind is ProofKind.DEAD_MAN_EXPIRED
    return is_unguarded and can_start and bool(times) and proof.proved_at < min(times)


def fence_after_expiry(proof: FenceProof, machine: Machine, policy: Policy) -> Fencing:
    why = f"more than 30 s have passed since failoverd verified that {proof.node} is stopped"
    return fence_again(proof.node, machine, policy, why)


MAX_FREEZE_ATTEMPTS = 2
"""How many times to try to detach a standby from the old primary if it has the most WAL.

After that, the failover continues with the standbys that could be detached.
"""


def standbys_to_await(state: Electing, machine: Machine, policy: Policy) -> frozenset[NodeName]:
    """Return the standbys that are still being detached, and could change the election.

    One in another site cannot if a local standby would win with all of the stopped primary's WAL,
    and both have the same. Its detachment goes on, and is followed by its repointing.
    """
    pending = frozenset(state.standbys).difference(state.frozen, state.failed, machine.writers)
    proof, site = state.proof, policy.site_of(state.proof.node)
    if proof.kind is not ProofKind.STOPPED or proof.wal_end is None or not pending:
        return pending
    for report in map(machine.view.report, pending):
        is_remote = policy.site_of(report.name) != site and report.name in machine.saved
        is_idle = report.server is not None and report.server.receiver is None
        position = eligible_position(report, machine.memory, None)
        if not (is_remote and is_idle and position == proof.wal_end.end):
            return pending
    election = final_election(machine.incident, machine, policy, proof, state.frozen)
    winner = election.candidate
    is_complete = election.position == proof.wal_end.end
    if winner is None or not is_complete or policy.site_of(winner) != site:
        return pending
    is_read_only = stays_read_only(winner, machine.view, machine.memory)
    return pending if is_read_only or _is_delayed(machine, winner) else frozenset()


def _is_delayed(machine: Machine, node: NodeName) -> bool:
    server = machine.view.report(node).last_server
    return server is not None and server.apply_delay_ms > 0


def more_advanced_standbys(
    state: Electing, election: Election, machine: Machine, policy: Policy
) -> frozenset[NodeName]:
    """Return the standbys worth waiting for: they have more WAL than the chosen standby.

    These standbys respond, but could not be detached from the old primary yet. The result is empty
    if the missing WAL can be copied from the old primary's disk instead.
    """
    elected_at, readable = (
        election.position,
        is_disk_readable(state.proof, machine) and policy.salvage,
    )
    if elected_at is None or readable or state.attempt + 1 >= MAX_FREEZE_ATTEMPTS:
        return frozenset()
    positions = {
        node: eligible_position(machine.view.report(node), machine.memory, None)
        for node in state.failed
    }
    return frozenset(
        n
        for n, position in positions.items()
        if isinstance(position, Lsn) and position > elected_at
    )


def interrupted_by_writable(
    proof: FenceProof, machine: Machine, policy: Policy, attempt: int = 0
) -> Fencing | None:
    old = machine.view.server(proof.node)
    if proof.node in machine.writers and old is not None and old.seen_at > proof.proved_at:
        why = f"{proof.node} is accepting writes again"
        return fence_again(proof.node, machine, policy, why, attempt)
    return None


def fence_again(
    primary: NodeName, machine: Machine, policy: Policy, why: str, attempt: int = 0
) -> Fencing:
    """Return the state that fences the old primary again and rereads the end of its WAL."""
    assert machine.incident is not None
    mode, standbys = StopMode.IMMEDIATE, machine.standbys(policy)
    positions = (frozen.position for frozen in machine.frozen.values())
    wal_from = machine.requested_position or max(positions, default=None)
    incident = replace(machine.incident, not_salvaged=())
    return Fencing(incident, primary, mode, standbys, why, attempt, wal_from=wal_from)


def with_next_epoch(state: Electing, machine: Machine, policy: Policy) -> Fencing | None:
    """Start an operator's failover again, because a standby's host has refused its epoch.

    An automatic failover must not do that, since another daemon may have taken over.
    """
    incident, proof, epoch = machine.incident, state.proof, machine.next_epoch
    is_vouched = proof.kind is ProofKind.VOUCHED
    if incident is None or (incident.is_automatic and not is_vouched):
        return None
    again = fence_again(proof.node, machine, policy, "another failoverd has used the same epoch")
    confirmed = replace(proof, epoch=epoch) if is_vouched else None
    return replace(again, incident=replace(incident, epoch=epoch), confirmed=confirmed)


def resume_fence(primary: NodeName, machine: Machine, policy: Policy, why: str) -> Fencing:
    """Return the state that fences the old primary again when an interrupted failover resumes.

    If the server is already dead and no promotion was requested, the fence only verifies that it is
    dead.
    """
    fencing = fence_again(primary, machine, policy, why)
    dead = diagnose(machine.view, machine.memory, policy) in SEEN_DEAD
    mode = StopMode.DEAD_ONLY if dead and not machine.promotion_requested else fencing.mode
    return replace(fencing, mode=mode)


def may_fence_again(incident: Incident, machine: Machine, policy: Policy) -> bool:
    """Return whether an interrupted or blocked failover may try again to fence the primary.

    The primary must still appear to have failed. If it may be alive, it is fenced only when a
    standby could take over, or when failoverd has already written a standby.signal there.
    """
    diagnosis = diagnose(machine.view, machine.memory, policy)
    guarded = machine.primary_report.held_by_our_guard
    if node := promoted_node(machine):
        return (guarded or diagnosis in GONE) and not why_not_to_adopt(machine, node, policy)
    if machine.unexpected_writers or machine.unfenced_successors:
        return False
    if diagnosis in SEEN_DEAD or (diagnosis is Diagnosis.UNCLEAR and guarded):
        return True
    has_failed = diagnosis in {incident.diagnosis, Diagnosis.STALLED, *GONE}
    if not (has_failed or _is_stray_success(diagnosis, incident, machine, policy)):
        return False
    election = trial_election(incident, machine, policy)
    return guarded or election.candidate is not None


def _is_stray_success(
    diagnosis: Diagnosis, incident: Incident, machine: Machine, policy: Policy
) -> bool:
    """Return whether a stalled primary is alive for a moment, as behind a flapping link."""
    is_alive = diagnosis in (Diagnosis.HEALTHY, Diagnosis.PARTITIONED)
    return is_alive and is_still_stalled(incident, machine, policy)


def resolved_by_hand(incident: Incident, machine: Machine) -> bool:
    """Return whether someone manually promoted the fenced old primary during a failover.

    That is assumed if it is the only writable node and is now on a later timeline.
    """
    server = machine.primary_report.server
    sole = machine.only_writer == machine.memory.primary
    return sole and server is not None and 0 < incident.timeline < server.timeline


def ended_by_others(
    incident: Incident, primary: NodeName, machine: Machine, diagnosis: Diagnosis, policy: Policy
) -> Starting | Reverting | None:
    """Return the state that ends a failover that is no longer needed, or None if it must go on.

    For example, the old primary may have recovered, or someone may have promoted a node manually.
    """
    if diagnosis is Diagnosis.DEMOTED and machine.only_writer in machine.promotion_requested:
        return Starting()  # The old primary follows the node whose promotion we requested.
    is_overruled = diagnosis is incident.diagnosis is Diagnosis.PARTITIONED
    is_overruled = is_overruled or _is_stray_success(diagnosis, incident, machine, policy)
    unnecessary = diagnosis in CANCELS_FAILOVER and not (
        machine.promotion_requested or is_overruled
    )
    if unnecessary or resolved_by_hand(incident, machine):
        return end_incident(primary, diagnosis)
    return None


def promoted_despite_failed_fence(fencing: Fencing, machine: Machine, since: Instant) -> bool:
    """Return whether our chosen standby was promoted, but another daemon has taken over since.

    The old primary's host has then seen a higher epoch, and refuses our fencing
    action. Our failover cannot continue, so the promotion is handled as if someone else had made
    it.

    We do not retry with a higher number. This daemon may have been suspended, and must not block
    the daemon that acted in the meantime.
    """
    writer = machine.only_writer
    if not fencing.refused_by_epoch or writer is None or writer not in machine.promotion_requested:
        return False
    report = machine.view.report(writer)
    later = report.server is not None and report.server.timeline > machine.memory.timeline
    return later and report.began_at >= since and not machine.several_write


CANCELS_FAILOVER = FINE | {Diagnosis.PARTITIONED, Diagnosis.DEMOTED, Diagnosis.SPLIT_BRAIN}
"""Diagnoses that cancel a failover, provided that no standby was asked to promote yet.

Each one means that the primary is alive, or that someone else has changed the cluster.
"""


def resume_incident(
    incident: Incident, primary: NodeName, machine: Machine, now: Now, policy: Policy
) -> Starting | Fencing | Reverting | Blocked:
    """Resume a failover after a daemon restart: fence again, or undo it if it is not needed."""
    if needs_no_fence(machine, policy):
        return Starting()
    diagnosis = diagnose(machine.view, machine.memory, policy)
    ended = ended_by_others(incident, primary, machine, diagnosis, policy)
    if ended is not None:
        return ended
    why = "failoverd was restarted during a failover"
    fencing = resume_fence(primary, machine, policy, why)
    if machine.promotion_requested or may_fence_again(incident, machine, policy):
        return fencing
    why = f"failoverd was restarted during a failover, and {describe(primary, diagnosis)}"
    return block(BlockReason.NO_FENCE_PROOF, why, now, again=fencing)


def end_incident(primary: NodeName, diagnosis: Diagnosis) -> Reverting:
    """Return the state that undoes a failover because the primary no longer needs replacing.

    The primary is alive or was changed from outside, so it is not restarted.
    """
    then = BlockReason.SPLIT_BRAIN if diagnosis is Diagnosis.SPLIT_BRAIN else None
    return Reverting(primary, False, then, describe(primary, diagnosis))


def give_up_fence(fencing: Fencing, machine: Machine, by: str) -> Reverting:
    """Return the state that undoes a failover when an operator pauses it during fencing."""
    reachable = machine.view.report(fencing.primary).host.look.ok
    why = f"{by} requested a pause"
    return Reverting(fencing.primary, False, None, why, guard_owed=reachable)


def go_back(proof: FenceProof, then: BlockReason, why: str, machine: Machine) -> Reverting:
    """Return the state that undoes a failover and puts the fenced old primary back in service.

    The old primary is not restarted if another node was promoted outside this failover. One that
    was stopped deliberately only loses its guard (rule 20h).
    """
    replaced, lacks = bool(machine.on_later_timeline), proof.lacks_wal
    if not (replaced or lacks) and was_stopped_deliberately(proof.node, machine):
        return Reverting(proof.node, False, then, why)
    return Reverting(proof.node, True, then, why, has_successor=replaced, lacks_wal=lacks)


def was_stopped_deliberately(node: NodeName, machine: Machine) -> bool:
    """Return whether someone else's shutdown of the primary set off this automatic failover."""
    incident, facts = machine.incident, machine.view.report(node).host.facts
    if incident is None or facts is None or incident.trigger is not Trigger.AUTOMATIC:
        return False
    return incident.diagnosis is Diagnosis.STOPPED and down_cause(machine, node, facts) is None


def was_started_under_guard(machine: Machine) -> bool:
    """Return whether the old primary restarted as a standby because of our standby.signal."""
    report = machine.primary_report
    fresh = report.began_at >= machine.entered_at
    return fresh and report.is_standby and report.held_by_our_guard


def while_fence_is_pending(
    state: Blocked, fencing: Fencing, machine: Machine, policy: Policy, *, due: bool
) -> Blocked | Fencing | Starting | Reverting:
    """Return the next state of a failover that is blocked because the primary was not fenced.

    The fence is retried when its backoff has passed, or a node that it lacked is back. The failover
    ends instead if a newer probe shows that it is no longer needed.
    """
    if needs_no_fence(machine, policy):
        return Starting()
    if machine.primary_report.began_at < state.since:
        return state
    diagnosis = diagnose(machine.view, machine.memory, policy)
    if promoted_despite_failed_fence(fencing, machine, state.since):
        return Starting()
    ended = ended_by_others(fencing.incident, fencing.primary, machine, diagnosis, policy)
    if ended is not None:
        return ended
    due = due or _has_needed_standby_returned(machine, state.since)
    if machine.promotion_requested:
        if fencing.retires is not None and machine.view.report(fencing.retires).writable:
            fencing = replace(fencing, retires=None)  # Its promotion has completed after all.
        # Skip the backoff if the old primary is writable while a promotion is pending.
        due = due or machine.memory.primary in machine.writers
        return fencing if due and not machine.unexpected_writers else state
    if machine.may_be_replaced and not machine.writers:
        return end_incident(fencing.primary, diagnosis)
    if machine.paused_by is not None:
        return give_up_fence(fencing, machine, machine.paused_by)
    if diagnosis is Diagnosis.UNCLEAR and not why_not_restart(machine, fencing.primary, policy):
        # A host that has rebooted is not fenced unless it has a start gate, so restart its server.
        return Reverting(fencing.primary, False, None, f"the host of {fencing.primary} is back")
    # Skip the backoff once the host responds again, because it can now be fenced directly.
    due = due or (state.diagnosis is Diagnosis.UNREACHABLE and diagnosis in SEEN_DEAD)
    if _is_stray_success(diagnosis, fencing.incident, machine, policy):
        due = due or machine.primary_report.host_answers
    # A witness that has come back must be detached too, or the dead-man switch proves nothing.
    standbys = tuple(sorted({*fencing.standbys, *machine.standbys(policy)}))
    incident = _with_last_resort(fencing.incident, state, machine, policy)
    fencing = replace(fencing, standbys=standbys, incident=incident)
    if diagnosis is Diagnosis.STALLED:
        incident = with_stall_terms(incident, machine, policy)
        fencing = replace(fencing, incident=incident, mode=StopMode.IMMEDIATE)
    if diagnosis in SEEN_DEAD and (
        incident.diagnosis in SEEN_DEAD or not trial_election(incident, machine, policy).candidate
    ):
        # The mode may date from while the host was away. Its boot may be starting the server now,
        # which must not be stopped if no standby could take over (rule 4b).
        fencing = replace(fencing, mode=StopMode.DEAD_ONLY)
    return fencing if due and may_fence_again(fencing.incident, machine, policy) else state


def _has_needed_standby_returned(machine: Machine, since: Instant) -> bool:
    """Return whether the candidate or a witness, which no retry can do without, has reconnected."""
    arming = machine.dead_man
    witnesses = arming.standbys if arming is not None and arming.can_prove else ()
    reports = map(machine.view.report, machine.promotion_requested or witnesses)
    # A server without a free connection is queried by its host, in a new session each time.
    return any(r.held.ok and r.server and r.server.session_since > since for r in reports)


def _with_last_resort(
    incident: Incident, state: Blocked, machine: Machine, policy: Policy
) -> Incident:
    """Try a standby again whose promotion failed, if it runs again and no other can take over."""
    reports = map(machine.view.report, incident.given_up)
    running = [r.name for r in reports if r.is_standby and r.began_at > state.since]
    if running and trial_election(incident, machine, policy).candidate is None:
        return incident.with_candidate(running[0])
    return incident
