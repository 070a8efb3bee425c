"""Merge the results of a round of probes (the view) into the `Memory`."""

from failoverd.core.diagnosis.calibration import update_calibrations
from failoverd.core.diagnosis.commit_wait import track_commit_wait
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.node_identity import has_other_version, remember_installation
from failoverd.core.diagnosis.replay import update_replays
from failoverd.core.diagnosis.signs_of_life import count_round
from failoverd.core.diagnosis.streaming import has_missed_failover, streams_directly
from failoverd.core.diagnosis.wal_rate import mean_wal_rate, peak_wal_rate, recent_wal_rates
from failoverd.core.facts.cluster import ClusterView, NodeReport, Slot
from failoverd.core.facts.keeper import is_keeper
from failoverd.core.facts.logical_slots import LOST
from failoverd.core.facts.sync_guarantee import update_guarantee
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.fast_replace import replace


def observe(
    memory: Memory, view: ClusterView, policy: Policy, *, is_upgrading: bool = False
) -> Memory:
    """Return what is remembered about the cluster, updated with the latest probe results."""
    replays = memory.replay_stands
    for report in view.nodes.values():
        memory = _remember_host(memory, report)
        memory = _remember_standby(memory, report, policy)
        if not has_other_version(memory, report, is_upgrading=is_upgrading):
            memory = remember_installation(memory, report)
        replays = update_replays(replays, report)
    since = {
        report.name: memory.writable_since.get(report.name, report.server.seen_at)
        for report in view.nodes.values()
        if report.server is not None and not report.server.in_recovery
    }
    if replays is not memory.replay_stands or since != memory.writable_since:
        memory = replace(memory, replay_stands=replays, writable_since=since)
    if memory.primary is None:
        return memory
    primary = view.report(memory.primary)
    memory = _remember_shutdown(memory, primary)
    if primary.began_at <= memory.primary_since:
        return memory
    if not memory.is_primary_abandoned:
        memory = _remember_primary(memory, primary, policy)
        memory = _remember_application_names(memory, view, policy)
        memory = _remember_checkpoint(memory, primary)
    return count_round(memory, primary, view, policy)


def _remember_shutdown(memory: Memory, primary: NodeReport) -> Memory:
    was_shut_down = memory.shut_down_primary == primary.name and not primary.is_host_staying
    node = primary.name if primary.announces_shutdown or was_shut_down else None
    return memory if node == memory.shut_down_primary else replace(memory, shut_down_primary=node)


def _remember_host(memory: Memory, report: NodeReport) -> Memory:
    calibrations = update_calibrations(memory.calibrations, report)
    if calibrations is not memory.calibrations:
        memory = replace(memory, calibrations=calibrations)
    facts = report.host.facts
    if facts is None:
        return memory
    if facts.epoch > memory.highest_epoch:
        memory = replace(memory, highest_epoch=facts.epoch)
    previous, manager = memory.other_managers.get(report.name, ""), facts.other_manager
    if previous == manager or (not manager and report.server is None):
        # Another failover manager that died together with the server may come back with it.
        return memory
    others = {n: program for n, program in memory.other_managers.items() if n != report.name}
    return replace(memory, other_managers={**others, **({report.name: manager} if manager else {})})


def _remember_standby(memory: Memory, report: NodeReport, policy: Policy) -> Memory:
    server = report.server
    if server is None or not server.in_recovery or server.receiver is None:
        return memory
    if server.system_identifier != memory.system_identifier or not server.timeline:
        return memory
    if report.name in memory.not_upgraded and server.receiver.streams:
        memory = replace(memory, not_upgraded=memory.not_upgraded - {report.name})
    if memory.primary is not None and server.receiver.streams:
        # Only cascading standbys need an entry.
        upstreams = {name: other for name, other in memory.upstreams.items() if name != report.name}
        upstream = policy.node_at(server.receiver.sender_host, server.receiver.sender_port)
        if upstream is not None and upstream not in (memory.primary, report.name):
            # One that missed a failover may stream from the old primary, which has since rejoined.
            # It is recorded under the primary until it has been repointed.
            earlier = memory.upstreams.get(report.name)
            is_astray = earlier == memory.primary or has_missed_failover(memory, report.name)
            upstreams[report.name] = (
                memory.primary if is_astray and earlier != upstream else upstream
            )
        if upstreams != memory.upstreams:
            memory = replace(memory, upstreams=upstreams)
    if memory.standby_timelines.get(report.name) == server.timeline:
        return memory
    return replace(
        memory, standby_timelines={**memory.standby_timelines, report.name: server.timeline}
    )


