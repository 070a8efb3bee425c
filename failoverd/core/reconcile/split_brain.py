"""Handle a split brain: find the stale primary, fence it, and measure the WAL that only it has.

failoverd automatically fences only a node that the journal records as fenced, replaced or restored,
or that someone has promoted beside a primary which goes on committing. It never fences a node
merely because its timeline number is lower. The stale node's divergent WAL is measured in every
mode, since reading it changes nothing.
"""

from collections.abc import Collection, Iterator
from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.cluster import ControlState, HostFacts
from failoverd.core.facts.commits import SLOW_COMMIT_S
from failoverd.core.facts.divergence import DivergenceCount
from failoverd.core.facts.losses import Commits
from failoverd.core.facts.values import Epoch, NodeName, Timeline
from failoverd.core.failover.adoption import is_promoted_by_daemon
from failoverd.core.policy import Mode, OnSplitBrain, Policy
from failoverd.core.state.effects import MeasureDivergence
from failoverd.core.state.jobs import RECORDED, Job, NodeJob
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Blocked, Suspect, Watching
from failoverd.text import listed, they

REFRESH_S = 10.0
"""The shortest time between two measurements of a node that still writes. Each reads its WAL."""
_IN_RECOVERY = frozenset({ControlState.IN_ARCHIVE_RECOVERY, ControlState.SHUT_DOWN_IN_RECOVERY})


def stale_writers(machine: Machine) -> dict[NodeName, NodeName]:
    """Map each node on the losing side of a split brain to the node whose writes are valid.

    A node loses if the journal records it as fenced or replaced. Among other writable nodes, the
    confirmed primary is assumed to win, because it has the clients, and otherwise the highest
    timeline. That assumption is used to measure the losers' extra WAL, but never to fence them.
    """
    stale: dict[NodeName, NodeName] = {}
    primary = machine.memory.primary
    writers = machine.writers
    if primary is not None and primary in writers:
        stale = {
            n: primary for n, job in machine.jobs.items() if job.job in RECORDED and n != primary
        }
    unknown = [name for name in writers if name not in stale]
    if len(unknown) < 2:
        return stale
    # A daemon that has never seen its primary healthy cannot vouch for it.
    confirmed = primary if machine.memory.seen_healthy else None
    kept = max(unknown, key=lambda n: (n == confirmed, timeline_of(machine, n), n == primary, n))
    return {**stale, **{name: kept for name in unknown if name != kept}}


def timeline_of(machine: Machine, node: NodeName) -> Timeline:
    """Return the node's timeline: the highest that SQL or its control file has reported.

    A standby's control file lags until its next restartpoint.
    """
    report = machine.view.report(node)
    facts = report.host.facts
    # The control file of a node that crashed right after its promotion has the old timeline too.
    server = report.server or (
        report.last_server if node in machine.memory.unaccounted_nodes else None
    )
    from_sql = server.timeline if server is not None else Timeline(0)
    from_control_file = facts.control_timeline if facts is not None else Timeline(0)
    is_standby = facts is not None and facts.control_state in _IN_RECOVERY
    received = machine.memory.standby_timelines.get(node, 0) if is_standby else 0
    return Timeline(max(from_sql, from_control_file, received))


