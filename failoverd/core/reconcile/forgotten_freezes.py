"""Thaw a standby whose freeze the journal does not record (rule 10).

That happens if failoverd's host is restored from an image that predates a failover, or a standby
from an image taken during one. The standby's host keeps the original settings. It refuses the thaw
if another daemon froze it, or if it was asked to promote (host_program/replication/freeze.sh).
"""

from failoverd.core.failover.crash_restart_safety import unseen_nodes
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.jobs import TO_FOLLOW, Job, NodeJob
from failoverd.core.state.machine import Machine, is_calm, mode_of


def update_forgotten_freezes(machine: Machine, policy: Policy) -> Machine:
    """Give each such standby a job, for as long as no unknown node can have been promoted."""
    jobs = {node: machine.jobs[node] for node in machine.forgotten_freezes}
    for node in jobs:
        # One that has stopped answering may have been promoted, and the others may be thawed.
        if is_calm(machine) or node not in unseen_nodes(machine, policy):
            machine = machine.without_job(node)
    frozen = [node for node in machine.frozen_elsewhere if node != machine.memory.primary]
    if not frozen or not _may_thaw(machine, policy):
        return machine
    machine = with_epoch(machine)
    for node in frozen:
        if node not in machine.jobs or machine.jobs[node].job in TO_FOLLOW:
            machine = machine.with_job(node, jobs.get(node, NodeJob(Job.OWED_THAW, machine.epoch)))
    return machine


def _may_thaw(machine: Machine, policy: Policy) -> bool:
    is_passive = machine.paused_by is not None or mode_of(machine, policy) is Mode.OBSERVE
    if is_passive or not machine.looked_at or machine.other_writers or machine.on_later_timeline:
        return False
    return is_calm(machine) or not unseen_nodes(machine, policy)
