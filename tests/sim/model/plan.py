"""Derives a cluster, its settings and its faults from a seed."""

import random
from dataclasses import dataclass, replace

from failoverd.config.models import Cluster
from failoverd.config.policy import to_policy
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.leadership import SHORTEST_TTL_S
from failoverd.core.policy import (
    Choice,
    CooldownMode,
    DeadManPolicy,
    Mode,
    NodePolicy,
    OnCrash,
    Policy,
    TargetPolicy,
)
from tests.sim.faults.catalog import (
    TROUBLE_ENDS,
    Fault,
    draw_faults,
    draw_follower_faults,
    draw_isolation,
    draw_keeper_faults,
    draw_lease_faults,
    draw_outages,
    draw_overloads,
    draw_shutdowns,
    draw_site_faults,
    draw_stalls,
    draw_unfit_standby,
    draw_watcher_faults,
)
from tests.sim.model.postgres import SyncNames

NAMES = tuple(NodeName(name) for name in ("pg1", "pg2", "pg3"))


@dataclass(frozen=True, slots=True)
class HostLoss:
    """The loss of a host with its disk, for the rest of the run."""

    at: float
    node: NodeName | None = None
    """The node, or None for the one that was the last to become the primary by then."""

    def __str__(self) -> str:
        return f"{self.at:.2f} s: {self.node or 'the primary'} is lost for good"


@dataclass(frozen=True, slots=True)
class Plan:
    """Everything about a run that is decided before it starts."""

    seed: int
    faults: tuple[Fault, ...]
    policy: Policy
    sync: SyncNames | None
    agents: tuple[str, ...]
    daemons: int
    rebuilds: bool
    foreign: bool
    rate_s: float
    small: bool = False
    """Whether the last standby has a lower `max_connections` than the primary."""
    large: bool = False
    """Whether the first standby has a higher `max_connections` than the other nodes."""
    recovery_s: float = 0.5
    lease_s: float = 0.0
    """The TTL of the leader's lease, or 0 if the daemons do not elect a leader."""
    promotes_in: float | None = None
    """Seconds from a promotion request to the promotion, or None for a random delay."""
    failovers: int | None = None
    """The number of failovers that must happen, or None if it is not certain."""
    by: float | None = None
    """The time by which those failovers must have happened."""
    gates: tuple[str, ...] = ()
    """Each node's installation, as a key of INSTALLATIONS.

    The default is `none` if a dead-man switch is configured, and otherwise `attached`.
    """
    starts_at_boot: bool = True
    follows_way_back: bool = False
    """Whether the operator goes on after the writes are back, until every node streams."""
    unattended: bool = False
    """Whether the run must end with a primary and streaming standbys, without any operator."""
    trouble_ends: float = TROUBLE_ENDS
    """The time at which faults end at the latest."""
    is_harmless: bool = False
    """Whether the first primary's postmaster must survive the run."""
    serves_at: float | None = None
    """A time at which the first primary must be accepting writes."""
    adds_node: bool = False
    """Whether the last node is missing from the configuration until a fault adds it."""
    keeper_records: int = 10_000
    """The keeper's `max_size`."""
    longest_wait_s: float | None = None
    """The longest time that a commit may wait for a receiver."""
    logical_version: int = 0
    """The PostgreSQL version if the primary has a logical slot, or 0 if it has none."""
    handovers: int | None = None
    """How many of the failovers must be switchovers at a shutdown, or None if it is not certain."""
    losses: tuple[HostLoss, ...] = ()
    has_real_probes: bool = False
    """Whether the leader polls with failoverd/probe itself, instead of with a model of it."""
    has_old_watchers: bool = False
    """Whether the hosts still have the watcher of the previous release."""


@dataclass(frozen=True, slots=True)
class Installation:
    """What `failoverd setup` has left on a host."""

    gate: GateState
    is_attached: bool = False
    has_units: bool = False


