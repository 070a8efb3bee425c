"""Enter a state of the state machine, and record what that commits the daemon to.

For example, entering `Fencing` records the incident, and entering `Promoting` records that the
candidate may have been asked to promote. Both are therefore journaled before the action starts.
"""

from failoverd.core.diagnosis.restores import has_rebooted, may_disk_lack_commits, rebooted_text
from failoverd.core.facts.evidence import ProofKind, WalLoss
from failoverd.core.facts.logical_slots import SlotCopy
from failoverd.core.facts.loss_statement import as_unverified
from failoverd.core.facts.values import Now
from failoverd.core.failover.primary_change import (
    adopt_unverified,
    after_foreign_promotion,
    after_promotion,
    why_down,
)
from failoverd.core.failover.slot_fates import unsafe_copies_on, with_slot_fates
from failoverd.core.state.epochs import with_hosts_epoch
from failoverd.core.state.jobs import Job, NodeJob, after_closing
from failoverd.core.state.machine import Machine, incident_over
from failoverd.core.state.states import (
    Blocked,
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
    Watching,
)
from failoverd.fast_replace import replace


def enter_state(before: Machine, state: State, now: Now) -> Machine:
    """Move the failover state machine to the given state, and record the transition."""
    if state == before.state:
        return before
    after = before
    if isinstance(before.state, Paused) and not (isinstance(state, Paused) or before.is_held):
        after = replace(after, paused_by=None, paused_until=None, is_pause_maintenance=False)
    if isinstance(state, Reverting) and before.is_held:
        # The data directory is the operator's, and may be half restored.
        state = replace(state, restart=False, lacks_wal=False)
    if isinstance(state, Reverting) and _is_left_to_its_boot(before, state):
        # A block would disarm the dead-man switch, which the failover that follows may need.
        state = replace(state, restart=False, then=None)
    after = replace(after, state=state)
    was_preparing = getattr(before.state, "preparation", None) is Preparation.CHECKPOINT
    if isinstance(state, Fencing) and was_preparing:
        after = replace(after, incident=state.incident)  # Its checkpoint can rule out a standby.
    if isinstance(state, Reverting) and (stop := after.memory.planned_stop) is not None:
        # Another attempt during the same stop would end in the same way.
        stop = stop.plus(state.avoided_loss.objects)
        after = replace(after, memory=replace(after.memory, planned_stop=stop))
    is_retry = getattr(state, "attempt", 0) != getattr(before.state, "attempt", 0)
    if type(state) is type(before.state) and not is_retry and not isinstance(state, Starting):
        return after
    after = replace(after, visit=before.visit + 1, entered_at=now.monotonic)
    return _record_entry(after, before.state, state, now)


def _is_left_to_its_boot(machine: Machine, state: Reverting) -> bool:
    """Return whether the old primary's host is shutting down, and so would refuse to start it."""
    if machine.incident is None or not machine.incident.is_host_shutdown:
        return False
    is_staying = machine.primary_report.is_host_staying
    is_cancelled = is_staying and not has_rebooted(machine.memory, machine.view)
    return not (is_cancelled or state.stays_down or isinstance(machine.state, Reverting))


