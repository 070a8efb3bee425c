"""Decide which nodes a load balancer, pooler or DNS name should send reads to (the read pool).

A standby may serve reads if it passes the `/replica` health check (health.py), is not delayed, and
has a known lag within the limit. The pool is not journaled: it follows from the journaled cluster
state, and a daemon that restarts or takes over reads the current members from the load balancer.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.diagnosis.diagnosis import GONE, Diagnosis
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.policy import Mode, Policy
from failoverd.core.routing.health import (
    CheckKind,
    HealthCheck,
    Positions,
    standby_lag_s,
    why_check_fails,
)
from failoverd.core.state import states
from failoverd.core.state.jobs import RECORDED
from failoverd.core.state.machine import Machine, mode_of

ENTRY_SHARE = 0.5
"""The fraction of the lag limit that a standby must be within to start serving reads.

This is below 1 so that a standby near the limit is not added and removed over and over.
"""

REENTRY_S = 5.0
"""How long a standby that stopped serving reads must stay healthy before it serves them again."""

CATCH_UP_S = 30.0
"""How long a standby may keep serving reads while it reconnects and catches up after a failover."""


@dataclass(frozen=True, slots=True)
class ReadPolicy:
    """The settings for routing reads through one load balancer, pooler or DNS name."""

    max_lag_s: float
    falls_back: bool
    """Whether reads are sent to the primary while no standby is able to serve them."""


@dataclass(frozen=True, slots=True)
class Member:
    """A standby in the pool of nodes that serve reads."""

    answered_at: Instant
    fit_at: Instant
    """When the standby was last known to be within the lag limit for reads.

    During a failover its lag cannot be measured, so it counts as being within the limit.
    """
    catching_up: bool = False
    """Whether the standby's lag has yet to come back within the limit after a failover."""


@dataclass(frozen=True, slots=True)
class ReadPool:
    """The nodes that should serve reads, and the history that is needed to update that set."""

    standbys: Mapping[NodeName, Member] = field(default_factory=dict[NodeName, Member])
    fallback: NodeName | None = None
    """The primary, or the node being promoted, if it serves reads because no standby can."""
    excluded: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """For each standby that does not serve reads, the reason why not."""
    unfit_at: Mapping[NodeName, Instant] = field(default_factory=dict[NodeName, Instant])
    """For each standby that stopped serving reads, when it was last unhealthy or lagging."""

    @property
    def nodes(self) -> frozenset[NodeName]:
        return frozenset(self.standbys if self.fallback is None else {self.fallback})


def may_route_reads(machine: Machine, policy: Policy) -> bool:
    """Return whether this daemon may change which nodes serve reads now."""
    observing = mode_of(machine, policy) is Mode.OBSERVE and not machine.in_procedure
    paused = isinstance(machine.state, states.Paused)
    return not (observing or paused or machine.view.journal_failing)


def resume_pool(
    routed: Collection[NodeName], machine: Machine, now: Instant, policy: Policy
) -> ReadPool | None:
    """Rebuild the pool of nodes that serve reads from a redirect target's current routing.

    `routed` holds the nodes to which the target, such as HAProxy, already sends reads. Return None
    until every node has been probed.
    """
    if not all(machine.view.report(node).round for node in policy.nodes):
        return None
    return ReadPool({node: Member(now, now) for node in routed})


def next_pool(
    pool: ReadPool,
    machine: Machine,
    positions: Positions,
    now: Instant,
    policy: Policy,
    readers: ReadPolicy,
) -> ReadPool:
    """Return the nodes that should serve reads, based on the latest probes."""
    standbys: dict[NodeName, Member] = {}
    excluded: dict[NodeName, str] = {}
    unfit_at = dict(pool.unfit_at)
    for node in sorted(policy.nodes.keys() - {machine.memory.primary}):
        member, reason = pool.standbys.get(node), _why_barred(machine, node)
        lag_s = standby_lag_s(machine, node, positions)
        if member is not None and not reason:
            fit = lag_s is not None and lag_s <= readers.max_lag_s
            member = _updated_member(member, machine, node, now, fit=fit)
            if _stays_in_pool(member, machine, lag_s, now, policy):
                standbys[node] = member
                continue
        limit_s = readers.max_lag_s * (ENTRY_SHARE if member is None else 1.0)
        reason = reason or _why_lag_is_unfit(machine, node, lag_s, limit_s)
        if reason:
            excluded[node] = reason
            if member is not None or node in unfit_at:
                unfit_at[node] = now
        elif node in unfit_at and now - unfit_at[node] < REENTRY_S:
            excluded[node] = (
                "this standby will get read queries again once it has been healthy for"
                f" {REENTRY_S:g} s"
            )
        else:
            standbys[node] = Member(now, now)
            unfit_at.pop(node, None)
    fallback = _fallback(pool, machine) if readers.falls_back and not standbys else None
    excluded = {node: reason for node, reason in excluded.items() if node != fallback}
    return ReadPool(standbys, fallback, excluded, unfit_at)