INSTALLATIONS = {
    "attached": Installation(GateState.OPEN, is_attached=True, has_units=True),
    "scripted": Installation(GateState.OPEN, is_attached=True),
    "detached": Installation(GateState.OPEN),
    "none": Installation(GateState.NONE),
}
"""`scripted` has a start script instead of systemd."""


RECOVERY_SEEDS = 1_000_000
"""Seeds from this one on add start gates, restarts and power cuts."""
KEEPER_SEEDS = 2_000_000
"""Seeds from this one on add the keeper, `synchronous: strict`, or both."""
SITE_SEEDS = 3_000_000
"""Seeds from this one on put the nodes of a cluster from `failoverd setup` into sites."""
SHUTDOWN_SEEDS = 4_000_000
"""Seeds from this one on shut hosts of a cluster from `failoverd setup` down in order."""
OVERLOAD_SEEDS = 5_000_000
"""Seeds from this one on lock catalogs and slow hosts down, and use the real probes."""
STALL_SEEDS = 6_000_000
"""Seeds from this one on keep the primary from committing, and use the real probes."""
DEFAULT_SEEDS = 7_000_000
"""Seeds from this one on give the default settings to the faults of every earlier range."""
UNFIT_SEEDS = 8_000_000
"""Seeds from this one on also have a standby that gives wrong results, or would stay read-only."""


def setup_policy(names: tuple[NodeName, ...]) -> Policy:
    """Return the policy of an asynchronous cluster with lenient limits, rejoining sooner."""
    return Policy(
        nodes={name: NodePolicy(f"10.0.0.{n}") for n, name in enumerate(names, 1)},
        dead_man=DeadManPolicy(5.0),
        max_data_loss_bytes=128 << 20,
        max_unseen_writes_s=10.0,
        max_commit_stall_s=20.0,
        cooldown_mode=CooldownMode.PREFER_RESTART,
        restart_without_standbys=True,
        can_rejoin=True,
        rejoin_delay_s=3.0,
        quick_rejoin=True,
        rebuilds_automatically=True,
    )


def default_policy(names: tuple[NodeName, ...]) -> Policy:
    """Return the policy of a configuration with the default settings, rejoining sooner."""
    nodes = {name: {"host": f"10.0.0.{n}"} for n, name in enumerate(names, 1)}
    section = {"nodes": nodes, "keeper": {}}
    return replace(to_policy(Cluster.model_validate(section)), rejoin_delay_s=3.0)


def plan_of(seed: int) -> Plan:
    plan = _basic_plan(seed)
    if seed >= UNFIT_SEEDS:
        rng = random.Random(seed * 61 + 43)
        plan = _with_defaults(plan, rng)
        return replace(plan, faults=(draw_unfit_standby(rng), *plan.faults))
    if seed >= DEFAULT_SEEDS:
        return _with_defaults(plan, random.Random(seed * 59 + 41))
    if seed >= STALL_SEEDS:
        rng = random.Random(seed * 53 + 37)
        return replace(_with_overloads(plan, rng), faults=draw_stalls(rng))
    if seed >= OVERLOAD_SEEDS:
        return _with_overloads(plan, random.Random(seed * 47 + 31))
    if seed >= SHUTDOWN_SEEDS:
        return _with_shutdowns(plan, random.Random(seed * 43 + 29))
    if seed >= SITE_SEEDS:
        return _with_sites(plan, random.Random(seed * 41 + 23))
    if seed >= KEEPER_SEEDS:
        return _with_receivers(plan, random.Random(seed * 37 + 19))
    return plan if seed < RECOVERY_SEEDS else _with_recovery(plan, random.Random(seed * 31 + 17))


def site_policy(sites: tuple[str, ...], own_site: str, **changes: object) -> Policy:
    policy = setup_policy(NAMES[: len(sites)])
    nodes = zip(policy.nodes.items(), sites, strict=True)
    in_sites = {name: replace(node, site=site) for (name, node), site in nodes}
    return replace(policy, nodes=in_sites, own_site=own_site, **changes)  # type: ignore[arg-type]


