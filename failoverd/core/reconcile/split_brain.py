"""Handle two writable nodes: find the stale one, fence it, and measure what only it has.

failoverd automatically fences only a node that the journal records as fenced or replaced, never a
node merely because its timeline number is lower. The stale node's divergent WAL is measured in
every mode, since reading it changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ControlState, Epoch, HostFacts, NodeName, Timeline
from failoverd.core.facts.divergence import DivergenceCount
from failoverd.core.policy import Mode, OnSplitBrain, Policy
from failoverd.core.reconcile.nodes import streams_on
from failoverd.core.state.effects import MeasureDivergence
from failoverd.core.state.jobs import RECORDED, Job, NodeJob
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, Suspect, Watching
from failoverd.text import listed, they


def stale_writers(machine: Machine) -> dict[NodeName, NodeName]:
    """Map each stale node to the node whose writes are authoritative.

    The journal decides if it has a record. Of two nodes without a record, the one on the lower
    timeline counts as stale. That justifies a measurement, but never an action.
    """
    found: dict[NodeName, NodeName] = {}
    primary = machine.memory.primary
    writing = machine.writers
    if primary is not None and primary in writing:
        found = {
            n: primary for n, job in machine.jobs.items() if job.job in RECORDED and n != primary
        }
    unknown = [name for name in writing if name not in found]
    if len(unknown) < 2:
        return found
    newest = max(unknown, key=lambda name: (timeline_of(machine, name), name == primary, name))
    return {**found, **{name: newest for name in unknown if name != newest}}


def timeline_of(machine: Machine, node: NodeName) -> Timeline:
    """Return the node's timeline: the higher of what SQL and its control file report."""
    report = machine.view.report(node)
    facts = report.host.facts
    said = report.server.timeline if report.server is not None else Timeline(0)
    written = facts.control_timeline if facts is not None else Timeline(0)
    return Timeline(max(said, written))


def measure_divergence_effects(machine: Machine) -> Iterator[MeasureDivergence]:
    """Yield the measurements due: when a stale node is first seen, and when it stops writing."""
    if machine.in_procedure or not isinstance(machine.state, (Watching, Suspect, Blocked)):
        return
    for node, against in sorted(stale_writers(machine).items()):
        report, theirs = machine.view.report(node), timeline_of(machine, against)
        facts, server = report.host.facts, report.server
        if facts is None or not report.host.look.ok:
            continue
        if server is not None and server.in_recovery and server.timeline == theirs:
            continue  # it follows by now: what it has there is the other one's
        known = machine.divergences.get(node, DivergenceCount())
        again = known.divergence is None or known.divergence.against != against
        ran = known.divergence is not None and known.divergence.running
        ended = ran and not may_write(facts) and facts.seen_at > known.at
        if known.retry_at is None and (again or ended):
            own = timeline_of(machine, node)
            yield MeasureDivergence(node, against, own, theirs, known.attempt)


def may_write(facts: HostFacts) -> bool:
    """Return whether the host shows processes of a server that is not in recovery."""
    return bool(facts.processes) and facts.control_state is ControlState.IN_PRODUCTION


def update_split_brain(machine: Machine, policy: Policy) -> Machine:
    """Open or close the split-brain incident from the latest poll, and fence stale nodes."""
    for node in machine.divergences.keys() - machine.jobs.keys():
        if streams_on(machine.view.server(node), machine.memory):
            # The node follows the primary again, so its measurement is obsolete.
            left = {n: one for n, one in machine.divergences.items() if n != node}
            machine = replace(machine, divergences=left)
    return _fence_replaced_nodes(_open_or_close_incident(machine), policy)


def _open_or_close_incident(machine: Machine) -> Machine:
    """Track a split brain as an incident with its own epoch."""
    if machine.split_brain:
        over = not machine.several_write and not _awaits_measurement(machine)
        return replace(machine, split_brain=Epoch(0)) if over else machine
    seen = machine.diagnosis is Diagnosis.SPLIT_BRAIN or machine.memory.primary is None
    if not seen or not machine.several_write:
        return machine
    number = machine.next_epoch
    writing = machine.writers
    jobs = {
        n: replace(job, epoch=number) if n in writing and job.job in RECORDED else job
        for n, job in machine.jobs.items()
    }
    # Discard earlier measurements, so that they are repeated and appear in this incident's report.
    before = {n: one for n, one in machine.divergences.items() if n not in writing}
    return replace(machine, split_brain=number, epoch=number, jobs=jobs, divergences=before)


def _awaits_measurement(machine: Machine) -> bool:
    """Return whether a node that was still writing when measured can be measured again."""
    return any(
        one.divergence is not None
        and one.divergence.running
        and node in machine.jobs
        and machine.view.report(node).host.look.ok
        for node, one in machine.divergences.items()
    )


def _fence_replaced_nodes(machine: Machine, policy: Policy) -> Machine:
    """Fence the nodes that the journal records as replaced, if the policy allows it."""
    if policy.on_split_brain is not OnSplitBrain.FENCE or not machine.memory.seen_healthy:
        return machine
    if mode_of(machine, policy) is not Mode.AUTOMATIC:
        return machine
    watched = isinstance(machine.state, (Watching, Suspect, Blocked))
    if machine.diagnosis is not Diagnosis.SPLIT_BRAIN or not watched:
        return machine
    writing = machine.writers
    if machine.memory.primary not in writing:
        return machine
    owed = {
        n: NodeJob(Job.OWED_FENCE, machine.epoch) for n in writing if _is_still_replaced(machine, n)
    }
    return replace(machine, jobs={**machine.jobs, **owed}) if owed else machine


def _is_still_replaced(machine: Machine, node: NodeName) -> bool:
    """Return whether the node still writes on the timeline on which it was replaced.

    A later timeline means that it has been promoted since.
    """
    job, server = machine.jobs.get(node), machine.view.server(node)
    if job is None or job.job is not Job.SUPERSEDED or server is None:
        return False
    return server.timeline <= job.timeline


def split_brain_text(machine: Machine) -> tuple[str, str]:
    """Return a description of the writable nodes, and the commands that end the split brain."""
    writing = machine.writers
    each = listed(f"{n} (timeline {timeline_of(machine, n)})" for n in writing)
    why = f"{each} take writes at the same time"
    old = [node for node in writing if node in stale_writers(machine)]
    recorded = [node for node in old if node in machine.jobs and node != machine.memory.primary]
    if recorded and len(recorded) == len(old):
        advice = "; ".join(f"failoverd fence {node}" for node in recorded)
    else:
        keep = next((stale_writers(machine)[node] for node in old), writing[-1])
        others = [node for node in writing if node != keep]
        commands = [f"failoverd adopt {keep}", *(f"failoverd fence {node}" for node in others)]
        only = f"failoverd report says what only {they(others, 'has', 'have')}"
        advice = f"{' && '.join(commands)}   # {only}"
    return why, advice
