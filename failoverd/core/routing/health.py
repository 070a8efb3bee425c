"""Decide whether a node passes a load balancer's health check.

One table of rules serves the routes, the daemon's health ports and the read pool. A node passes
unless a rule applies. health_responder.sh implements the rules that a database host can judge
alone. Source: Patroni documentation, "Patroni REST API".
"""

import enum
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from failoverd.core.diagnosis.diagnosis import GONE
from failoverd.core.diagnosis.standby_condition import Condition, abnormal_conditions, has_stream
from failoverd.core.facts.cluster import Outcome, ServerFacts
from failoverd.core.facts.sync_guarantee import SYNCHRONOUS
from failoverd.core.facts.values import Instant, Lsn, NodeName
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
    streaming: bool = False
    """Whether a standby must be streaming now, as `?replication_state=streaming` demands."""


Positions = Sequence[tuple[Instant, Lsn]]
"""The primary's recent WAL positions, oldest first, each with the time it was first seen."""

MAX_POSITIONS = 600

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


@dataclass(frozen=True, slots=True)
class Question:
    """One health check of one node."""

    check: HealthCheck
    machine: Machine
    node: NodeName

    @property
    def server(self) -> ServerFacts | None:
        return self.machine.view.server(self.node)

    @property
    def job(self) -> Job | None:
        return self.machine.jobs[self.node].job if self.node in self.machine.jobs else None

    @property
    def is_primary(self) -> bool:
        return self.node == self.machine.memory.primary


@dataclass(frozen=True, slots=True)
class Rule:
    """A condition under which a node fails some of the checks."""

    reason: str
    kinds: frozenset[CheckKind]
    applies: Callable[[Question], object]


_ALL = frozenset(CheckKind)
_ROLES = _ALL - {CheckKind.HEALTH}
_SYNC = frozenset({CheckKind.SYNC, CheckKind.READ_ONLY_SYNC})
_ADMIT_PRIMARY = frozenset({CheckKind.PRIMARY, CheckKind.READ_ONLY, CheckKind.READ_ONLY_SYNC})


def _rule_for(condition: Condition) -> Rule:
    return Rule(
        condition.value.refusal, _ROLES, lambda q: condition in abnormal_conditions(q.server)
    )


NODE_RULES = (
    Rule("this server belongs to another cluster", _ALL,
         lambda q: q.server and q.machine.memory.is_of_another_cluster(q.server)),
    Rule("PostgreSQL does not answer", _ALL,
         lambda q: q.server is None and not _is_presumed_up(q.machine, q.node)),
    Rule("this node has been fenced or replaced", _ROLES, lambda q: q.job in RECORDED),
)  # fmt: skip
WRITER_RULES = (
    Rule("this node is writable, but is not the confirmed primary", _ROLES,
         lambda q: not q.is_primary),
    Rule("this node is being replaced", _ROLES,
         lambda q: isinstance(q.machine.state, _AFTER_FENCE)),
    Rule("this node is being restored or upgraded", _ROLES, lambda q: q.machine.hold),
    Rule("this node is the primary", _ROLES - _ADMIT_PRIMARY, lambda _: True),
)  # fmt: skip
STANDBY_RULES = (
    Rule("this node is a standby", frozenset({CheckKind.PRIMARY}), lambda _: True),
    Rule("the expected primary is running as a standby", _ROLES, lambda q: q.is_primary),
    Rule("this standby is being promoted", _ROLES,
         lambda q: q.node in q.machine.promotion_requested),
    Rule("this standby cannot follow the primary", _ROLES,
         lambda q: q.job is Job.DIVERGED),
    Rule("this standby's WAL history differs from the primary's", _ROLES,
         lambda q: q.node in q.machine.memory.forked),
    Rule("this standby has not streamed since it started", _ROLES,
         lambda q: q.server and q.server.position_unknown),
    *(_rule_for(condition) for condition in Condition if condition.value.refusal),
    Rule("this standby is in maintenance", _ROLES,
         lambda q: q.node in q.machine.memory.maintenance),
    Rule("the request asks for a Patroni tag, and failoverd does not support tags", _ROLES,
         lambda q: q.check.tagged),
    Rule("this standby is not streaming", _ROLES,
         lambda q: q.check.streaming and not has_stream(q.server)),
    Rule("this standby is not streaming, or the primary does not answer", _SYNC | {CheckKind.ASYNC},
         lambda q: not _is_streaming(q.machine, q.server)),
    Rule("this standby is asynchronous", _SYNC, lambda q: not is_synchronous(q.machine, q.node)),
    Rule("this standby is synchronous", frozenset({CheckKind.ASYNC}),
         lambda q: is_synchronous(q.machine, q.node)),
)  # fmt: skip


def why_check_fails(
    check: HealthCheck, machine: Machine, node: NodeName, positions: Positions = ()
) -> str:
    """Return why a node fails a load balancer's health check, or "" if it passes."""
    question, server = Question(check, machine, node), machine.view.server(node)
    is_standby = server is not None and server.in_recovery
    for rule in (*NODE_RULES, *(STANDBY_RULES if is_standby else WRITER_RULES)):
        if check.kind in rule.kinds and rule.applies(question):
            return rule.reason
    if server is None or not is_standby or check.kind is CheckKind.HEALTH:
        return ""
    return _why_lag_fails(check, machine, server, positions)


def _is_presumed_up(machine: Machine, node: NodeName) -> bool:
    """Return whether a primary that did not answer this daemon may still serve applications.

    A failed check makes the load balancer drop every session, so one lost probe must not cause it.
    """
    if node != machine.memory.primary or machine.in_procedure or machine.writers:
        return False
    if not machine.looked_at:  # It is up if its promotion was confirmed a moment ago.
        return isinstance(machine.state, (states.Settling, states.Watching))
    outcome = machine.primary_report.fresh.outcome
    return machine.diagnosis not in GONE and outcome not in _NOT_ACCEPTING


def _is_streaming(machine: Machine, server: ServerFacts | None) -> bool:
    """Return whether the standby is streaming and the primary answered its last probe."""
    primary = machine.view.server(machine.memory.primary)
    return has_stream(server) and primary is not None and not primary.in_recovery


def is_synchronous(machine: Machine, node: NodeName) -> bool:
    """Return whether commits wait, and the standby is synchronous or part of a quorum."""
    primary, guarantee = machine.view.server(machine.memory.primary), machine.memory.promise
    if primary is None or (primary.may_skip_wait and not (guarantee and guarantee.kept)):
        return False
    name = machine.memory.name_on_primary(node)
    return any(
        sender.sync_state in SYNCHRONOUS and sender.application_name == name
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
