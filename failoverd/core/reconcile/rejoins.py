"""Decide when a node that is left out rejoins as a standby (rule 24).

A fenced node returns only as a standby. Rejoining may take hours, so it runs alongside everything
else. A node that cannot rejoin stays fenced, and its job records why. rebuilds.py records the
result of each attempt.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.commands.rebuild import needs_full_copy
from failoverd.core.commands.stopping_standby import is_awaited_alone
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import ControlState, NodeReport
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.values import NodeName, Now, Timeline, in_seconds
from failoverd.core.failover.sync_setting import is_strict
from failoverd.core.policy import Policy, RejoinChoice
from failoverd.core.reconcile.foreign_commits import may_hold_unaccounted_commits
from failoverd.core.reconcile.split_brain import measure_divergence_effects
from failoverd.core.state import effects
from failoverd.core.state.jobs import TRIES, Job, NodeJob, earlier_job
from failoverd.core.state.machine import Machine, is_calm
from failoverd.core.state.states import Blocked, Suspect

SLOW_RETRY_S = 600.0
"""The longest wait between the later attempts, unless the quick ones were further apart."""

MEASURE_S = 60.0
"""How long a rejoin waits for the count of the node's commits, which decides its method."""

LEFT_OUT = frozenset({Job.QUARANTINED, Job.DIVERGED, Job.SUPERSEDED})
"""The statuses of a node that is out of the cluster and can rejoin it as a standby."""


def keeps_failing_to_rejoin(job: NodeJob, policy: Policy) -> bool:
    """Return whether the node has failed to rejoin, and no quick attempt is left."""
    attempts = TRIES if policy.rejoin is RejoinChoice.AUTO else 1
    return job.job in LEFT_OUT and job.failures >= attempts


def after_failed_rejoin(job: NodeJob, failures: int) -> NodeJob:
    """Return the job of a node that is left out, after this many failed attempts to rejoin."""
    return replace(job, failures=failures, retries_slowly=failures >= TRIES)


def is_held_back(job: NodeJob) -> bool:
    """Return whether the node's rejoin is not tried again, because it may have the only copy."""
    return job.job in LEFT_OUT and job.failures >= TRIES and not job.retries_slowly


