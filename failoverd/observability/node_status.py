"""Builds one node's part of the status document."""

from collections.abc import Iterable
from dataclasses import replace

from failoverd.core.commands.rebuild import why_copy_blocks_commits
from failoverd.core.commands.stopping_standby import (
    commits_would_hang,
    stop_warning,
    why_not_to_stop_yet,
)
from failoverd.core.diagnosis.consumer_slots import consumer_slots
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.diagnosis.node_identity import changed_identity
from failoverd.core.diagnosis.replay import backlog_bytes, backlog_sentence
from failoverd.core.diagnosis.signs_of_life import last_heard_by
from failoverd.core.facts.cluster import SILENT, GateState, NodeReport, Outcome, ServerFacts, Slot
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.safeguards import GATE_PARTS
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.crash_restart_safety import down_facts, why_not_restart
from failoverd.core.policy import Policy
from failoverd.core.reporting.advice import why_node_is_out
from failoverd.core.reporting.pending_effects import pending_maintenance
from failoverd.core.reporting.recovery import Hold, hold_of, hold_text
from failoverd.core.routing.health import is_synchronous
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Watching
from failoverd.observability.documents import (
    DivergenceStatus,
    MaintenanceStatus,
    NodeStatus,
    ProgressStatus,
    RebuildStatus,
    RestartStatus,
)
from failoverd.observability.ongoing_problems import Ongoing
from failoverd.observability.problems.standbys import current_restart, is_stale, replication_of


def _is_stopped_by_switch(report: NodeReport) -> bool:
    facts = report.host.facts
    return not report.heard and facts is not None and facts.dead_man == FIRED


def _last_error(report: NodeReport) -> str:
    """Return the last error in the log of a server that is down, if that could be the cause."""
    facts = report.host.facts
    if report.heard or facts is None or facts.dead_man == FIRED:
        return ""
    # An error that was read while the server ran explains a stalled stream, and not its stop.
    return "" if facts.processes and not report.host_of_now else facts.last_error


def node_status(
    name: NodeName, machine: Machine, now: Now, policy: Policy, ongoing: Ongoing
) -> NodeStatus:
    report = machine.view.report(name)
    server, position = report.server, None
    if server is not None:
        position = server.received_lsn if server.in_recovery else server.written_lsn
    follows, primary = _upstream_of(server, policy), machine.view.server(machine.memory.primary)
    upstream = None if follows is None else machine.view.nodes.get(NodeName(follows))
    job = machine.jobs.get(name)
    needs_setup = machine.awaits_upgrade(name) or machine.must_be_added_again(name)
    hold = None if needs_setup else hold_of(machine, name)
    status: NodeStatus = {
        "address": f"{policy.nodes[name].host}:{policy.nodes[name].port}",
        "site": policy.nodes[name].site,
        "up": report.heard,
        "role": current_role(report, machine.view.nodes.values(), machine),
        "expected_primary": name == machine.memory.primary,
        "held": str(report.held.outcome),
        "fresh": str(report.fresh.outcome),
        "detail": report.fresh.detail or report.held.detail,
        "timeline": server.timeline if server is not None else None,
        "lsn": None if position is None else str(position),
        "lag_bytes": lag_bytes(report, machine),
        "lag_s": ongoing.replay_lag_s(name, server) if server and server.in_recovery else None,
        "synchronous": is_synchronous(machine, name),
        "sync_state": _sync_state(name, machine),
        "replay_lag_bytes": _replay_lag_bytes(report, machine),
        "version": None if server is None else "{}.{}".format(*divmod(server.version, 10_000)),
        "pending_restart": [] if server is None else list(server.pending_restart),
        "last_role": _last_role(report, machine),
        "stale": is_stale(machine, name, now, policy),
        "lag_is_current": primary is not None and not primary.in_recovery,
        "upstream_is_up": upstream is None or _is_heard(upstream, report, machine, policy),
        "replay_backlog_bytes": backlog_bytes(server),
        "replay": backlog_sentence(server, machine.memory.replay_stands.get(name)),
        "replay_paused": server is not None and server.replay_paused,
        "replication_fault": replication_of(machine, name, policy, ongoing).fault,
        "follows": follows,
        "receiver": server.receiver.status if server is not None and server.receiver else None,
        "slots": [
            {
                "name": slot.name,
                "active": slot.active,
                "wal_status": slot.wal_status,
                "retained_bytes": slot.retained_bytes,
                "has_consumer": _has_consumer(slot, machine, policy),
            }
            for slot in (server.slots if server is not None else ())
        ],
        "seen_s_ago": round(now.monotonic - report.began_at, 3) if report.round else None,
        "host": str(report.host.look.outcome),
        "host_detail": report.host.look.detail,
        "calibrated": name in machine.memory.calibrations,
        "recovering": report.host.facts.recovering if report.host.facts is not None else "",
        "guard": str(report.host.facts.guard) if report.host.facts is not None else None,
        "other_manager": machine.memory.other_managers.get(name, ""),
        "job": str(job.job) if job is not None else "ok",
        "being_replaced": machine.incident is not None and name == machine.memory.primary,
        "job_detail": job.detail if job is not None else "",
        "way_back": "" if needs_setup else why_node_is_out(machine, name, policy),
        "rejoin_in_s": _rejoin_in_s(job, machine, now) if report.host.look.ok else None,
        "progress": _progress(job),
        "last_rebuild": _last_rebuild(name, machine),
        "divergence": _divergence(machine, name),
        "maintenance": _maintenance(name, machine, policy),
        "stop_warning": stop_warning(machine, name, policy),
        "rebuild_refusal": why_copy_blocks_commits(machine, name, policy) or "",
        "restart": _restart(name, machine, policy),
        "start_gate": _start_gate(name, machine),
        "awaits_upgrade": machine.awaits_upgrade(name),
        "fence_confirmed": job is not None and job.is_confirmed_off,
        "held_by": None if hold is None else str(hold),
        "stands_by": machine.stands_by(name),
        "last_error": _last_error(report),
        "stopped_by_dead_man": _is_stopped_by_switch(report),
        "boot_warning": _boot_warning(report, job, hold),
        "installation": _installation(name, machine),
        "changed": changed_identity(machine.memory, report),
    }
    if (facts := report.host.facts) is not None:
        status["has_responder"] = facts.is_responder_open is not None
    return status


