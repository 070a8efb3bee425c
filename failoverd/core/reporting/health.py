"""Decide whether a node passes a load balancer's health check.

The checks have the meaning that Patroni gives them. setup/health_responder.sh implements the same
checks on a database host. Source: Patroni documentation, "Patroni REST API".
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.core.diagnosis.diagnosis import GONE
from failoverd.core.facts.cluster import Instant, Lsn, NodeName, Outcome, ServerFacts
from failoverd.core.state import states
from failoverd.core.state.jobs import RECORDED, Job
from failoverd.core.state.machine import Machine


class CheckKind(enum.StrEnum):
    PRIMARY = "primary"
    REPLICA = "replica"
    READ_ONLY = "read-only"
    SYNC = "sync"
    READ_ONLY_SYNC = "read-only-sync"
    ASYNC = "async"
    HEALTH = "health"


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """The parameters of one health check request from a load balancer.

    The lag limits and tags apply only to standbys.
    """

    kind: CheckKind
    max_lag_bytes: int | None = None
    max_lag_ms: int | None = None
    tagged: bool = False
    """Whether the request filters by a Patroni tag. No standby matches, as none has tags."""


Positions = Sequence[tuple[Instant, Lsn]]
"""The primary's recent WAL positions, oldest first, each with the time it was first seen."""

MAX_POSITIONS = 600

_ADMIT_PRIMARY = frozenset({CheckKind.PRIMARY, CheckKind.READ_ONLY, CheckKind.READ_ONLY_SYNC})
_NOT_ACCEPTING = frozenset({Outcome.REFUSED, Outcome.STARTING_UP, Outcome.SHUTTING_DOWN})
_AFTER_FENCE = (states.Electing, states.Salvaging, states.Promoting, states.Confirming)


def record_position(positions: deque[tuple[Instant, Lsn]], machine: Machine) -> None:
    """Add the primary's WAL position to its history, from which lag in seconds is computed."""
    lsn, at = machine.memory.primary_lsn, machine.memory.primary_lsn_at
    if lsn is None or at is None:
        return
    while positions and positions[-1][1] > lsn:  # a new primary can start further back
        positions.pop()
    if not positions or positions[-1][1] < lsn:
        positions.append((at, lsn))


def why_check_fails(
    check: HealthCheck, machine: Machine, node: NodeName, positions: Positions
) -> str:
    """Return why a node fails a load balancer's health check, or "" if it passes."""
    server = machine.view.server(node)
    if server is not None and machine.memory.is_of_another_cluster(server):
        return "this server belongs to another cluster"
    if server is None and not _is_presumed_up(machine, node):
        return "PostgreSQL does not answer"
    if check.kind is CheckKind.HEALTH:
        return ""
    if node in machine.jobs and machine.jobs[node].job in RECORDED:
        return "this node has been fenced or replaced"
    if server is not None and server.in_recovery:
        return _why_standby_fails(check, machine, node, server) or _why_lag_fails(
            check, machine, server, positions
        )
    return _why_writer_fails(check, machine, node)


def _is_presumed_up(machine: Machine, node: NodeName) -> bool:
    """Return whether a primary that did not answer this daemon may still serve applications.

    A failed check makes the load balancer drop every session, so one lost probe must not cause it.
    """
    return (
        node == machine.memory.primary
        and machine.looked_at
        and not machine.in_procedure
        and not machine.writers
        and machine.diagnosis not in GONE
        and machine.primary_report.fresh.outcome not in _NOT_ACCEPTING
    )


def _why_writer_fails(check: HealthCheck, machine: Machine, node: NodeName) -> str:
    if node != machine.memory.primary:
        return "this node is writable, but is not the confirmed primary"
    if isinstance(machine.state, _AFTER_FENCE):
        return "this node is being replaced"
    return "" if check.kind in _ADMIT_PRIMARY else "this node is the primary"


