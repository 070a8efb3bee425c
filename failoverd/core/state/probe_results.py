"""Record the results of a round of probes in the cluster state, and diagnose the primary."""

from collections.abc import Mapping

from failoverd.core.diagnosis.commit_stall import track_commit_stall
from failoverd.core.diagnosis.diagnosis import PrimaryView, diagnose
from failoverd.core.diagnosis.impostors import detect_impostor
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.observation import observe
from failoverd.core.diagnosis.outage import track_outage
from failoverd.core.diagnosis.planned_stop import track_planned_stop
from failoverd.core.diagnosis.restored_primary import Jobs, detect_forks, detect_other_restores
from failoverd.core.diagnosis.restores import track_wal
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Policy
from failoverd.core.state.epochs import with_hosts_epoch
from failoverd.core.state.events import Event, Observed
from failoverd.core.state.jobs import RECORDED, Job, NodeJob
from failoverd.core.state.machine import Machine, without_known_loss
from failoverd.fast_replace import replace


def with_view(machine: Machine, event: Event, policy: Policy) -> Machine:
    """Return the cluster state updated with the latest probe results."""
    if not isinstance(event, Observed):
        return machine
    view = seen_since(event.view, machine.memory.primary_since)
    memory = observe(
        _without_waits_before_restart(machine, view),
        view,
        policy,
        is_upgrading=machine.is_upgrading,
    )
    memory = detect_impostor(memory, machine.view, view, policy)
    jobs = _sorted_jobs(machine.jobs)
    memory = detect_forks(machine.memory, memory, view, policy, jobs, is_held=machine.is_held)
    memory = detect_other_restores(memory, view, jobs, machine.promotion_requested)
    memory = track_wal(memory, view, event.keeper, machine.jobs)
    if event.inventory is not None and machine.incident is None:
        memory = replace(memory, inventory=event.inventory)
    if event.lacking_data is not None and machine.incident is None:
        memory = replace(memory, lacking_data=event.lacking_data)
    if event.data_gaps is not None and machine.incident is None:
        memory = replace(memory, data_gaps=event.data_gaps)
    if event.other_collations is not None and machine.incident is None:
        memory = replace(memory, other_collations=event.other_collations)
    report = None if memory.primary is None else view.report(memory.primary)
    if report is not None and machine.incident is None:
        memory = track_planned_stop(memory, report)
    if report is not None and report.round > 0:
        stall = track_commit_stall(PrimaryView(view, memory, policy))
        memory = memory if stall is memory.commit_stall else replace(memory, commit_stall=stall)
    diagnosis = diagnose(view, memory, policy) if report and report.round > 0 else None
    if report is not None and diagnosis is not None:
        outage = track_outage(machine.memory, memory, report, diagnosis, policy)
        if outage is not None and machine.incident is not None:
            outage = replace(outage, incident=machine.incident.epoch)
        memory = memory if outage is memory.outage else replace(memory, outage=outage)
    writable = report is not None and report.writable
    after = replace(
        without_known_loss(machine) if writable else machine,
        view=view,
        memory=memory,
        targets_seen=event.targets,
        keeper_seen=event.keeper,
        diagnosis=diagnosis,
    )
    is_news = memory.highest_epoch > machine.memory.highest_epoch and machine.incident is None
    return with_hosts_epoch(after) if is_news and _has_new_host(machine, view) else after


def _without_waits_before_restart(machine: Machine, view: ClusterView) -> Memory:
    """Forget what a restarted primary was waiting for, so that its downtime does not count."""
    memory, server = machine.memory, view.server(machine.memory.primary)
    if server is None:
        return memory
    earlier = machine.primary_report.last_server
    if earlier is not None and earlier.postmaster_started == server.postmaster_started:
        return memory
    return replace(memory, keeping={}, commit_wait=None)


def _sorted_jobs(jobs: Mapping[NodeName, NodeJob]) -> Jobs:
    return Jobs(
        busy=jobs,
        replaced=[node for node, job in jobs.items() if job.job in RECORDED],
        quarantined=[node for node, job in jobs.items() if job.job is Job.QUARANTINED],
        stranded=[n for n, job in jobs.items() if job.is_stranded and job.job is not Job.REJOINING],
    )


def seen_since(view: ClusterView, instant: Instant) -> ClusterView:
    """Return only the results of probes that began at or after the given time."""
    if all(report.began_at >= instant for report in view.nodes.values()):
        return view
    nodes = {name: report for name, report in view.nodes.items() if report.began_at >= instant}
    return replace(view, nodes=nodes)


def _has_new_host(before: Machine, after: ClusterView) -> bool:
    """Return whether a host answers that this daemon process has not reached before."""
    for name, report in before.view.nodes.items():
        if report.host.facts is None and after.report(name).host.facts:
            # A server usually answers before its host. The host's first probe dates its gate.
            gate = before.gates.get(name)
            was_probed = gate.since if gate else name in before.memory.calibrations
            if report.last_server is None or not was_probed:
                return True
    return False
