"""Validate and apply `failoverd rebuild`, which replaces a node's data with a full copy.

A rebuild runs as a rejoin that never uses pg_rewind. The operator's options are stored with that
one rejoin and are discarded when it ends. A later automatic rejoin therefore cannot inherit
`--in-place`, which deletes the old data first.
"""

from dataclasses import replace

from failoverd.core.commands.stopping_standby import how_to_avoid_waiting
from failoverd.core.commands.suggestion import suggesting
from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.facts.cluster import NodeReport
from failoverd.core.facts.sync_guarantee import NAMED, parse_setting
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.sync_setting import may_lower_setting
from failoverd.core.policy import Policy
from failoverd.core.state import events
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.rebuild import RebuildRequest, RebuildResult
from failoverd.text import listed


def why_not_to_rebuild(
    machine: Machine, command: events.OperatorRebuilds, policy: Policy
) -> str | None:
    """Return why a node must not be rebuilt now, or None if it may be."""
    node, job = command.node, machine.jobs.get(command.node)
    report = machine.view.report(node)
    if command.cancel:
        is_rebuilding = job is not None and job.is_rebuilding
        return None if is_rebuilding else f"{node} is not being rebuilt"
    if node == machine.memory.primary:
        return f"{node} is the primary, which is never rebuilt. Switch over first"
    if not policy.can_rejoin:
        return (
            "no replication role is configured. Add replication: {user: ...} to the configuration"
        )
    if machine.in_procedure:
        return "a failover is in progress. Try again when it has finished"
    if other_cluster_at(machine.memory, report):
        return (
            f"{node} holds another cluster, which failoverd never overwrites. Stop that server and"
            " move its data directory away first"
        )
    if report.writable:
        return suggesting(
            f"{node} accepts writes", "Stop it first", events.OperatorFences("", node)
        )
    if machine.writers != [machine.memory.primary]:
        return "there is no single writable primary to copy. For details: failoverd status"
    if job is not None and job.rebuild is not None:
        cancel = events.OperatorRebuilds("", node, cancel=True)
        return suggesting(f"{node} is already being rebuilt", "To stop that", cancel)
    if job is not None and job.job in (Job.OWED_FENCE, Job.OWED_GUARD) and report.host.look.ok:
        return f"{node} is being stopped. Try again in a few seconds"
    if command.in_place and needs_full_copy(machine, node):
        return (
            f"the data of {node} may be the only copy of some commits, so it is not deleted."
            " Rebuild it without --in-place"
        )
    return _why_invalid_source(machine, command, policy) or why_copy_blocks_commits(
        machine, node, policy
    )


def missing_data_text(report: NodeReport) -> str:
    """Return the problem and the next step for a node without a data directory.

    It is never filled automatically, because it may be on a volume that is not mounted.
    """
    return suggesting(
        f"{report.name} has {report.host.look.detail}. Mount it, or start the server if it was"
        " moved",
        "If the data is lost",
        events.OperatorRebuilds("", report.name),
    )


def _why_invalid_source(
    machine: Machine, command: events.OperatorRebuilds, policy: Policy
) -> str | None:
    source = command.source
    if source is None or source == machine.memory.primary:
        return None
    if source not in policy.nodes:
        return f"--from: unknown node {source!r}; the nodes are {listed(sorted(policy.nodes))}"
    if source == command.node:
        return f"--from: {source} is the node to rebuild, so it cannot be the source of the copy"
    server = machine.view.server(source)
    streams = server is not None and server.streams
    if not streams or machine.kept_out(source) or source in machine.memory.forked:
        return f"--from: {source} is not a streaming standby"
    return None


def why_copy_blocks_commits(machine: Machine, node: NodeName, policy: Policy) -> str | None:
    """Return a refusal if stopping this standby for a rebuild would make commits hang.

    That happens if the primary has just enough synchronous standbys, and this is one of them.
    """
    server = machine.view.server(machine.memory.primary)
    required = None if server is None else parse_setting(server.synchronous_standby_names)
    adapts = may_lower_setting(machine, policy)
    if server is None or required is None or adapts:
        return None
    names = [
        sender.application_name.lower()
        for sender in server.senders
        if sender.streams and sender.sync_state in NAMED
    ]
    if machine.memory.name_on_primary(node).lower() not in names or len(names) != required.count:
        return None
    return (
        f"commits on {machine.memory.primary} wait for {node} (synchronous_standby_names ="
        f" '{server.synchronous_standby_names}') and would hang during the copy."
        f" {how_to_avoid_waiting(policy)}"
    )


def _source(machine: Machine, command: events.OperatorRebuilds, policy: Policy) -> NodeName | None:
    """Return the standby to copy, or None for the primary. The node's own site is preferred."""
    primary, site = machine.memory.primary, policy.site_of(command.node)
    if command.source is not None or site == policy.site_of(primary):
        return None if command.source == primary else command.source
    for node in policy.nodes_in(site):
        server = machine.view.server(node)
        is_current = server is not None and not server.holds_back_replay
        is_intact = node not in {*machine.memory.lacking_data, *machine.memory.maintenance}
        is_valid = not _why_invalid_source(machine, replace(command, source=node), policy)
        if is_current and is_intact and is_valid and node not in machine.jobs:
            return node
    return None


def request_rebuild(
    machine: Machine, command: events.OperatorRebuilds, now: Now, policy: Policy
) -> Machine:
    """Start the rebuild that an operator has requested, or mark it as cancelled."""
    node = command.node
    if command.cancel:
        job = machine.jobs[node]
        cancelled = replace(job.rebuild or RebuildRequest(round(now.wall * 1000)), cancelled=True)
        return machine.with_job(node, replace(job, rebuild=cancelled, retry_at=None))
    request = RebuildRequest(
        number=round(now.wall * 1000),
        source=_source(machine, command, policy),
        may_restore=command.source is None,
        in_place=command.in_place,
        max_rate_bytes=command.max_rate_bytes,
    )
    # Record a failure in advance. It remains if another command, such as `fence`, ends the rebuild.
    previous = machine.rebuilds.get(node)
    sentence = f"The rebuild of {node} was interrupted by another command"
    interrupted = RebuildResult(False, sentence, None if previous is None else previous.damaged)
    machine = with_result(with_epoch(machine), node, interrupted)
    detail = f"{node} is being copied: preparing"
    is_stranded = node in machine.jobs and machine.jobs[node].is_stranded
    job = NodeJob(
        Job.REJOINING, machine.epoch, detail=detail, rebuild=request, is_stranded=is_stranded
    )
    return machine.with_job(node, job)


def with_result(machine: Machine, node: NodeName, result: RebuildResult | None) -> Machine:
    """Store how a node's rebuild ended, or forget it if `result` is None."""
    others = {name: other for name, other in machine.rebuilds.items() if name != node}
    return replace(machine, rebuilds=others if result is None else {**others, node: result})


def needs_full_copy(machine: Machine, node: NodeName) -> bool:
    """Return whether the node's WAL differs from the primary's under the same timeline number.

    pg_rewind cannot find where such histories diverge, so the node needs a full copy.
    """
    return _shares_timeline_number(machine, node) or node in machine.memory.forked


def _shares_timeline_number(machine: Machine, node: NodeName) -> bool:
    """Return whether the node was promoted separately to the primary's timeline or a later one.

    With the same timeline number, the node's WAL cannot be told from the primary's by position,
    although the two contain different commits.
    """
    measurement = machine.divergences.get(node)
    divergence = None if measurement is None else measurement.divergence
    return divergence is not None and divergence.timeline >= machine.memory.timeline
