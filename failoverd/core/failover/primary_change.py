"""Record that another node is the primary, and give each of the other nodes its job.

The new primary was promoted by this daemon, promoted by someone else, or adopted.
"""

from failoverd.core.diagnosis.consumer_slots import (
    FOR_REJOIN,
    consumer_slots,
    slots_to_inherit,
    with_gaps_of_consumers,
)
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.diagnosis.memory import Memory, without_process_fields
from failoverd.core.diagnosis.outage import inherited_outage
from failoverd.core.diagnosis.restored_primary import forks_after_adopting
from failoverd.core.diagnosis.standby_history import forks_after_promotion
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.evidence import ProofKind, WalLoss
from failoverd.core.facts.logical_slots import Wait
from failoverd.core.facts.maintenance import shutdown_maintenance
from failoverd.core.facts.reserved_names import slot_name
from failoverd.core.facts.unreplicated import UnreplicatedKind
from failoverd.core.facts.values import Instant, Lsn, NodeName, Now, Timeline, TimelineHistory
from failoverd.core.failover.kept_wal import kept_across, successor_wal
from failoverd.core.state.jobs import RECORDED, Job, NodeJob, job_after_proof, restart_job
from failoverd.core.state.machine import Machine
from failoverd.core.state.probe_results import seen_since
from failoverd.core.state.states import Confirming, Settling
from failoverd.fast_replace import replace


def after_promotion(
    machine: Machine, confirming: Confirming | None, state: Settling, now: Now
) -> Machine:
    """Record a confirmed promotion, and schedule the follow-up work.

    The promoted standby is now the primary, the old primary stays fenced, and the other standbys
    are pointed at the new one.
    """
    old, primary = machine.memory.primary, state.primary
    trigger = "" if machine.incident is None else machine.incident.trigger
    is_adopted = machine.incident is not None and machine.incident.adopted == primary
    is_shutdown = machine.incident is not None and machine.incident.is_host_shutdown
    maintenance = machine.memory.maintenance
    jobs = {n: j for n, j in machine.jobs.items() if n != primary}
    history, nodes = state.confirmed.history or _implied_history(machine, state), machine.view.nodes
    forked = forks_after_promotion(machine.memory, primary, history, machine.frozen, nodes)
    for standby in machine.saved:
        if standby != primary and not machine.kept_out(standby):
            job = Job.DIVERGED if standby in forked else Job.REPOINTING
            jobs[standby] = NodeJob(job, machine.epoch, detail=why_down(machine, standby))
    if old is not None:
        proof = None if confirming is None else confirming.proof
        old_job = job_after_proof(proof)
        jobs[old] = NodeJob(old_job, machine.epoch)
        if confirming is not None and _kept_guarantee(machine, confirming.loss):
            jobs[old] = replace(jobs[old], timeline=machine.memory.timeline)
        if is_shutdown and old_job is Job.QUARANTINED:
            jobs[old] = replace(jobs[old], told=True, was_shut_down=True)
            maintenance = {**maintenance, old: shutdown_maintenance(now)}
        elif trigger == "switchover" and old_job is Job.QUARANTINED:
            # If only the old primary can acknowledge commits, a comparison prolongs the outage.
            is_alone = machine.keeper_seen is None and len(machine.saved.keys() - {old}) < 2
            is_awaited = state.confirmed.sync_blocked and is_alone
            jobs[old] = NodeJob(Job.REJOINING, machine.epoch, compares_data=not is_awaited)
        if proof is not None and proof.kind is ProofKind.VOUCHED:
            jobs[old] = NodeJob(Job.OWED_GUARD, machine.epoch, told=True)
    jobs[primary] = NodeJob(Job.EQUIPPING, machine.epoch)
    is_blocked = state.confirmed.prolongs_outage
    memory = replace(
        without_process_fields(with_gaps_of_consumers(machine.memory, machine.view.nodes)),
        primary=primary,
        primary_since=now.monotonic,
        outage=inherited_outage(machine.memory, now.monotonic) if is_blocked else None,
        timeline=state.confirmed.timeline,
        maintenance=maintenance,
        forked=forked,
        history=history,
        may_have_diverged_peer=machine.memory.may_have_diverged_peer
        or (_is_synchronous(machine) and not _has_all_old_wal(confirming, state)),
        restore=None,
        promise=None,
        flushed={},
        primary_boot_id="",
        slots=(),
        slots_wait_for={},
        awaited_slots=_inherited_waits(machine.memory),
        slots_owed=(*slots_to_inherit(machine.memory), *_slot_for_old_primary(machine)),
        keep_from=machine.memory.keep_from
        and kept_across(machine, state.confirmed.switch_point or machine.requested_position),
        inventory=machine.memory.inventory.without(UnreplicatedKind.LOGICAL_SLOT).without(
            UnreplicatedKind.UNLOGGED_FILE
        ),
        seen_healthy=True,
    )
    is_planned = trigger == "switchover" or is_adopted
    recent = tuple(at for at in machine.failovers if at > now.wall - 86400)
    return replace(
        machine,
        view=seen_since(machine.view, now.monotonic),
        memory=memory,
        jobs=jobs,
        # Try every target immediately, regardless of earlier failures.
        targets={n: replace(restart_job(job), is_owed=True) for n, job in machine.targets.items()},
        synchronous=None,
        # Neither a switchover nor a promotion by hand starts the cooldown.
        last_confirmed=machine.last_confirmed if is_planned else now.wall,
        failovers=(*recent, now.wall) if trigger == "automatic" and not is_adopted else recent,
        stall_failover_at=now.wall if _is_for_stall(machine) else machine.stall_failover_at,
    )