def _remember_primary(memory: Memory, report: NodeReport, policy: Policy) -> Memory:
    server = report.server
    if server is None or server.in_recovery or memory.is_of_another_cluster(server):
        return memory
    lsn, lsn_at, rate = memory.primary_lsn, memory.primary_lsn_at, memory.peak_wal_rate
    mean_rate, recent_rates = memory.mean_wal_rate, memory.recent_wal_rates
    if server.written_lsn is not None:
        rate = peak_wal_rate(memory, server, server.written_lsn, policy)
        mean_rate = mean_wal_rate(memory, server, server.written_lsn)
        recent_rates = recent_wal_rates(memory, server, server.written_lsn, policy)
        lsn, lsn_at = server.written_lsn, server.seen_at
    waits_from = None if server.may_skip_wait else server.written_lsn
    guarantee = update_guarantee(
        memory.promise, server.synchronous_standby_names, server.senders, waits_from
    )
    return replace(
        memory,
        system_identifier=server.system_identifier,
        timeline=max(memory.timeline, server.timeline),
        version=server.version,
        seen_healthy=memory.seen_healthy
        or (report.serves and (report.write.ok or not policy.write_check)),
        promise=guarantee and replace(guarantee, bypasses=server.sync_bypasses),
        # Omit the values that change on every probe, so that they do not cause journal writes.
        slots=tuple(_lasting_part(slot) for slot in server.slots if not slot.temporary),
        invalidated_slots=frozenset(s.name for s in server.slots if s.wal_status == LOST),
        required=server.limits or memory.required,
        commit_wait=track_commit_wait(memory, server, policy),
        primary_lsn=lsn,
        primary_lsn_at=lsn_at,
        peak_wal_rate=rate,
        mean_wal_rate=mean_rate,
        recent_wal_rates=recent_rates,
    )


def _lasting_part(slot: Slot) -> Slot:
    retains_nothing = not (slot.logical or slot.active) and slot.retained_bytes is None
    status = LOST if slot.wal_status == LOST or retains_nothing else ""
    return replace(slot, wal_status=status, retained_bytes=None, plugin="")


def _remember_checkpoint(memory: Memory, report: NodeReport) -> Memory:
    """Advance the primary's known position to the last checkpoint that its host reports.

    This gives a lower bound to a daemon that starts while the primary is already dead.
    """
    facts = report.host.facts
    if facts is None or facts.system_identifier != memory.system_identifier:
        return memory
    if facts.checkpoint_lsn is None or facts.seen_at < (memory.primary_lsn_at or 0.0):
        return memory
    if memory.primary_lsn is not None and memory.primary_lsn >= facts.checkpoint_lsn:
        return memory
    return replace(memory, primary_lsn=facts.checkpoint_lsn)


def _remember_application_names(memory: Memory, view: ClusterView, policy: Policy) -> Memory:
    """Identify each standby's WAL sender by its address, which other receivers may share."""
    primary, hosts = view.server(memory.primary), [node.host for node in policy.nodes.values()]
    if primary is None or primary.in_recovery or memory.is_of_another_cluster(primary):
        return memory
    identified = dict(memory.application_names)
    for name, node in policy.nodes.items():
        names = {
            sender.application_name
            for sender in primary.senders
            if sender.client_address == node.host
            # A client that has reported no position yet may still turn out to be a backup tool.
            and sender.flush_lsn is not None
            and not (
                is_keeper(sender.application_name) or sender.is_copy_client or sender.is_logical
            )
        }
        if name in names:
            identified[name] = name
        elif (
            len(names) == 1
            and hosts.count(node.host) == 1
            and _is_connected(name, memory, view, policy)
        ):
            identified[name] = names.pop()
    if identified == memory.application_names:
        return memory
    return replace(memory, application_names=identified)


def _is_connected(node: NodeName, memory: Memory, view: ClusterView, policy: Policy) -> bool:
    """Return whether a standby streams from the primary, although no sender had its name before.

    Its report could otherwise be from just before it stopped. If standbys share a name, the
    recorded progress does not tell which of them is away.
    """
    assert memory.primary is not None
    report, name = view.report(node), memory.name_on_primary(node)
    namesakes = (p for n, p in memory.keeping.items() if memory.name_on_primary(n) == name)
    is_later = node not in memory.keeping or any(
        progress.away_since is not None and progress.away_since <= report.began_at
        for progress in namesakes
    )
    is_new = node not in memory.application_names
    return (is_new or is_later) and streams_directly(report, memory.primary, policy)