def measure_divergence_effects(machine: Machine) -> Iterator[MeasureDivergence]:
    """Yield the actions that measure the extra WAL on a stale primary or a diverged standby.

    It is measured when that node is first seen, at growing intervals while the node keeps
    writing, and once more when it has stopped.
    """
    if machine.in_procedure or not isinstance(machine.state, (Watching, Suspect, Blocked)):
        return
    for node, against in sorted((_diverged_standbys(machine) | stale_writers(machine)).items()):
        report, other_timeline = machine.view.report(node), timeline_of(machine, against)
        facts, server = report.host.facts, report.server
        if facts is None or not report.host.look.ok:
            continue
        if server is not None and server.in_recovery and server.timeline == other_timeline:
            continue  # It is a standby now, so its WAL on that timeline came from the other node.
        is_rebuilt = node in machine.jobs and machine.jobs[node].rebuild is not None
        if is_rebuilt and machine.jobs[node].begun:
            continue  # Its directory may already hold the copy, such as an older backup.
        was_standby = is_rebuilt or facts.control_state in _IN_RECOVERY
        if was_standby and timeline_of(machine, node) == other_timeline:
            continue  # It is such a standby, and has been stopped.
        previous = machine.divergences.get(node, DivergenceCount())
        unmeasured = previous.divergence is None or previous.divergence.against != against
        was_running = previous.divergence is not None and previous.divergence.running
        ended = was_running and not may_write(facts) and facts.seen_at > previous.at
        refresh_s = max(REFRESH_S, (previous.at - machine.entered_at) / 4)
        is_outdated = was_running and facts.seen_at - previous.at >= refresh_s
        if previous.retry_at is None and (unmeasured or ended or is_outdated):
            own_timeline = timeline_of(machine, node)
            yield MeasureDivergence(node, against, own_timeline, other_timeline, previous.attempt)


def _diverged_standbys(machine: Machine) -> dict[NodeName, NodeName]:
    """Map each standby that a rejoin would rewind to the primary."""
    primary = machine.memory.primary
    if primary is None or primary not in machine.writers:
        return {}
    return {
        node: primary
        for node, job in machine.jobs.items()
        if job.job is Job.DIVERGED and not job.is_stranded and node not in machine.memory.forked
    }


def may_write(facts: HostFacts) -> bool:
    """Return whether the host shows processes of a server that is not in recovery."""
    return bool(facts.processes) and facts.control_state is ControlState.IN_PRODUCTION


def update_split_brain(machine: Machine, policy: Policy) -> Machine:
    """Open or close the split-brain incident from the latest poll, and fence stale nodes."""
    for node in machine.divergences.keys() - machine.jobs.keys():
        is_kept = node == machine.memory.primary and node not in stale_writers(machine)
        if is_kept or streams_on(machine.view.server(node), machine.memory):
            # The node follows the primary again or was adopted, so its measurement is obsolete.
            remaining = {n: count for n, count in machine.divergences.items() if n != node}
            machine = replace(machine, divergences=remaining)
    return _fence_replaced_nodes(_open_or_close_incident(machine, policy), policy)


def _open_or_close_incident(machine: Machine, policy: Policy) -> Machine:
    """Open an incident with a new number when a split brain begins, and close it when it ends."""
    if machine.split_brain:
        # Adopting a primary discards the probe results, which does not end the split brain.
        are_probed = all(machine.view.report(node).round for node in policy.nodes)
        over = are_probed and not machine.several_write and not _awaits_measurement(machine)
        return replace(machine, split_brain=Epoch(0)) if over else machine
    seen = machine.diagnosis is Diagnosis.SPLIT_BRAIN or machine.memory.primary is None
    if not seen or not machine.several_write:
        return machine
    number = machine.next_epoch
    writers = machine.writers
    jobs = {
        n: replace(job, epoch=number) if n in writers and job.job in RECORDED else job
        for n, job in machine.jobs.items()
    }
    # Discard earlier measurements, so that they are repeated and appear in this incident's report.
    kept = {n: count for n, count in machine.divergences.items() if n not in writers}
    machine = _without_measurements_of(machine, stale_writers(machine))
    return replace(machine, split_brain=number, epoch=number, jobs=jobs, divergences=kept)


def _without_measurements_of(machine: Machine, nodes: Collection[NodeName]) -> Machine:
    """Stop measuring what earlier failovers have lost on nodes that accept writes again.

    Their disks no longer show where their WAL ended then. The split brain's report counts it all.
    """
    losses = tuple(
        replace(loss, has_written_since=True)
        if loss.old_primary in nodes and loss.commits in (Commits.UNKNOWN, Commits.SUSPECTED)
        else loss
        for loss in machine.memory.losses
    )
    machine = replace(machine, memory=replace(machine.memory, losses=losses))
    return machine.with_losses_to_measure(
        loss for loss in machine.losses_to_measure if loss.node not in nodes
    )