def rejoins_by_itself(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether the node is left out, and will be rejoined without an operator's command."""
    job, report = machine.jobs.get(node), machine.view.report(node)
    if job is None or job.job not in LEFT_OUT or node not in policy.nodes:
        return False
    may_hold_only_copy = (
        machine.memory.may_have_lost_commits(node)
        or other_cluster_at(machine.memory, report) is not None
        or is_held_back(job)
        or may_hold_unaccounted_commits(machine, node)
    )
    return (
        (policy.rejoin is RejoinChoice.AUTO or _rejoins_at_boot(job, machine))
        and policy.can_rejoin
        and (policy.rebuilds_automatically or not job.is_stranded)
        and not (may_hold_only_copy or report.lacks_data_directory)
    )


def _rejoins_at_boot(job: NodeJob, machine: Machine) -> bool:
    """Return whether the node handed over at its shutdown, and no failover has followed."""
    return job.was_shut_down and job.epoch == machine.epoch


def rejoin_effects(machine: Machine, policy: Policy) -> Iterator[effects.Rejoin]:
    """Yield the rejoin actions that are due.

    There are none while two nodes accept writes, because it is unclear which one to follow. A node
    does not wait for a primary that is down, unless its own data is to be replaced.
    """
    primary = machine.memory.primary
    for node, job in sorted(machine.jobs.items()):
        due = job.job is Job.REJOINING and job.retry_at is None and node != primary
        if (
            due
            and primary
            and (job.returns_to or (not job.is_rebuilding and lacks_primary(machine, policy)))
        ):
            if not machine.stands_by(node):
                yield effects.Rejoin(
                    node, primary, machine.epoch, job.begun, job.attempt, without_primary=True
                )
            continue
        if machine.in_procedure:
            continue
        if machine.memory.restore is not None and machine.memory.may_have_lost_commits(node):
            continue  # It was requested before the restore, and `adopt` lets it continue.
        if (
            due
            and primary is not None
            and not (machine.other_writers or _rebuild_must_wait(machine, node, policy))
        ):
            must_copy = job.rebuild is not None or job.is_stranded or needs_full_copy(machine, node)
            copied = must_copy or bool(job.keeps_data)
            yield effects.Rejoin(
                node, primary, machine.epoch, job.begun, job.attempt, copied,
                job.rebuild, job.compares_data and not must_copy, job.failed_comparisons,
                _is_only_behind(machine, node),
            )  # fmt: skip


def lacks_primary(machine: Machine, policy: Policy) -> bool:
    """Return whether no node has accepted writes for a while, and none is about to."""
    state, report = machine.state, machine.primary_report
    if machine.writers or machine.diagnosis in (None, Diagnosis.PARTITIONED):
        return False
    restart = machine.restarts.get(report.name)
    if restart is not None and restart.is_under_way and report.answers:
        return False
    if isinstance(state, Suspect):
        has_lasted = report.began_at - state.since >= policy.threshold_s
        return has_lasted and state.diagnosis is not Diagnosis.RECOVERING
    return isinstance(state, Blocked)


def _is_only_behind(machine: Machine, node: NodeName) -> bool:
    """Return whether an automatic copy replaces data of which the primary has everything."""
    job, memory = machine.jobs[node], machine.memory
    may_have_more = needs_full_copy(machine, node) or memory.primary in memory.lacking_data
    return job.is_stranded and job.rebuild is None and not may_have_more


def _rebuild_must_wait(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether a rebuild must wait for the node to leave `synchronous_standby_names`.

    Stopping the node earlier could make commits hang. One that is not streaming holds up nothing.
    """
    job, server = machine.jobs[node], machine.view.server(machine.memory.primary)
    if job.rebuild is None or job.rebuild.cancelled or job.begun or server is None:
        return False
    is_kept_in = is_strict(machine, policy) and not streams_on(
        machine.view.server(node), machine.memory
    )
    return is_awaited_alone(machine, node, policy) and not is_kept_in


def update_rejoins(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Start the rejoins that are due, and fence any rejoining node that became writable."""
    for node, job in machine.jobs.items():
        writes = machine.view.report(node).writable and node != machine.memory.primary
        if job.returns_to is not None and machine.writers and not machine.in_procedure:
            machine = machine.with_job(node, earlier_job(job))
        elif job.job is Job.REJOINING and writes and node not in machine.promotion_requested:
            message = f"{node} was started as a primary while it was rejoining"
            fenced = NodeJob(Job.QUARANTINED, job.epoch, detail=message)
            machine = machine.with_job(node, after_failed_rejoin(fenced, job.failures + 1))
        elif writes and _is_cleared(job) and machine.kept_out(node):
            job_after_writes = replace(
                job, timeline=Timeline(0), was_shut_down=False, keeps_data=None
            )
            machine = machine.with_job(node, job_after_writes)
    if not machine.jobs or not is_calm(machine):
        return machine
    for node, job in machine.jobs.items():
        report = machine.view.report(node)
        if not rejoins_by_itself(machine, node, policy):
            continue
        if node in machine.memory.maintenance or not report.host.look.ok or report.writable:
            continue
        if report.refuses_starts:
            continue  # The power-off could also leave its data half rewound.
        if job.is_stranded and report.server is not None and report.server.is_replaying:
            continue  # Its archive may have become available again.
        least_s = MEASURE_S if _is_measuring(machine, node) and not job.failures else 0.0
        at = in_seconds(now, max(least_s, _delay_s(job.failures, policy)))
        is_due = job.rejoin_at is not None and job.rejoin_at <= now.monotonic
        if is_due or _rejoins_at_boot(job, machine) or _may_skip_delay(machine, node, policy):
            is_old_primary = job.job is not Job.DIVERGED
            next_job = NodeJob(
                Job.REJOINING, machine.epoch, failures=job.failures, compares_data=is_old_primary,
                is_stranded=job.is_stranded, keeps_data=has_rows_to_keep(machine, node),
            )  # fmt: skip
            machine = machine.with_job(node, next_job)
        elif job.rejoin_at is None or at < job.rejoin_at:  # A reload may have lowered the delay.
            machine = machine.with_job(node, replace(job, rejoin_at=at))
    return machine


def _is_cleared(job: NodeJob) -> bool:
    """Return whether the job records that its node has no commit worth keeping."""
    return bool(job.timeline) or job.was_shut_down or job.keeps_data is False


def _delay_s(failures: int, policy: Policy) -> float:
    """Return the wait before the next attempt to rejoin, which doubles after each failure."""
    quick_s = policy.rejoin_delay_s * 2.0 ** min(failures, TRIES - 1)
    if failures < TRIES:
        return quick_s
    slow = Backoff(first_s=max(policy.rejoin_delay_s, 1.0), longest_s=SLOW_RETRY_S)
    return max(quick_s, slow.delay_s(failures))


def _may_skip_delay(machine: Machine, node: NodeName, policy: Policy) -> bool:
    """Return whether a fenced old primary has nothing to inspect, and nothing still needs its disk.

    Only a measurement of the timeline before the primary's counts. Any other may stem from an
    earlier failover, or from a control file that does not show the node's last timeline yet.
    """
    job, primary = machine.jobs[node], machine.memory.primary
    count = machine.divergences.get(node)
    divergence = None if count is None else count.divergence
    if not policy.quick_rejoin or job.job is not Job.QUARANTINED or job.failures:
        return False
    if divergence is None:
        has_no_commit = _has_followed_at_boot(machine.view.report(node), machine.memory)
    else:
        history = machine.memory.history  # A promotion skips the numbers that the archive has.
        parent = history[-1][0] if history else machine.memory.timeline - 1
        is_final = divergence.complete and not divergence.running
        is_current = (divergence.against, divergence.timeline) == (primary, parent)
        is_expendable = not divergence.commits or _were_unacknowledged(machine, divergence)
        has_no_commit = is_current and is_final and is_expendable
    is_disk_needed = any(loss.node == node for loss in machine.losses_to_measure) or any(
        other.job is Job.EQUIPPING for other in machine.jobs.values()
    )
    # A KeepDown action that is still in progress would stop the rejoined server.
    is_kept_down = job.is_carried_out or not policy.nodes[node].has_service
    return has_no_commit and is_kept_down and not is_disk_needed


def has_rows_to_keep(machine: Machine, node: NodeName) -> bool:
    """Return whether this node may have lost commits that a client saw succeed (rule 24k).

    A rewind would keep their WAL, but no row that can be queried.
    """
    job = machine.jobs[node]
    if job.keeps_data is not None:
        return job.keeps_data  # A failed attempt has changed the evidence.
    if job.is_stranded or job.was_shut_down:
        return False
    divergence = machine.divergence_of(node, machine.memory.primary)
    if divergence is not None and divergence.commits:
        return not _were_unacknowledged(machine, divergence)
    if divergence is not None and divergence.is_final:
        return False
    is_uncounted = node in machine.divergences or _is_measuring(machine, node)
    return is_uncounted and not (job.job is Job.QUARANTINED and job.timeline)


def _is_measuring(machine: Machine, node: NodeName) -> bool:
    return any(effect.node == node for effect in measure_divergence_effects(machine))


def _were_unacknowledged(machine: Machine, divergence: Divergence) -> bool:
    """Return whether an old primary's diverged commits were all still waiting for a receiver.

    The failover's proof covers only the run that it ended, and a later run as a primary begins with
    a checkpoint. A session waits for one commit at a time, so any further commits did not wait.
    """
    job, facts = machine.jobs[divergence.node], machine.view.report(divergence.node).host.facts
    checkpoint = None if facts is None else facts.checkpoint_lsn
    sessions = dict(machine.memory.required).get("max_connections", divergence.commits)
    return (
        job.job is Job.QUARANTINED
        and job.timeline == divergence.timeline
        and checkpoint is not None
        and checkpoint < divergence.fork
        and divergence.commits <= sessions
    )


def _has_followed_at_boot(report: NodeReport, memory: Memory) -> bool:
    """Return whether a guarded old primary has reached the primary's timeline as a standby.

    Its old `primary_conninfo` may name its successor. Its WAL is then not measured.
    """
    facts = report.host.facts
    return (
        facts is not None
        and report.has_our_guard
        and facts.control_state is ControlState.SHUT_DOWN_IN_RECOVERY
        and facts.control_timeline == memory.timeline
    )
