"""Work out which node was the primary, if the journal does not say and no node accepts writes.

The disks and the standbys' settings show it. The answer only gives an operator's command something
to act on: that primary was never seen healthy, so it is not replaced automatically (rule 15).
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import diagnose
from failoverd.core.diagnosis.memory import writable_servers
from failoverd.core.facts.cluster import ClusterView, Guard, NodeReport
from failoverd.core.facts.values import Instant, NodeName, SystemIdentifier, Timeline
from failoverd.core.policy import Policy
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Paused, Watching


def with_presumed_primary(machine: Machine, policy: Policy) -> Machine:
    """Return the cluster state with the node that the evidence points to as the primary.

    The state is unchanged if a primary is known or seen, or if no node can have been one.
    """
    reports = [machine.view.report(node) for node in sorted(policy.nodes)]
    if machine.memory.primary or machine.writers or not all(report.round for report in reports):
        return machine
    if all(report.is_standby for report in reports):
        return machine
    reports = _without_strangers(reports)
    identifiers = {identifier for report in reports if (identifier := _identifier(report))}
    if len(identifiers | ({machine.memory.system_identifier} - {None})) > 1:
        return machine
    timeline = max(machine.memory.timeline, *map(_timeline, reports), _kept_timeline(machine))
    node = _presumed_node(reports, timeline, machine, policy)
    if node is None:
        return machine
    versions = (report.server.version for report in reports if report.server)
    memory = replace(
        machine.memory,
        primary=node,
        primary_since=Instant(0.0),
        is_presumed=True,
        seen_healthy=False,
        timeline=timeline,
        history=machine.memory.history if timeline == machine.memory.timeline else None,
        system_identifier=machine.memory.system_identifier or min(identifiers, default=None),
        version=max(versions, default=machine.memory.version),
    )
    state = machine.state if isinstance(machine.state, Paused) else Watching()
    diagnosis = diagnose(machine.view, memory, policy)
    return with_epoch(
        replace(machine.without_job(node), memory=memory, state=state, diagnosis=diagnosis)
    )


def revise_presumption(machine: Machine, view: ClusterView) -> Machine:
    """Replace what was presumed by what the servers show in this view."""
    memory = machine.memory
    if not memory.is_presumed:
        return machine
    if memory.seen_healthy:
        memory = replace(memory, is_presumed=False)
    elif writable_servers(view, memory).keys() - machine.promotion_requested:
        # Whichever node this is, it counts as on a first start, and not as restored or outdated.
        memory = replace(memory, is_presumed=False, timeline=Timeline(0), primary_lsn=None)
    elif not memory.version:
        versions = (report.server.version for report in view.nodes.values() if report.server)
        memory = replace(memory, version=max(versions, default=0))
    return replace(machine, memory=memory)


def unconfirmed_rivals(machine: Machine, policy: Policy) -> list[NodeName]:
    """Return the silent nodes that may be the real primary, if the primary is only presumed."""
    others = sorted(policy.nodes.keys() - {machine.memory.primary})
    return [
        node
        for node in (others if machine.memory.is_presumed else ())
        if _is_unseen(machine.view.report(node)) and not machine.kept_out(node)
    ]


def _without_strangers(reports: list[NodeReport]) -> list[NodeReport]:
    """Leave out the standbys that belong to another cluster than most of the nodes."""
    identifiers = [_identifier(report) for report in reports]
    usual = [one for one in identifiers if one and 2 * identifiers.count(one) > len(reports)]
    return [r for r in reports if not (usual and r.is_standby and _identifier(r) != usual[0])]


def _presumed_node(
    reports: list[NodeReport], timeline: Timeline, machine: Machine, policy: Policy
) -> NodeName | None:
    """Prefer a primary's disk on the latest timeline, and then a silent node that is followed."""
    disks = {
        report.name: facts.guard
        for report in reports
        if (facts := report.host.facts) and _timeline(report) == timeline
        if not machine.kept_out(report.name)
    }
    upstreams = {
        policy.node_at(server.upstream_host, server.upstream_port)
        for report in reports
        if (server := report.server)
    }
    unseen = [report.name for report in reports if _is_unseen(report)]
    ranked = (
        *(node for node, guard in disks.items() if guard is Guard.NONE),
        *sorted(unseen, key=lambda node: (machine.kept_out(node), node not in upstreams)),
        *(node for node, guard in disks.items() if guard is Guard.OURS),
    )
    return next(iter(ranked), None)


def _is_unseen(report: NodeReport) -> bool:
    return report.server is None and report.host.facts is None


def _identifier(report: NodeReport) -> SystemIdentifier | None:
    seen = report.server or report.host.facts
    return None if seen is None else seen.system_identifier


def _timeline(report: NodeReport) -> Timeline:
    facts, server = report.host.facts, report.server
    on_disk = (facts.control_timeline, facts.wal_timeline, facts.recorded_timeline) if facts else ()
    return max(filter(None, (*on_disk, server.timeline if server else None)), default=Timeline(0))


def _kept_timeline(machine: Machine) -> Timeline:
    wal = None if machine.keeper_seen is None else machine.keeper_seen.wal
    identifiers = map(_identifier, machine.view.nodes.values())
    return wal.timeline if wal and wal.system_identifier in identifiers else Timeline(0)