def _with_defaults(plan: Plan, rng: random.Random) -> Plan:
    """Return a cluster as `failoverd setup` leaves it, with the faults of one of the ranges."""
    names = NAMES[: rng.choice((2, 2, 3))]
    policy = replace(default_policy(names), targets=plan.policy.targets)
    theme = rng.choices(
        ("basic", "outages", "receivers", "sites", "shutdowns", "overloads", "stalls"),
        (6, 5, 5, 1, 1, 1, 1),
    )[0]
    match theme:
        case "basic":
            # The first receivers are named and the switch is armed during these three seconds.
            faults = tuple(replace(fault, at=fault.at + 3.0) for fault in plan.faults)
        case "outages":
            faults = draw_watcher_faults(rng, draw_outages(rng, plan.faults))
        case "receivers":
            faults = draw_keeper_faults(rng, plan.faults)
        case "sites":
            sites = ("east", "east", "west")[-len(names) :]
            own_site = rng.choice(("east", "west", "north"))
            nodes = site_policy(sites, own_site).nodes
            policy = replace(default_policy(names), nodes=nodes, own_site=own_site)
            faults = draw_site_faults(rng, plan.faults)
        case "shutdowns":
            faults = draw_shutdowns(rng, plan.faults)
        case "overloads":
            faults = draw_overloads(rng)
        case _:
            faults = draw_stalls(rng)
    return Plan(
        plan.seed, faults, policy, None, ("",) * len(names), 1,
        rebuilds=False, foreign=False, rate_s=0.25, gates=("attached",) * len(names),
        trouble_ends=60.0, keeper_records=rng.choice((24, 10_000, 10_000)),
        has_real_probes=theme in ("overloads", "stalls"), has_old_watchers=plan.seed % 8 == 0,
    )  # fmt: skip


def _with_sites(plan: Plan, rng: random.Random) -> Plan:
    sites = rng.choice(
        (("east", "east", "west"),) * 3 + (("east", "west", "west"), ("east", "west"))
    )
    mode = rng.choice(("unmanaged", "managed", "strict"))
    is_managed = mode != "unmanaged"
    policy = site_policy(
        sites,
        rng.choice(("east", "west", "north", "north")),
        leaves_site=rng.random() < 0.6,
        synchronous_managed=is_managed,
        synchronous_strict=mode == "strict",
        synchronous_from_other_site=is_managed and rng.random() < 0.6,
        keeper=is_managed and rng.random() < 0.4,
    )
    return Plan(
        plan.seed, draw_site_faults(rng, plan.faults), policy, None, ("",) * len(sites), 1,
        rebuilds=False, foreign=False, rate_s=0.25, gates=("attached",) * len(sites),
        trouble_ends=60.0,
    )  # fmt: skip


def _with_overloads(plan: Plan, rng: random.Random) -> Plan:
    names = NAMES[: rng.choice((2, 3, 3))]
    policy = replace(setup_policy(names), synchronous_managed=rng.random() < 0.25)
    if rng.random() < 0.3:
        policy = replace(policy, dead_man=None, max_unseen_writes_s=None)
    return Plan(
        plan.seed, draw_overloads(rng), policy, None, ("",) * len(names), 1,
        rebuilds=False, foreign=False, rate_s=0.25, gates=("attached",) * len(names),
        trouble_ends=60.0, has_real_probes=True,
    )  # fmt: skip