def _why_standby_fails(
    check: HealthCheck, machine: Machine, node: NodeName, server: ServerFacts
) -> str:
    job = machine.jobs.get(node)
    synchronous = is_synchronous(machine, node)
    wants_sync = check.kind in (CheckKind.SYNC, CheckKind.READ_ONLY_SYNC)
    failures = (
        (check.kind is CheckKind.PRIMARY, "this node is a standby"),
        (node == machine.memory.primary, "the expected primary is running as a standby"),
        (
            job is not None and job.job is Job.DIVERGED,
            "this standby has diverged from the primary's timeline",
        ),
        (node in machine.memory.forked, "this standby's WAL history differs from the primary's"),
        (server.position_unknown, "this standby has not streamed since it started"),
        (node in machine.memory.maintenance, "this standby is in maintenance"),
        (check.tagged, "the request asks for a Patroni tag, and failoverd does not support tags"),
        (
            (wants_sync or check.kind is CheckKind.ASYNC) and not _is_streaming(machine, server),
            "this standby is not streaming, or the primary does not answer",
        ),
        (wants_sync and not synchronous, "this standby is asynchronous"),
        (check.kind is CheckKind.ASYNC and synchronous, "this standby is synchronous"),
    )
    return next((reason for failed, reason in failures if failed), "")


def _is_streaming(machine: Machine, server: ServerFacts) -> bool:
    """Return whether the standby is streaming and the primary answered its last probe."""
    primary = machine.view.server(machine.memory.primary)
    streams = server.receiver is not None and server.receiver.streams
    return streams and primary is not None and not primary.in_recovery


def is_synchronous(machine: Machine, node: NodeName) -> bool:
    """Return whether the primary reports the standby as synchronous or as part of a quorum."""
    primary = machine.view.server(machine.memory.primary)
    name = machine.memory.name_on_primary(node)
    return primary is not None and any(
        sender.sync_state in ("sync", "quorum") and sender.application_name == name
        for sender in primary.senders
    )


def _why_lag_fails(
    check: HealthCheck, machine: Machine, server: ServerFacts, positions: Positions
) -> str:
    if check.max_lag_bytes is None and check.max_lag_ms is None:
        return ""
    earlier, replayed = _positions_for_lag(machine, server, positions), server.replayed_lsn
    if not earlier or replayed is None:
        return "the standby's replication lag is unknown"
    lag_bytes = max(earlier[-1][1], server.received_lsn or replayed) - replayed
    if check.max_lag_bytes is not None and lag_bytes > check.max_lag_bytes:
        return f"the standby's replication lag is {lag_bytes} bytes, above the requested limit"
    if check.max_lag_ms is None:
        return ""
    lag_s = _lag_s(server, replayed, earlier)
    if lag_s is None:
        return "the standby's replication lag is unknown"
    return (
        f"the standby's replication lag is {lag_s * 1000:.0f} ms, above the requested limit"
        if lag_s * 1000 > check.max_lag_ms
        else ""
    )


def standby_lag_s(machine: Machine, node: NodeName, positions: Positions) -> float | None:
    """Return a standby's lag in seconds for a health check like `?lag=5s`, or None if unknown."""
    server = machine.view.server(node)
    if server is None or server.replayed_lsn is None:
        return None
    earlier = _positions_for_lag(machine, server, positions)
    return _lag_s(server, server.replayed_lsn, earlier) if earlier else None


def _positions_for_lag(machine: Machine, server: ServerFacts, positions: Positions) -> Positions:
    """Return the primary's past WAL positions against which to measure a standby's lag.

    The result is empty if the standby is not streaming.
    """
    if not _is_streaming(machine, server):
        return ()
    # A position that the primary reached after the standby was probed is not lag.
    return [(at, lsn) for at, lsn in positions if at <= server.seen_at]


def _lag_s(server: ServerFacts, replayed: Lsn, positions: Positions) -> float | None:
    """Return a standby's lag: the age in seconds of the oldest WAL that it has not replayed.

    A standby that has caught up with an idle primary has zero lag. The age comes from the primary's
    recorded WAL positions. If the standby is behind all of them, the age of its last replayed
    commit is used, but at least the age of the oldest position.
    """
    if replayed < positions[0][1]:
        known_s = server.seen_at - positions[0][0]
        return None if server.replay_lag_s is None else max(known_s, server.replay_lag_s)
    return next((server.seen_at - at for at, lsn in positions if lsn > replayed), 0.0)
