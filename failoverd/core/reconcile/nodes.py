"""Run per-node jobs outside of a failover, and retry them until they are done.

If a failover was canceled while a host was unreachable, the standby.signal that we wrote there is
removed once the host responds. A fenced old primary that accepts writes again is fenced again.
Standbys are repointed to their new upstream (repointing.py). None of this happens during a
failover.

Every node comes back by the same ladder: follow, rewind, copy. A running standby starts with
`REPOINTING`, and becomes `DIVERGED` if it cannot follow. A node that is left out then becomes
`REJOINING` (rejoins.py), and returns to being left out after each failure, with a longer wait.
"""

from failoverd.core.diagnosis.standby_history import end_of_ancestor
from failoverd.core.diagnosis.streaming import streams_directly, streams_on
from failoverd.core.facts.cluster import ControlState, Guard, NodeReport
from failoverd.core.facts.values import NodeName, Timeline
from failoverd.core.failover.crash_restart_safety import down_facts, was_promoted
from failoverd.core.policy import Mode, Policy
from failoverd.core.reconcile.physical_slots import (
    remember_custom_slots,
    remember_single_senders,
    update_owed_slots,
)
from failoverd.core.reconcile.repointing import (
    follows_old_primary,
    is_listed,
    repoint_job,
    upstream_for,
)
from failoverd.core.state import effects
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.jobs import RECORDED, TO_FOLLOW, Job, NodeJob
from failoverd.core.state.machine import Machine, is_calm, mode_of


def node_job_effects(machine: Machine) -> tuple[effects.Effect, ...]:
    """Return the actions that are due for the nodes' background work, such as repointing."""
    due = ((n, job) for n, job in sorted(machine.jobs.items()) if job.retry_at is None)
    wanted = (_effect_for_job(job, node, machine) for node, job in due)
    return tuple(effect for effect in wanted if effect is not None)


def _effect_for_job(job: NodeJob, node: NodeName, machine: Machine) -> effects.Effect | None:
    """Return the next action for a node's background work, or None if that work must wait."""
    match job.job:
        case Job.OWED_UNGUARD if not (machine.other_writers or machine.may_be_replaced):
            if _runs_under_our_guard(machine, node):
                return effects.Unfence(node, machine.epoch)
            return effects.Unguard(node, machine.epoch, job.attempt)
        case Job.OWED_GUARD:
            return effects.Quarantine(node, machine.epoch, job.attempt)
        case Job.REPOINTING | Job.DETACHED if not machine.other_writers:
            upstream = upstream_for(node, machine, job.attempt)
            return effects.Repoint(
                node, upstream, machine.epoch, machine.saved.get(node), job.attempt
            )
        case Job.DIVERGED if _awaits_choice(machine, node):
            return preserving_effect(machine, node)
        case Job.EQUIPPING if node not in machine.saved:
            return effects.PreparePrimary(
                node, machine.epoch, machine.memory.slots_owed, job.attempt
            )
        case Job.OWED_FENCE:
            return effects.Fence(node, effects.StopMode.FAST, machine.epoch, job.attempt)
        case Job.QUARANTINED if _takes_writes_again(machine, node):
            return effects.Fence(node, effects.StopMode.FAST, machine.epoch, job.attempt)
        case Job.QUARANTINED if not job.is_carried_out and job.keep_down_at is None:
            return effects.KeepDown(node, machine.epoch, job.attempt)
        case _:
            return None


def _awaits_choice(machine: Machine, node: NodeName) -> bool:
    """Return whether a running standby has the history from before the primary's restore."""
    is_forked = machine.memory.restore is not None and node in machine.memory.forked
    return is_forked and machine.view.report(node).is_standby and not machine.kept_out(node)


def preserving_effect(machine: Machine, node: NodeName) -> effects.Effect | None:
    """Return the next action that keeps a restored primary's WAL from overwriting a standby's."""
    if node not in machine.saved:
        return effects.ReadSettings(node, machine.epoch)
    freeze = effects.Freeze(node, machine.epoch, machine.saved[node], ignores_archive=True)
    return None if node in machine.frozen else freeze


def _runs_under_our_guard(machine: Machine, node: NodeName) -> bool:
    """Return whether the primary restarted as a standby because of our standby.signal."""
    report = machine.view.report(node)
    ours = node == machine.memory.primary and report.held_by_our_guard
    return report.is_standby and ours and not machine.frozen_elsewhere


def _takes_writes_again(machine: Machine, node: NodeName) -> bool:
    """Return whether a fenced node accepts writes on its old timeline, or on a restored one."""
    server, memory = machine.view.server(node), machine.memory
    # Without a calibration, the fence would fail and wait for its retry.
    is_restored = node in memory.forked and node in memory.calibrations
    if is_restored and {node, memory.primary} <= set(machine.writers):
        return node != memory.primary
    return (
        server is not None
        and not server.in_recovery
        and server.system_identifier == machine.memory.system_identifier
        and server.timeline < machine.memory.timeline
        and node != machine.memory.primary
    )


