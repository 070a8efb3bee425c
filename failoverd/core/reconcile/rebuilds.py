"""Record how a rejoin or a rebuild proceeds, and decide what follows when it fails."""

from dataclasses import replace

from failoverd.core.commands.rebuild import with_result
from failoverd.core.diagnosis.starting_standby import is_replaying_own_wal
from failoverd.core.facts.backoff import MAX_DOUBLINGS
from failoverd.core.facts.values import NodeName, Now, in_seconds
from failoverd.core.policy import Policy
from failoverd.core.reconcile.rejoins import after_failed_rejoin
from failoverd.core.state import effects, events, results
from failoverd.core.state.jobs import TRIES, Job, NodeJob, earlier_job
from failoverd.core.state.machine import Machine
from failoverd.core.state.rebuild import CopyProgress, RebuildRequest, RebuildResult

POLL_S = 1.0
"""Polling interval for a rejoin in progress."""

LAST_POLL_S = 0.2
"""The shorter polling interval that is used when a rejoin's copy is about to finish."""

RETRY_S = 10.0


def record_rejoin(
    machine: Machine, reply: events.Replied, effect: effects.Rejoin, now: Now
) -> Machine:
    """Update a node's rejoin with the result of its latest step."""
    node, result = effect.node, reply.result
    job = machine.jobs.get(node)
    if (
        job is None
        or job.job is not Job.REJOINING
        or not (effect.without_primary or _is_same_request(job, effect))
    ):
        return machine
    detail = result.text if isinstance(result, results.EffectFailed) else result.evidence.sentence
    polled = replace(job, attempt=job.attempt + 1, detail=detail, progress=None, told=False)
    lacks_data = machine.view.report(node).lacks_data_directory
    match result:
        case results.Rejoining(stands_by=True):
            retry_at, told = in_seconds(now, LAST_POLL_S), _has_replayed_own_wal(machine, node)
            return machine.with_job(
                node, replace(polled, begun=False, told=told, retry_at=retry_at)
            )
        case results.Rejoining(begun=begun, progress=progress):
            retry_at = in_seconds(now, _poll_s(progress))
            return machine.with_job(
                node, replace(polled, begun=begun, progress=progress, retry_at=retry_at)
            )
        case results.Rejoined():
            forked = {name: why for name, why in machine.memory.forked.items() if name != node}
            abandoned = machine.memory.abandoned_upgrades.intersection(forked)
            memory = replace(machine.memory, forked=forked, abandoned_upgrades=abandoned)
            if job.rebuild is not None:
                memory = replace(memory, lacking_data=memory.lacking_data - {node})
            machine = replace(machine, memory=memory)
            if job.rebuild is not None:
                machine = with_result(machine, node, RebuildResult(True, polled.detail))
            return machine.without_freeze(node).without_job(node)
        case results.EffectFailed(reason=reason) if job.returns_to is not None and (
            reason == results.REJOIN_FAILED or lacks_data
        ):
            failed = replace(
                earlier_job(polled), failures=max(1, job.failures), detail=polled.detail
            )
            return machine.with_job(node, failed)
        case results.EffectFailed(
            reason=results.REJOIN_FAILED | results.REBUILD_REFUSED | results.ONLY_COPY
        ):
            return _after_failure(machine, node, polled, result)
        case results.EffectFailed(reason=results.NOT_COMPARED):
            polled = replace(polled, failed_comparisons=job.failed_comparisons + 1)
        case _:
            pass
    return machine.with_job(node, replace(polled, retry_at=in_seconds(now, RETRY_S)))


def _has_replayed_own_wal(machine: Machine, node: NodeName) -> bool:
    report = machine.view.report(node)
    server = report.server
    return server is not None and not is_replaying_own_wal(server, report, machine.memory)


def _is_same_request(job: NodeJob, effect: effects.Rejoin) -> bool:
    return job.returns_to is None and _request_number(job.rebuild) == _request_number(
        effect.rebuild
    )


def _request_number(request: RebuildRequest | None) -> int | None:
    return None if request is None else request.number


def _poll_s(progress: CopyProgress | None) -> float:
    remaining_s = None if progress is None else progress.remaining_s
    return LAST_POLL_S if remaining_s is not None and remaining_s < 2 * POLL_S else POLL_S


def _after_failure(
    machine: Machine, node: NodeName, job: NodeJob, failure: results.EffectFailed
) -> Machine:
    """Record a failed rejoin or rebuild, and mark the node as fenced.

    A running standby is not marked if its copy was refused before it changed anything.
    """
    if job.rebuild is not None or failure.damaged is not None:
        machine = with_result(machine, node, RebuildResult(False, job.detail, failure.damaged))
    report = machine.view.report(node)
    is_intact = failure.reason == results.REBUILD_REFUSED and not report.has_our_guard
    if is_intact and report.is_standby and job.rebuild is not None:
        return machine.without_job(node)
    # Only a fenced server's service must be kept stopped. A standby or an empty node was never
    # fenced, and has no standby.signal of ours.
    is_harmless = (job.rebuild is not None or job.is_stranded) and not report.has_our_guard
    kind = Job.DIVERGED if is_intact and job.is_stranded else Job.QUARANTINED
    left_out = NodeJob(
        kind,
        machine.epoch,
        told=is_harmless,
        detail=job.detail,
        is_stranded=job.is_stranded,
        was_replaced=job.was_replaced,
        keeps_data=bool(job.keeps_data) if job.rebuild is None else None,
    )
    if failure.reason == results.ONLY_COPY:
        return machine.with_job(node, replace(left_out, failures=TRIES))
    # A quick retry would only read the whole cluster again and fail on the same page.
    failures = MAX_DOUBLINGS if failure.damaged and job.rebuild is None else job.failures + 1
    return machine.with_job(node, after_failed_rejoin(left_out, failures))


def forget_old_results(machine: Machine, policy: Policy) -> Machine:
    """Discard the rebuild results of nodes that are no longer in the configuration."""
    for node in machine.rebuilds.keys() - policy.nodes.keys():
        machine = with_result(machine, node, None)
    return machine