def _is_replaced(machine: Machine, node: NodeName) -> bool:
    return node in machine.jobs and machine.jobs[node].job in RECORDED


def _why_barred(machine: Machine, node: NodeName) -> str:
    """Return why the node must stop serving reads at once, regardless of its lag, or else ""."""
    server = machine.view.server(node)
    if (
        server is None
        and not _is_replaced(machine, node)
        and node not in machine.promotion_requested
    ):
        return ""  # A lost probe is tolerated for a while.
    if server is not None and server.apply_delay_ms:  # Its lag is intended, but is still lag.
        return "this is a delayed standby (recovery_min_apply_delay)"
    return why_check_fails(HealthCheck(CheckKind.REPLICA), machine, node)


def _why_lag_is_unfit(machine: Machine, node: NodeName, lag_s: float | None, limit_s: float) -> str:
    if machine.view.server(node) is None:
        return "PostgreSQL does not answer"
    if lag_s is None:
        return (
            "the standby's replication lag is unknown: this standby is not streaming, or the"
            " primary does not answer"
        )
    return (
        ""
        if lag_s <= limit_s
        else f"the standby's replication lag is {lag_s:.1f} s, above the limit of {limit_s:g} s"
    )


def _primary_answers(machine: Machine) -> bool:
    return machine.memory.primary is not None and machine.primary_report.writable


def _is_failing_over(machine: Machine) -> bool:
    """Return whether the standbys have no primary to stream from, or are being given a new one."""
    if isinstance(machine.state, states.Blocked) and _primary_answers(machine):
        return False
    is_down = machine.diagnosis in GONE or machine.diagnosis is Diagnosis.RECOVERING
    return is_down or machine.in_procedure or machine.is_redirecting or not machine.looked_at


def _updated_member(
    member: Member, machine: Machine, node: NodeName, now: Instant, *, fit: bool
) -> Member:
    """Update the record of a standby that serves reads, using the standby's latest probe.

    A failed probe is ignored while this daemon itself is cut off from the cluster.
    """
    blind = machine.diagnosis is Diagnosis.BLIND
    if blind or machine.view.server(node) is not None:
        member = replace(member, answered_at=now)
    if blind or _is_failing_over(machine):
        return replace(member, fit_at=now, catching_up=True)
    return replace(member, fit_at=now, catching_up=False) if fit else member


def _stays_in_pool(
    member: Member, machine: Machine, lag_s: float | None, now: Instant, policy: Policy
) -> bool:
    """Return whether a standby in the read pool keeps serving reads.

    Unknown lag is tolerated briefly, because a standby loses its stream before the failure of the
    primary is diagnosed.
    """
    unfit_s = now - member.fit_at
    if now - member.answered_at > policy.threshold_s:
        return False
    if member.catching_up or not _primary_answers(machine):
        return unfit_s <= CATCH_UP_S
    return unfit_s <= (policy.threshold_s if lag_s is None else 0.0)


def _fallback(pool: ReadPool, machine: Machine) -> NodeName | None:
    """Return the node that serves reads while no standby qualifies, if there is one."""
    primary, state = machine.memory.primary, machine.state
    if machine.in_procedure and machine.promotion_requested:
        # The standby being promoted will serve reads as the primary, so keep its sessions open.
        serving = sorted(machine.promotion_requested & pool.nodes)
        return next((node for node in serving if not _is_replaced(machine, node)), None)
    if primary is None or _is_replaced(machine, primary) or machine.other_writers:
        return None
    is_fencing = isinstance(state, states.Fencing) and state.preparation is states.Preparation.DONE
    if is_fencing or (isinstance(state, states.Starting) and state.resuming):
        return None
    fails = why_check_fails(HealthCheck(CheckKind.PRIMARY), machine, primary)
    return None if fails else primary