def _boot_warning(report: NodeReport, job: NodeJob | None, hold: Hold | None) -> str:
    """Return what happens if a replaced primary that has no guard boots, or ""."""
    if job is not None and job.job is Job.QUARANTINED and (job.rejoin_at or not report.round):
        return ""  # It is about to rejoin, or no probe has looked for its guard yet.
    if hold is None or hold is Hold.STANDBY_SIGNAL or report.heard:
        return ""
    if hold is Hold.START_GATE and report.host.look.outcome not in (*SILENT, Outcome.NOT_TRIED):
        return ""  # The host has booted, and may be another than the one whose gate was seen.
    return hold_text(report.name, hold)


def _installation(node: NodeName, machine: Machine) -> dict[str, str]:
    detected = None if node in machine.memory.moved else machine.memory.installations.get(node)
    keys = ("data_dir", "bin_dir", "port", "socket_dir", "debian_cluster")
    return {} if detected is None else {key: str(getattr(detected, key)) for key in keys}


def _sync_state(node: NodeName, machine: Machine) -> str | None:
    primary, server = machine.view.server(machine.memory.primary), machine.view.server(node)
    if primary is None or server is None or not server.in_recovery:
        return None
    name = machine.memory.name_on_primary(node)
    states = (sender.sync_state for sender in primary.senders if sender.application_name == name)
    is_async = not primary.synchronous_standby_names or node in machine.memory.upstreams
    return next(states, "async" if is_async else None) or None


def _replay_lag_bytes(report: NodeReport, machine: Machine) -> int | None:
    lag = lag_bytes(report, machine)
    return None if lag is None else lag + backlog_bytes(report.server)


def _restart(node: NodeName, machine: Machine, policy: Policy) -> RestartStatus | None:
    """Return the restart in progress, or the reason why a server that is down is not restarted."""
    restart = current_restart(machine, node)
    if restart is not None and restart.phase is not RestartPhase.RUNNING:
        if restart.phase is RestartPhase.REFUSED and machine.view.report(node).heard:
            return None  # The request was withdrawn because the server is up.
        is_pending = restart.phase in (RestartPhase.REQUESTED, RestartPhase.STARTED)
        failed = max(0, len(restart.failed_starts) - is_pending)
        return {"phase": str(restart.phase), "why": restart.why, "failed_starts": failed}
    is_expected = machine.kept_out(node) or node in machine.memory.maintenance
    if is_expected or machine.in_procedure or down_facts(machine, node) is None:
        return None
    why = why_not_restart(machine, node, policy)
    return {"phase": str(RestartPhase.REFUSED), "why": why, "failed_starts": 0} if why else None


def _start_gate(node: NodeName, machine: Machine) -> str | None:
    """Return the last known state of a node's start gate, even if its host is unreachable.

    The start gate is the script that keeps PostgreSQL from starting as a primary without
    permission.
    """
    gate, facts = machine.gates.get(node), machine.view.report(node).host.facts
    if gate is not None and not gate.missing.isdisjoint(GATE_PARTS):
        return str(GateState.NONE)
    if gate is not None and gate.confirmed:
        return str(GateState.CLOSED if gate.closed else GateState.OPEN)
    return None if facts is None else str(facts.start_gate or GateState.NONE)


def _progress(job: NodeJob | None) -> ProgressStatus | None:
    if job is None or job.progress is None:
        return None
    progress = job.progress
    return {
        "phase": progress.phase,
        "activity": progress.activity,
        "done_bytes": progress.done_bytes,
        "total_bytes": progress.total_bytes,
        "rate_bytes_s": progress.rate_bytes_s,
        "remaining_s": None if progress.remaining_s is None else round(progress.remaining_s, 1),
    }