def _with_shutdowns(plan: Plan, rng: random.Random) -> Plan:
    names = NAMES[: rng.choice((2, 2, 3))]
    mode = rng.choice(("unmanaged", "unmanaged", "managed", "strict"))
    policy = setup_policy(names)
    if len(names) == 3 and rng.random() < 0.3:
        sites = rng.choice((("east", "east", "west"), ("east", "west", "west")))
        policy = site_policy(sites, "north", leaves_site=rng.random() < 0.5)
    policy = replace(
        policy,
        mode=plan.policy.mode,
        on_clean_stop=Choice.WAIT if rng.random() < 0.06 else Choice.FAILOVER,
        synchronous_managed=mode != "unmanaged",
        synchronous_strict=mode == "strict",
        keeper=mode != "unmanaged" and rng.random() < 0.5,
        targets=plan.policy.targets,
    )
    is_shared = bool(plan.lease_s) and not policy.keeper
    return Plan(
        plan.seed, draw_shutdowns(rng, plan.faults), policy, None,
        (rng.choice(("", "", "", "honest")),) * len(names), plan.daemons if is_shared else 1,
        rebuilds=False, foreign=False, rate_s=0.25, lease_s=plan.lease_s if is_shared else 0.0,
        gates=("attached",) * len(names), starts_at_boot=rng.random() < 0.8, trouble_ends=60.0,
    )  # fmt: skip


def _with_receivers(plan: Plan, rng: random.Random) -> Plan:
    """Let failoverd manage the synchronous receivers, and add faults that are aimed at them."""
    names = tuple(plan.policy.nodes)[: rng.choice((2, 2, 3))]
    keeper, strict = rng.choices(((True, True), (True, False), (False, True)), (5, 2, 2))[0]
    policy = replace(
        plan.policy,
        nodes={name: plan.policy.nodes[name] for name in names},
        keeper=keeper,
        synchronous_managed=True,
        synchronous_strict=strict,
        synchronous_count=min(rng.choice((1, 1, 1, 2)), len(names) - 1 + keeper),
        can_rejoin=True,
    )
    is_shared = bool(plan.lease_s) and not keeper
    plan = replace(
        plan, policy=policy, sync=None, foreign=False, small=False,
        agents=plan.agents[: len(names)], rate_s=max(0.25, plan.rate_s),
        daemons=plan.daemons if is_shared else 1, lease_s=plan.lease_s if is_shared else 0.0,
        keeper_records=rng.choice((24, 10_000, 10_000)),
    )  # fmt: skip
    plan = _with_recovery(plan, rng) if rng.random() < 0.6 else plan
    return replace(plan, faults=draw_keeper_faults(rng, plan.faults), trouble_ends=60.0)


def _with_recovery(plan: Plan, rng: random.Random) -> Plan:
    """Add a mix of start gates and restart settings, and faults that exercise them."""
    policy, count = plan.policy, len(plan.policy.nodes)
    policy = replace(
        policy,
        dead_man=policy.dead_man or rng.choice((None, DeadManPolicy(5.0), DeadManPolicy(5.0))),
        cooldown_s=rng.choice((policy.cooldown_s, 300.0)),
        cooldown_mode=rng.choice(tuple(CooldownMode)),
        max_unseen_writes_s=rng.choice((None, 10.0, 10.0, 20.0)),
        restart=rng.random() < 0.9,
        restart_without_standbys=rng.random() < 0.6,
        on_crash=OnCrash.RESTART if rng.random() < 0.25 else OnCrash.FAILOVER,
    )
    kinds = rng.choices((("attached",), ("scripted",), tuple(INSTALLATIONS)), (6, 1, 3))[0]
    agent = rng.choice(("", "", "", "honest", "slow", "late", "broken"))
    return replace(
        plan,
        policy=policy,
        faults=draw_watcher_faults(random.Random(plan.seed), draw_outages(rng, plan.faults)),
        agents=(agent,) * count,
        daemons=plan.daemons if plan.lease_s else 1,
        gates=tuple(rng.choice(kinds) for _ in range(count)),
        starts_at_boot=rng.random() < 0.6,
        trouble_ends=60.0,
    )