def _inherited_waits(memory: Memory) -> dict[str, Wait]:
    return {**memory.awaited_slots, **dict.fromkeys(memory.operators_awaited_slots, Wait.OWED)}


def _is_synchronous(machine: Machine) -> bool:
    return machine.manages_sync_standbys or machine.memory.promise is not None


def _has_all_old_wal(confirming: Confirming | None, state: Settling) -> bool:
    old, fork = None if confirming is None else confirming.end, state.confirmed.switch_point
    return old is not None and fork is not None and old.end <= fork


def _is_for_stall(machine: Machine) -> bool:
    incident = machine.incident
    return bool(incident and incident.is_automatic and incident.diagnosis is Diagnosis.STALLED)


def _implied_history(machine: Machine, state: Settling) -> TimelineHistory | None:
    """Work out the history of a plain promotion whose history file could not be read.

    If that host is lost, only the history lets a standby use the keeper's WAL of the new timeline.
    """
    memory, confirmed, frozen = machine.memory, state.confirmed, machine.frozen.get(state.primary)
    if (kept := successor_wal(machine)) and kept.timeline == confirmed.timeline:
        return kept.history
    fork, position = confirmed.replayed_lsn, machine.requested_position
    parents = () if memory.timeline == 1 else memory.history
    if frozen is None or parents is None or fork is None or position is None:
        return None
    if fork > position and fork not in _ends_of_salvage(machine):
        return None  # It may have replayed WAL of its own after a crash.
    timeline = frozen.timeline or memory.standby_timelines.get(state.primary, Timeline(1))
    is_plain = timeline == memory.timeline == confirmed.timeline - 1
    return (
        (*parents, (memory.timeline, fork))
        if is_plain and state.primary not in memory.forked
        else None
    )


def _ends_of_salvage(machine: Machine) -> set[Lsn]:
    """Return where the WAL of each source ends that a salvage can have copied."""
    ends = (wal.end for wal in (machine.requested_wal_end, machine.keeper_frozen) if wal)
    return {*ends, *(standby.position for standby in machine.frozen.values())}


def _kept_guarantee(machine: Machine, loss: WalLoss) -> bool:
    """Return whether the old primary's commits waited, and its successor verifiably has them."""
    guarantee, incident = machine.memory.promise, machine.incident
    if guarantee is None or guarantee.kept is None or incident is None:
        return False
    is_weakened = guarantee.void or guarantee.impostor or guarantee.bypasses
    is_waived = machine.relaxed or incident.overrule_synchronous
    return loss.proven and not (loss.unverified or is_weakened or is_waived)


def _slot_for_old_primary(machine: Machine) -> tuple[Slot, ...]:
    """Return a slot that retains the WAL since the promotion, even if the old primary is lost.

    A rewind needs that WAL, and so does the keeper to resume after an interruption.
    """
    old = machine.memory.primary
    if old is None:
        return ()
    return (Slot(slot_name(old), active=True, wal_status=FOR_REJOIN, retained_bytes=None),)


def why_down(machine: Machine, node: NodeName) -> str:
    if machine.incident is None or node not in machine.incident.given_up:
        return ""
    return f"{node} was stopped because its promotion failed. Check its server log for the cause."