def _record_entry(machine: Machine, previous: State, state: State, now: Now) -> Machine:
    is_new_incident = isinstance(state, Fencing) and state.incident.epoch != machine.epoch
    resumes = isinstance(state, (Fencing, Electing)) and isinstance(previous, Blocked)
    if is_new_incident or (resumes and not machine.promotion_requested):
        # Standbys may have been thawed while the failover was blocked, so freeze them again.
        machine = replace(machine, frozen={}, freezes_from=machine.visit)
    match state:
        case Fencing(incident=incident, primary=primary, closes_targets=closes):
            return replace(
                machine.with_job(primary, NodeJob(Job.OWED_UNGUARD, incident.epoch)),
                incident=incident,
                epoch=incident.epoch,
                slot_changes={},
                targets=after_closing(machine.targets) if closes else machine.targets,
            )
        case Electing() if not isinstance(previous, Electing):
            # The old primary may have written since its WAL was last measured.
            measured = {
                n: count for n, count in machine.divergences.items() if n != state.proof.node
            }
            return replace(machine, keeper_frozen=None, divergences=measured)
        case Salvaging(slots=SlotCopy(node=node) as copy) if machine.incident is not None:
            # The copies are unsafe until this standby has been promoted with them.
            unsafe = (*machine.unsafe_slots.get(node, ()), *copy.slots)
            incident = machine.incident.with_slot_copy(copy)
            return replace(machine.with_unsafe_slots(node, unsafe), incident=incident)
        case Promoting(candidate=candidate, position=position) as asking:
            # Only `stop` leaves a guard. After any other fence, the node may write again once it is
            # on.
            is_guarded = asking.proof.kind is ProofKind.STOPPED
            asking = replace(asking, loss=_with_doubt_about_disk(asking, machine))
            if asking.loss.departure:  # If it becomes the primary, the other nodes have forked.
                forked = {candidate: asking.loss.departure, **machine.memory.forked}
                machine = replace(machine, memory=replace(machine.memory, forked=forked))
            if machine.incident is not None and candidate in machine.memory.promoted_nodes:
                machine = replace(machine, incident=replace(machine.incident, adopted=candidate))
            machine = replace(
                machine,
                promotion_requested=machine.promotion_requested | {candidate},
                requested_position=position,
                requested_loss=asking.loss if is_guarded else None,
                requested_wal_end=asking.end if is_guarded else None,
            )
            unsafe = unsafe_copies_on(machine, candidate)
            # The standby may end up as the primary by adoption, which records no slots.
            recorded = (*machine.unsafe_slots.get(candidate, ()), *unsafe)
            machine = machine.with_unsafe_slots(candidate, recorded)
            return replace(machine, state=replace(asking, unsafe_slots=unsafe))
        case Settling(primary=primary) if primary != machine.memory.primary:
            confirming = previous if isinstance(previous, Confirming) else None
            promoted = after_promotion(machine, confirming, state, now)
            return with_slot_fates(promoted, replace(machine, state=previous), primary)
        case Starting():
            return incident_over(after_foreign_promotion(machine))
        case Watching() if machine.memory.primary is None:
            writer = machine.only_writer
            adopted = machine if writer is None else adopt_unverified(machine, writer)
            return with_hosts_epoch(adopted)
        case Watching() | Paused() if isinstance(previous, Starting):
            return with_hosts_epoch(incident_over(_explain_stopped_candidates(machine)))
        case Blocked(returns_to=Fencing()) if machine.unproved_since is None:
            return replace(machine, unproved_since=now.monotonic)
        case Watching() | Blocked(returns_to=None):
            return incident_over(_explain_stopped_candidates(machine))
        case _:
            return machine


def _with_doubt_about_disk(state: Promoting, machine: Machine) -> WalLoss:
    """Mark a loss that was read from the old primary's disk, if that disk may be from an image."""
    memory, view = machine.memory, machine.view
    proof = state.proof
    is_same_boot = bool(proof.boot_id) and proof.boot_id == memory.primary_boot_id
    if is_same_boot and state.end in (None, proof.wal_end):
        return state.loss  # The fence itself read the disk, so a missed probe raises no doubt.
    is_from_disk = state.end is not None or (state.loss.proven and not state.loss.synchronous_only)
    if is_from_disk and may_disk_lack_commits(memory, view):
        return as_unverified(state.loss, rebooted_text(state.proof.node))
    return state.loss


def _explain_stopped_candidates(machine: Machine) -> Machine:
    """Record why a standby is down if it was stopped after a failed promotion."""
    for node in () if machine.incident is None else machine.incident.given_up:
        if node in machine.saved and node not in machine.jobs:
            job = NodeJob(Job.OWED_THAW, machine.epoch, detail=why_down(machine, node))
            machine = machine.with_job(node, job)
    return machine