def _last_rebuild(node: NodeName, machine: Machine) -> RebuildStatus | None:
    """Return how the node's last rebuild ended, unless another one is in progress."""
    result, job = machine.rebuilds.get(node), machine.jobs.get(node)
    if result is None or (job is not None and job.rebuild is not None):
        return None
    damaged_file = None if result.damaged is None else result.damaged.path
    return {
        "succeeded": result.succeeded,
        "sentence": result.sentence,
        "damaged_file": damaged_file,
    }


def _rejoin_in_s(job: NodeJob | None, machine: Machine, now: Now) -> float | None:
    """Return the seconds until the node is automatically rejoined as a standby.

    An automatic rejoin runs only while the primary is healthy.
    """
    waits = machine.diagnosis not in FINE or not isinstance(machine.state, Watching)
    if job is None or job.rejoin_at is None or waits:
        return None
    return round(max(0.0, job.rejoin_at - now.monotonic), 1)


def _maintenance(node: NodeName, machine: Machine, policy: Policy) -> MaintenanceStatus | None:
    window = machine.memory.maintenance.get(node)
    if window is None:
        return None
    return {
        "by": window.by,
        "reason": window.reason,
        "until": window.until,
        "wait": why_not_to_stop_yet(machine, node, policy),
        "commits_would_hang": commits_would_hang(machine, node, policy),
        "pending": list(pending_maintenance(machine, node, policy)),
    }


def _is_heard(upstream: NodeReport, standby: NodeReport, machine: Machine, policy: Policy) -> bool:
    """Return whether a standby's upstream answers failoverd, or at least that standby."""
    if upstream.heard or upstream.name != machine.memory.primary:
        return upstream.heard
    return last_heard_by(standby, upstream, machine.memory, policy) is not None


def _upstream_of(server: ServerFacts | None, policy: Policy) -> str | None:
    """Return the server's upstream: a node name, or an address if it is not a configured node."""
    receiver = server.receiver if server is not None else None
    if receiver is None or not receiver.sender_host:
        return None
    where = (receiver.sender_host, receiver.sender_port)
    named = (name for name, node in policy.nodes.items() if (node.host, node.port) == where)
    return next(named, f"{where[0]}:{where[1]}")


def _divergence(machine: Machine, node: NodeName) -> DivergenceStatus | None:
    """Return the WAL that only this node has, if it has been measured."""
    count = machine.divergences.get(node)
    if count is None or count.divergence is None:
        return None
    divergence = count.divergence
    return {
        "against": divergence.against,
        "timeline": divergence.timeline,
        "commits": divergence.commits,
        "wal_bytes": divergence.wal_bytes,
        "complete": divergence.complete,
        "running": divergence.running,
        "sentence": divergence.sentence,
        "fork": str(divergence.fork),
        "commands": list(divergence.commands),
    }


def _role_of(report: NodeReport) -> str:
    if report.server is None:
        return "unknown"
    return "standby" if report.server.in_recovery else "primary"


def current_role(report: NodeReport, reports: Iterable[NodeReport], machine: Machine) -> str:
    """Return the role in a node's latest probe, or "unknown" if its replacement has outdated that.

    A replaced primary's last probe may precede its fence. Counting it beside its successor would
    report a split brain during a switchover. Any other pair of primaries stays visible.
    """
    server, memory = report.server, machine.memory
    if server is None or server.in_recovery:
        return _role_of(report)
    is_superseded = any(
        (other.name in machine.promotion_requested or report.began_at < memory.primary_since)
        and server.seen_at < memory.writable_since.get(other.name, other.server.seen_at)
        for other in reports
        if other.name != report.name and other.server is not None and other.writable
    )
    return "unknown" if is_superseded else "primary"


def lag_bytes(report: NodeReport, machine: Machine) -> int | None:
    """Return the bytes by which a standby trails the primary's last known position, or None."""
    server = report.server
    if server is None or not server.in_recovery or server.received_lsn is None:
        return None
    if machine.memory.primary_lsn is None or machine.memory.may_have_lost_commits(report.name):
        return None
    if machine.is_upgrading and machine.hold and machine.hold.has_stopped:
        return None  # The upgrade's tools restart the old server, and write WAL of their own.
    return max(0, machine.memory.primary_lsn - server.received_lsn)


def _has_consumer(slot: Slot, machine: Machine, policy: Policy) -> bool:
    is_lasting = slot.retained_bytes is not None and not slot.temporary
    return is_lasting and bool(consumer_slots([slot], machine.memory, policy.nodes))


def _last_role(report: NodeReport, machine: Machine) -> str:
    """Return the role in which the node was last seen, by a probe or by its promotion."""
    server, memory = report.server or report.last_server, machine.memory
    if report.name == memory.primary and server and server.seen_at < memory.primary_since:
        server = replace(server, in_recovery=False)
    return _role_of(replace(report, server=server))
