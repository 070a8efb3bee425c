"""Find the next time at which the state machine must run, and expire the timers that are due.

A timer is a field with the mark `timer` (facts/storage.py), or a deadline that `wake_at` lists.
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import early_failure_at
from failoverd.core.facts.storage import RETRY, MarkedFields
from failoverd.core.facts.values import Instant, NodeName, Now, in_seconds, is_due
from failoverd.core.failover.adoption import awaits_evidence
from failoverd.core.failover.fence_proof import standbys_to_await
from failoverd.core.failover.logical_slots import awaits_probe
from failoverd.core.failover.preconditions import needs_newer_look
from failoverd.core.policy import Policy
from failoverd.core.reconcile.repointing import diverged
from failoverd.core.state import states
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine

_TIMERS = MarkedFields(lambda marks: marks.get("timer"))
_RETRY_TIMERS = MarkedFields(lambda marks: marks.get("timer") is RETRY)


def wake_at(machine: Machine, now: Now, policy: Policy) -> Instant | None:
    """Return the time of the next timeout or retry, until which the daemon may sleep."""
    # Ignore overdue retries, which would cause a busy loop. The next probe picks them up.
    deadlines: list[Instant] = [at for at in _TIMERS.values(machine) if at > now.monotonic]
    if machine.scheduled is not None and now.wall < machine.scheduled.at:
        deadlines.append(in_seconds(now, machine.scheduled.at - now.wall))
    periods = (*machine.memory.maintenance.values(), machine.relaxed)
    ends = (period.until for period in periods if period is not None)
    deadlines += [in_seconds(now, max(0.0, until - now.wall)) for until in ends]
    match machine.state:
        case states.Suspect(diagnosis=diagnosis):
            failed_at = early_failure_at(diagnosis, machine.memory, policy)
            if failed_at is not None and failed_at > now.monotonic:
                deadlines.append(failed_at)
        case states.Fencing(confirmed=proof) if proof is not None:
            deadlines.append(now.monotonic)
        case states.Settling(until=until):
            deadlines.append(until)
        case states.Blocked(retry_at=at) as state if not needs_newer_look(state, machine, now):
            deadlines.append(at)
        case states.Reverting(retry_at=at) if at is not None:
            deadlines.append(at)
        case states.Electing(awaits_keeper=False) as state if not (
            standbys_to_await(state, machine, policy)
            or awaits_probe(machine)
            or awaits_evidence(state, machine, now)
        ):
            deadlines.append(now.monotonic)  # The standbys were frozen during the fence.
        case states.Paused() if machine.paused_until is not None:
            deadlines.append(in_seconds(now, max(0.0, machine.paused_until - now.wall)))
        case _:
            pass
    return min(deadlines, default=None)


def resume_due(machine: Machine, now: Now) -> Machine:
    """Clear the retry timers that have expired, so that the failed actions run again."""
    if not any(at <= now.monotonic for at in _TIMERS.values(machine)):
        return machine
    machine = replace(
        machine,
        jobs={node: _job_to_retry(job, node, machine, now) for node, job in machine.jobs.items()},
        powering_off={
            node: pending
            for node, pending in machine.powering_off.items()
            if pending.until > now.monotonic
        },
    )
    return _RETRY_TIMERS.replace(machine, lambda _, at: None if is_due(at, now) else at)


def _job_to_retry(job: NodeJob, node: NodeName, machine: Machine, now: Now) -> NodeJob:
    """Mark a standby as diverged instead of repointing it again, if it has extra WAL."""
    if not is_due(job.retry_at, now):
        return job
    repointed = job.job is Job.REPOINTING and job.is_carried_out
    if repointed and diverged(machine.view.report(node), machine.memory):
        message = (
            f"{node} has WAL that the new primary lacks, so it cannot replicate from it. To bring"
            f" it back: failoverd rejoin {node}"
        )
        return NodeJob(Job.DIVERGED, job.epoch, detail=message)
    return job