def _awaits_measurement(machine: Machine) -> bool:
    """Return whether a stale primary was still writing when its diverged WAL was last measured.

    If so, the measurement must be repeated before the split-brain incident is closed.
    """
    return any(
        count.divergence is not None
        and count.divergence.running
        and node in machine.jobs
        and machine.view.report(node).host.look.ok
        for node, count in machine.divergences.items()
    )


def _fence_replaced_nodes(machine: Machine, policy: Policy) -> Machine:
    """Fence restored nodes that accept writes, and replaced ones if the settings allow it."""
    if not machine.memory.seen_healthy:
        return machine
    if mode_of(machine, policy) is not Mode.AUTOMATIC:
        return machine
    watched = isinstance(machine.state, (Watching, Suspect, Blocked))
    if machine.diagnosis is not Diagnosis.SPLIT_BRAIN or not watched:
        return machine
    writers = machine.writers
    if machine.memory.primary not in writers:
        return machine
    why = f"was promoted by hand, and lacks what {machine.memory.primary} has committed since"
    if overtaken := {n: why for n in machine.memory.promoted_nodes if _is_overtaken(machine, n)}:
        forked = {**overtaken, **machine.memory.forked}
        machine = replace(machine, memory=replace(machine.memory, forked=forked))
    is_allowed = policy.on_split_brain is OnSplitBrain.FENCE
    fences = {
        n: NodeJob(Job.OWED_FENCE, machine.epoch)
        for n in machine.other_writers
        if (is_allowed and _is_still_replaced(machine, n)) or _is_restored(machine, n)
    }
    return replace(machine, jobs={**machine.jobs, **fences}) if fences else machine


def _is_overtaken(machine: Machine, node: NodeName) -> bool:
    """Return whether the primary has committed since someone promoted this node (rule 37).

    A commit that still waits for a receiver does not count, and neither does our own test write.
    """
    primary, promoted_by = machine.primary_report, machine.memory.writable_since.get(node)
    activity = None if primary.server is None else primary.server.activity
    if activity is None or promoted_by is None or activity.since < promoted_by:
        return False
    if machine.paused_by is not None or machine.memory.restore is not None:
        return False
    own_commits = primary.write.ended_at > activity.since - SLOW_COMMIT_S
    return activity.commits > own_commits and not is_promoted_by_daemon(machine, node)


def _is_restored(machine: Machine, node: NodeName) -> bool:
    """Return whether an unfenced node has a history of its own, while the primary's is intact."""
    memory = machine.memory
    is_unfenced = node in memory.calibrations and not machine.kept_out(node)
    return is_unfenced and node in memory.forked and memory.restore is None


def _is_still_replaced(machine: Machine, node: NodeName) -> bool:
    """Return whether a former primary still accepts writes on the timeline it had when replaced.

    A later timeline means that it has been promoted since.
    """
    job, server = machine.jobs.get(node), machine.view.server(node)
    if job is None or job.job is not Job.SUPERSEDED or server is None:
        return False
    return server.timeline <= job.timeline


def split_brain_text(machine: Machine) -> tuple[str, str]:
    """Return a description of the writable nodes, and the commands that end the split brain."""
    writers = machine.writers
    each = listed(f"{n} (timeline {timeline_of(machine, n)})" for n in writers)
    why = f"{each} are accepting writes at the same time"
    old = [node for node in writers if node in stale_writers(machine)]
    recorded = [node for node in old if node in machine.jobs and node != machine.memory.primary]
    if recorded and len(recorded) == len(old):
        advice = "; ".join(f"failoverd fence {node}" for node in recorded)
    else:
        keep = next((stale_writers(machine)[node] for node in old), writers[-1])
        others = [node for node in writers if node != keep]
        commands = [f"failoverd fence {node}" for node in others]
        if keep != machine.memory.primary:
            commands.insert(0, f"failoverd adopt {keep}")
        only = f"failoverd report shows the data that only {they(others, 'has', 'have')}"
        advice = f"{' && '.join(commands)}   # {only}"
        if keep == machine.memory.primary and len(others) == 1:
            instead = f"failoverd adopt {others[0]} && failoverd fence {keep}"
            advice += f"; to keep {others[0]} instead: {instead}"
    return why, advice