def after_foreign_promotion(machine: Machine) -> Machine:
    """Record that someone else promoted a node, so the known primary is no longer valid.

    The old primary, and any standby that we had asked to promote, are marked as replaced or fenced.
    """
    fenced = {
        n for n, j in machine.jobs.items() if j.job is Job.OWED_UNGUARD
    } | machine.promotion_requested
    old = {machine.memory.primary} - {None, *fenced}
    jobs = {
        **machine.jobs,
        **{n: NodeJob(Job.QUARANTINED, machine.epoch) for n in fenced},
        **{n: _superseded_job(machine, n) for n in old if n is not None},
    }
    memory, writer = replace(machine.memory, primary=None), machine.only_writer
    server = machine.view.server(writer)
    if server is not None:
        # Remember the timeline now, in case the new primary becomes unreachable before it is
        # adopted.
        memory = replace(memory, timeline=server.timeline)
    return replace(machine, memory=memory, jobs=jobs)


def adopt_unverified(machine: Machine, name: NodeName) -> Machine:
    """Make the only writable node the primary, without knowing what its promotion has lost."""
    machine = adopt_primary(machine, name, Instant(0.0))
    memory = machine.memory
    if memory.timeline <= 1:
        return machine
    others = (r.name for r in machine.view.others(name) if not streams_on(r.server, memory))
    unaccounted = memory.unaccounted_nodes.union(others)
    return replace(machine, memory=replace(memory, unaccounted_nodes=unaccounted))


def adopt_primary(machine: Machine, name: NodeName, since: Instant) -> Machine:
    """Make this node the primary on its current timeline, overriding what was known before."""
    server, previous = machine.view.server(name), machine.memory
    if server is None:
        return machine
    if previous.is_of_another_cluster(server):
        # Only an operator can adopt another cluster. Pending jobs belong to the old one: drop them.
        previous = Memory(
            system_identifier=server.system_identifier,
            highest_epoch=previous.highest_epoch,
            claims_epoch_zero=previous.claims_epoch_zero,
            other_managers=previous.other_managers,
        )
        if machine.is_upgrading:
            previous = replace(previous, not_upgraded=frozenset(machine.view.nodes) - {name})
        machine = replace(machine, memory=previous, jobs={})
    memory = replace(previous, system_identifier=server.system_identifier, version=server.version)
    return with_primary(replace(machine, memory=memory), name, server.timeline, since)


def with_primary(machine: Machine, name: NodeName, timeline: Timeline, since: Instant) -> Machine:
    """Make this node the primary on that timeline, and mark any other primary as replaced."""
    previous = machine.memory
    if name != previous.primary:
        previous = with_gaps_of_consumers(previous, machine.view.nodes)
    memory = replace(
        without_process_fields(previous),
        primary=name,
        primary_since=since,
        outage=inherited_outage(previous, since) if since and name != previous.primary else None,
        timeline=timeline,
        history=None,
        restore=None,
        promoted_nodes=frozenset(),
        seen_healthy=False,
        forked=forks_after_adopting(previous, name, machine.view.nodes),
        promise=None,
        flushed={},
        primary_boot_id="",
        slots_wait_for={},
        awaited_slots=_inherited_waits(previous),
    )
    others = {*machine.writers, machine.memory.primary} - {name, None}
    superseded = {n: _superseded_job(machine, n) for n in others if n is not None}
    jobs = {n: j for n, j in {**machine.jobs, **superseded}.items() if n != name}
    slots = previous.slots_owed if name == previous.primary else slots_to_inherit(previous)
    owed = consumer_slots(slots, previous, {name, *jobs, *machine.view.nodes})
    server = machine.view.server(name)
    is_successor = name != previous.primary and any(job.job in RECORDED for job in jobs.values())
    if is_successor and _is_synchronous(machine):
        memory = replace(memory, may_have_diverged_peer=True)
    if owed or (is_successor and server is not None and server.archives):
        memory, jobs[name] = replace(memory, slots_owed=owed), NodeJob(Job.EQUIPPING, machine.epoch)
    machine = replace(machine, synchronous=None)
    return replace(machine, view=seen_since(machine.view, since), memory=memory, jobs=jobs)


def _superseded_job(machine: Machine, node: NodeName) -> NodeJob:
    """Return a background job that marks a former primary as replaced.

    The job records the node's timeline at this moment. If the node already has a background job,
    that one is returned instead, unless it would prepare the node as the primary.
    """
    if (job := machine.jobs.get(node)) and job.job is not Job.EQUIPPING:
        return job
    server = machine.view.server(node)
    timeline = machine.memory.timeline if server is None or server.in_recovery else server.timeline
    return NodeJob(Job.SUPERSEDED, machine.epoch, timeline=timeline)
