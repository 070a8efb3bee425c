"""Describe the probe results that a journal entry keeps as evidence."""

from collections.abc import Mapping

from failoverd.core.facts.cluster import (
    Cause,
    ClusterView,
    HostReport,
    Look,
    NodeReport,
    Outcome,
    ServerFacts,
)
from failoverd.core.facts.values import Instant
from failoverd.text import on_one_line

SHORT_ERRORS = {Outcome.REFUSED: "connection refused", Outcome.TIMED_OUT: "timeout"}
"""Short texts for the probe failures whose detailed error message adds no information."""


def observation_lines(view: ClusterView, at: Instant) -> tuple[str, ...]:
    """Return one line for each probe of each node, with its age in seconds at the instant `at`."""
    nodes = [
        f"{name}: {line}"
        for name, report in sorted(view.nodes.items())
        for line in _node_lines(report, at)
    ]
    for _, daemon in sorted(view.daemons.items()):
        reaches = "reaches" if daemon.heard else "does not reach"
        nodes.append(
            f"the daemon {daemon.name} {reaches} {daemon.primary}, {_age(daemon.looked_at, at)}"
        )
    return tuple(nodes)


def _node_lines(report: NodeReport, at: Instant) -> list[str]:
    # An old result keeps its line, because `explain` compares the number of lines with the journal.
    server = report.server or report.last_server
    is_stale = server is not None and server.in_recovery and report.write.ended_at < server.seen_at
    looks = [
        ("persistent session", report.held),
        ("new connection", report.fresh),
        ("last test write before it became a standby" if is_stale else "test write", report.write),
        ("local Unix socket", report.host.local_socket),
        ("connection from its host to the primary", report.reach_primary),
    ]
    lines = [_probe_line(what, look, at) for what, look in looks if look.outcome is not _UNTRIED]
    if report.server is not None:
        lines.append(f"{_server_line(report.server)}, {_age(report.server.seen_at, at)}")
    lines += _host_lines(report.host, at)
    if report.cause is not Cause.BEAT:
        lines.append(f"probed {_CAUSES[report.cause]}")
    if report.our_fault:
        lines.append(
            "failoverd itself was delayed, so this probe does not count as a failure of the server"
        )
    return lines


_CAUSES: Mapping[Cause, str] = {
    Cause.SESSION_DIED: "because the persistent session ended",
    Cause.SECOND_LOOK: "a second time to confirm the failure",
    Cause.DOUBT: "because the primary may have failed",
    Cause.NEW_PRIMARY: "because the primary changed",
}


_UNTRIED = Outcome.NOT_TRIED


def _probe_line(what: str, look: Look, at: Instant) -> str:
    detail = on_one_line(look.detail)
    error = f" ({detail})" if detail and not look.ok else ""
    outcome = SHORT_ERRORS.get(look.outcome, f"{look.outcome.words}{error}")
    return f"{what}: {outcome}, {_age(look.ended_at, at)}"


def _age(seen_at: Instant, at: Instant) -> str:
    return f"{max(0.0, at - seen_at):.2f} s earlier"


def _server_line(server: ServerFacts) -> str:
    if not server.in_recovery:
        return f"accepts writes on timeline {server.timeline}, at {server.written_lsn}"
    upstream = "not streaming"
    if server.receiver is not None:
        receiver = server.receiver
        upstream = f"{receiver.status} from {receiver.sender_host}:{receiver.sender_port}"
    elif not server.receiver_readable:
        upstream = "upstream unknown (the monitoring role lacks pg_monitor)"
    return f"standby, received up to {server.received_lsn}, {upstream}"


def _host_lines(host: HostReport, at: Instant) -> list[str]:
    if host.look.outcome is _UNTRIED:
        return []
    facts = host.facts
    if facts is None:
        return [_probe_line("host", host.look, at)]
    running = f"{len(facts.processes)} PostgreSQL processes"
    listening = "listening" if facts.listener else "not listening"
    control = f"control file state {facts.control_state.value!r}"
    if facts.recovering:
        control += f", recovering {facts.recovering}"
    age = _age(facts.seen_at, at)
    return [f"host: {running}, {listening}, {control}, {age}"]