def _basic_plan(seed: int) -> Plan:
    rng = random.Random(seed)
    faults = draw_faults(rng)
    three = rng.random() < 0.75
    names = NAMES if three else NAMES[:2]
    foreign = three and rng.random() < 0.06
    nodes = {
        name: NodePolicy(
            f"10.0.0.{n}",
            priority=rng.choice((100, 100, 50)),
            never=three and not foreign and name == "pg3" and rng.random() < 0.1,
        )
        for n, name in enumerate(names, 1)
    }
    policy = Policy(
        nodes=nodes,
        mode=rng.choices((Mode.AUTOMATIC, Mode.MANUAL, Mode.OBSERVE), (94, 4, 2))[0],
        cooldown_s=rng.choice((0.001, 5.0, 12.0)),
        max_per_day=rng.choice((1, 2, 10)),
        max_data_loss_bytes=rng.choice((0, 300, 16 << 20, 16 << 20, 16 << 20)),
        on_half_hung=rng.choice((Choice.WAIT, Choice.WAIT, Choice.FAILOVER)),
        half_hung_after_s=6.0,
        on_unwritable=rng.choice((Choice.WAIT, Choice.WAIT, Choice.FAILOVER)),
        recovery_limit_s=rng.choice((8.0, 300.0)),
    )
    others = names[1:]
    sync = rng.choice(
        (
            None,
            None,
            SyncNames(any_of=True, count=1, names=others),
            SyncNames(any_of=False, count=1, names=others),
            SyncNames(any_of=True, count=len(others), names=others),
        )
    )
    if policy.max_data_loss_bytes == 0 and sync is None and rng.random() < 0.7:
        sync = SyncNames(any_of=True, count=1, names=others)
    # A separate random generator keeps the choices above stable for each seed.
    more = random.Random(seed * 104729 + 7)
    policy = replace(
        policy,
        synchronous_managed=more.random() < 0.15 and not foreign,
        synchronous_count=more.choice((1, 1, 2)),
        can_rejoin=more.random() < 0.5,
        rejoin_delay_s=more.choice((1.0, 20.0)),
        quick_rejoin=seed % 3 > 0,
    )
    beside = random.Random(seed * 15485863 + 11)
    if not foreign and beside.random() < 0.3:
        policy, faults = _with_switch_or_target(policy, faults, beside)
    kinds = ("", "", "", "", "honest", "honest", "slow", "broken", "lying")
    plan = Plan(
        seed=seed,
        faults=faults,
        policy=policy,
        sync=None if foreign else sync,
        agents=tuple(rng.choice(kinds) for _ in names),
        daemons=2 if rng.random() < 0.2 else 1,
        rebuilds=rng.random() < 0.7,
        foreign=foreign,
        rate_s=rng.choice((0.1, 0.25, 0.6)),
        small=three and more.random() < 0.06,
    )
    return _with_a_lease(plan, beside)


TARGET = TargetName("haproxy")


def _with_switch_or_target(
    policy: Policy, faults: tuple[Fault, ...], rng: random.Random
) -> tuple[Policy, tuple[Fault, ...]]:
    """Add a dead-man switch, a redirect target or both, usually with faults aimed at them."""
    which = rng.choice(("dead-man", "way", "both"))
    if which != "way":
        policy = replace(policy, dead_man=DeadManPolicy(rng.choice((3.0, 5.0, 5.0, 12.0))))
    if which != "dead-man":
        target = TargetPolicy(closes=rng.random() < 0.6, pauses=rng.random() < 0.3)
        policy = replace(policy, targets={TARGET: target})
    return policy, draw_isolation(rng) if rng.random() < 0.7 else faults


def _with_a_lease(plan: Plan, rng: random.Random) -> Plan:
    """Give some plans several daemons with a lease, and faults between them and the store."""
    if plan.daemons > 1 or rng.random() > 0.15:
        return plan
    # Follower faults also have their own random generator.
    more = draw_follower_faults(random.Random(plan.seed * 32452843 + 13), plan.faults)
    lease_scenarios = draw_lease_faults(rng, plan.faults)
    faults = tuple(sorted((*plan.faults, *lease_scenarios, *more), key=lambda f: f.at))
    ttl_s = rng.choice((SHORTEST_TTL_S, 5.0, 8.0))
    return replace(plan, daemons=rng.choice((2, 2, 3)), lease_s=ttl_s, faults=faults)
