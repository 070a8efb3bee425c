"""Forget what is known about nodes that were removed from the configuration.

A node that is later added under the same name may be a different host, so it must be checked again
before it can be promoted. The record that a node was fenced or replaced is kept, because the same
host may come back with its old data (rule 9).
"""

from collections.abc import Mapping
from dataclasses import replace

from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import RECORDED, Job, NodeJob
from failoverd.core.state.machine import Machine

_JOBS_TO_KEEP = RECORDED - {Job.REJOINING}


def forget_removed_nodes(machine: Machine, policy: Policy) -> Machine:
    """Return the cluster state without the facts and pending work of nodes that were removed."""
    memory, nodes = machine.memory, policy.nodes
    known = (
        memory.calibrations, memory.standby_timelines, memory.application_names,
        memory.installations, memory.other_managers, memory.custom_slots, machine.restarts,
    )  # fmt: skip
    has_work = any(n not in nodes and j.job not in _JOBS_TO_KEEP for n, j in machine.jobs.items())
    has_work = has_work or not memory.not_upgraded <= nodes.keys()
    if not has_work and all(facts.keys() <= nodes.keys() for facts in known):
        return machine

    def configured[Value](facts: Mapping[NodeName, Value]) -> dict[NodeName, Value]:
        return {node: value for node, value in facts.items() if node in nodes}

    memory = replace(
        memory,
        calibrations=configured(memory.calibrations),
        standby_timelines=configured(memory.standby_timelines),
        application_names=configured(memory.application_names),
        custom_slots=configured(memory.custom_slots),
        installations=configured(memory.installations),
        moved=configured(memory.moved),
        not_upgraded=memory.not_upgraded.intersection(nodes),
        lacking_data=memory.lacking_data.intersection(nodes),
        data_gaps=configured(memory.data_gaps),
        other_collations=memory.other_collations.intersection(nodes),
        other_managers=configured(memory.other_managers),
        upstreams={n: up for n, up in configured(memory.upstreams).items() if up in nodes},
    )
    # An abandoned rejoin must not resume by itself if the name is used again.
    fenced = {
        node: job if job.job in _JOBS_TO_KEEP else NodeJob(Job.QUARANTINED, job.epoch)
        for node, job in machine.jobs.items()
        if job.job in RECORDED
    }
    jobs = {**fenced, **configured(machine.jobs)}
    return replace(machine, memory=memory, jobs=jobs, restarts=configured(machine.restarts))