def leads_standbys(machine: Machine) -> bool:
    """Return whether any standby is still being reconfigured to follow its upstream.

    A requested pause waits for this work. It does not wait for a standby that is not responding, or
    whose reconfiguration has failed several times.
    """
    if machine.is_held:
        return False
    jobs = (job for n, job in machine.jobs.items() if machine.view.report(n).answers)
    in_progress = any(
        job.job in AT_ONCE and job.attempt < MAX_ATTEMPTS_BEFORE_PAUSE for job in jobs
    )
    return in_progress or bool(machine.saved.keys() - machine.jobs.keys())


AT_ONCE = frozenset({Job.DETACHED, Job.REPOINTING, Job.EQUIPPING, Job.OWED_THAW})
MAX_ATTEMPTS_BEFORE_PAUSE = 3


def update_node_jobs(machine: Machine, policy: Policy) -> Machine:
    """Update the nodes' background jobs from the latest poll.

    Finished jobs are removed, and a job is added for each standby that needs a new upstream. A
    rejoin is not finished until it has removed the `failoverd.guard` file next to standby.signal,
    even if the node already follows the primary.
    """
    primary = machine.memory.primary
    if primary is None:
        return machine
    for node, job in machine.jobs.items():
        report = machine.view.report(node)
        if job.job in (Job.OWED_GUARD, Job.OWED_FENCE) and _is_back_as_standby(report, policy):
            # It needs no fence. It is rewound if it cannot follow the primary.
            machine = machine.with_job(node, NodeJob(Job.REPOINTING, machine.epoch))
            continue
        done = streams_on(report.server, machine.memory)
        if job.job is Job.EQUIPPING:
            done = mode_of(machine, policy) is Mode.OBSERVE and not (
                machine.memory.slots_owed or node in machine.saved
            )  # The archive is left to whoever promoted the node.
        elif job.job in RECORDED - {Job.REJOINING}:
            done = done and not report.has_our_guard and streams_directly(report, primary, policy)
            done = done and not _is_host_probe_outdated(report)
        else:
            done = done and job.job in TO_FOLLOW and is_listed(report, primary, machine, policy)
            done = done and not follows_old_primary(report, machine, policy)
        if done and not _awaits_choice(machine, node):
            machine = machine.without_job(node).without_freeze(node)
    for node in sorted(machine.memory.forked.keys() & policy.nodes.keys()):
        old = machine.jobs.get(node)
        is_marked = old is not None and old.job is Job.DIVERGED and not old.is_stranded
        if _awaits_choice(machine, node) and not (is_marked or machine.is_held):
            machine = with_epoch(machine)
            machine = machine.with_job(node, NodeJob(Job.DIVERGED, machine.epoch))
    machine = remember_custom_slots(update_owed_slots(machine, primary, policy), policy)
    machine = remember_single_senders(machine, policy)
    for node in sorted(policy.nodes.keys() - {primary, *machine.jobs, *machine.saved}):
        if machine.memory.may_have_lost_commits(node):
            continue
        if _is_earlier_primary(machine, node, policy):
            machine = with_epoch(machine)
            machine = machine.with_job(node, NodeJob(Job.OWED_GUARD, machine.epoch))
        elif repoint := repoint_job(machine, node, policy):
            machine = machine.with_job(node, repoint)
    return machine


def _is_earlier_primary(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether a stopped node's disk shows a primary that the present one descends from.

    The journal has no job for it if the node was reverted to a snapshot (rule 8c).
    """
    facts, memory = down_facts(machine, node), machine.memory
    if facts is None or facts.guard is not Guard.NONE or facts.is_restoring:
        return False
    if mode_of(machine, policy) is not Mode.AUTOMATIC or node in memory.maintenance:
        return False
    if not (is_calm(machine) and memory.seen_healthy) or memory.restore or machine.hold:
        return False
    timeline = Timeline(max(facts.control_timeline, facts.recorded_timeline or 0))
    fork, checkpoint = end_of_ancestor(timeline, memory), facts.checkpoint_lsn
    is_ancestor = fork is not None and checkpoint is not None and checkpoint < fork
    return is_ancestor and not was_promoted(machine, node)


def _is_host_probe_outdated(report: NodeReport) -> bool:
    """Return whether the server may have been guarded and restarted since its host was probed."""
    server = report.server
    predates_session = server is None or report.host.look.began_at < server.session_since
    return predates_session and not report.host_of_now


def _is_back_as_standby(report: NodeReport, policy: Policy) -> bool:
    facts = report.current_host_facts
    if facts is None or facts.guard is not Guard.FOREIGN:
        return False
    in_recovery = (ControlState.IN_ARCHIVE_RECOVERY, ControlState.SHUT_DOWN_IN_RECOVERY)
    return facts.control_state in in_recovery or bool(policy.site_of(report.name))
