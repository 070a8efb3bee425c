"""The scenarios that are explored exhaustively, each with its fault budget and settings."""

from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import GateState
from failoverd.core.policy import CooldownMode, DeadManPolicy, Mode, Policy
from tests.explore.node import Budget
from tests.explore.world import TARGET, policy_of

ORDERS = frozenset
ALL_STATES = 500_000
"""More states than any scenario has that is meant to be explored completely."""


@dataclass(frozen=True, slots=True)
class Scenario:
    budget: Budget
    standbys: int = 1
    mode: Mode = Mode.AUTOMATIC
    cooldown_s: float = 5.0
    known: bool = True
    agent: bool = False
    """Whether a fence agent can power off an unreachable host."""
    service: bool = False
    """Whether a service manager starts the servers and can keep an old primary down."""
    target: bool = False
    """Whether a redirect target is closed during the fence and pointed at the new primary."""
    dead_man: bool = False

    rejoin: bool = False
    """Whether an old primary rejoins automatically."""
    gated: bool = False
    """Whether the hosts have start gates, and the settings are those of `setup`."""
    managed: bool = False
    """Whether failoverd manages synchronous replication, as it always does with the keeper."""
    keeper: bool = False
    strict: bool = False
    sites: tuple[str, ...] = ()
    leaves_site: bool = False
    most_states: int = ALL_STATES
    """Where the breadth-first search stops."""

    @property
    def gate(self) -> GateState:
        return GateState.OPEN if self.gated else GateState.NONE

    @property
    def policy(self) -> Policy:
        targets = TARGET if self.target else {}
        on = DeadManPolicy(5.0) if self.dead_man else None
        policy = policy_of(self.standbys, mode=self.mode, cooldown_s=self.cooldown_s)
        policy = replace(policy, can_rejoin=self.rejoin, rejoin_delay_s=2.0)
        nodes = {n: replace(node, has_service=self.service) for n, node in policy.nodes.items()}
        for name, site in zip(sorted(nodes), self.sites, strict=False):
            nodes[name] = replace(nodes[name], site=site)
        policy = replace(policy, leaves_site=self.leaves_site)
        if self.gated:
            policy = replace(
                policy,
                cooldown_mode=CooldownMode.PREFER_RESTART,
                max_unseen_writes_s=10.0,
                restart_without_standbys=True,
                fences_without_host=self.agent,
            )
        if self.budget.stalls:
            policy = replace(policy, max_commit_stall_s=4.0)
        if self.keeper or self.managed:
            policy = replace(
                policy, keeper=self.keeper, synchronous_managed=True, synchronous_strict=self.strict
            )
        return replace(policy, targets=targets, dead_man=on, nodes=nodes)


def _race(budget: Budget, standbys: int = 1) -> Scenario:
    """Return a scenario with leases, which leaves out the aftermath of the failover."""
    return Scenario(replace(budget, has_aftermath=False), standbys, dead_man=True, gated=True)


def _kept(budget: Budget, *, strict: bool = True) -> Scenario:
    """Return a scenario with the keeper, in which a primary that dies takes its disk with it."""
    budget = replace(budget, has_aftermath=False)
    return Scenario(budget, agent=True, keeper=True, strict=strict, most_states=60_000)


def _managed(budget: Budget, *, keeper: bool, standbys: int = 1) -> Scenario:
    """Return a scenario of a cluster from `failoverd setup`, in which a client commits."""
    return Scenario(
        replace(budget, commits=budget.commits or 1), standbys,
        dead_man=True, gated=True, rejoin=True, managed=True, keeper=keeper, most_states=30_000,
    )  # fmt: skip


def _sized(budget: Budget, standbys: int = 1) -> Scenario:
    """Return that cluster with the keeper and a sized lease, up to the end of the failover."""
    budget = replace(budget, has_sized_watchers=True, has_aftermath=False)
    return replace(_managed(budget, keeper=True, standbys=standbys), budget=budget)


def _shutdown(budget: Budget) -> Scenario:
    """Return a scenario of a cluster from `failoverd setup`, in which hosts shut down in order."""
    return Scenario(budget, dead_man=True, gated=True, rejoin=True, most_states=60_000)


SCENARIOS = {
    "a crash, a standby lost, an action that fails": Scenario(
        Budget(crashes=1, standbys_lost=1, failures=1), 2
    ),
    "a crash, and a candidate that hands over to the next": Scenario(
        Budget(crashes=1, failures=2), 2
    ),
    "one crash after the other": Scenario(Budget(crashes=2, restarts=1), 2),
    "a crash, a restart, a lost answer, half a minute of silence": Scenario(
        Budget(crashes=1, restarts=2, lost_answers=1, pauses=1)
    ),
    "a crash, a restart, a failed action, the daemon killed": Scenario(
        Budget(crashes=1, restarts=1, failures=1, kills=1)
    ),
    "a crash and the daemon killed twice": Scenario(Budget(crashes=1, kills=2, lost_answers=1)),
    "a hang that ends, the daemon killed": Scenario(Budget(hangs=1, restarts=1, kills=1), 2),
    "a primary cut off, then crashed": Scenario(Budget(cuts=1, crashes=1, restarts=1)),
    "a host lost and turned off, back before or after the promotion": Scenario(
        Budget(losses=1, restarts=1, failures=1), agent=True
    ),
    "a host lost and turned off, the daemon killed": Scenario(
        Budget(losses=1, restarts=1, kills=1), agent=True
    ),
    "a host isolated with a dead-man, back before or after the promotion": Scenario(
        Budget(losses=1, restarts=1), dead_man=True
    ),
    "a host isolated with a dead-man, the daemon killed": Scenario(
        Budget(losses=1, kills=1), dead_man=True
    ),
    "a host isolated with a dead-man, a standby lost": Scenario(
        Budget(losses=1, standbys_lost=1), dead_man=True
    ),
    "a host isolated with a dead-man, a pause": Scenario(
        Budget(losses=1, orders=ORDERS({"pause", "resume"})), dead_man=True
    ),
    "a failover by command from a primary with a dead-man": Scenario(
        Budget(orders=ORDERS({"failover"}), failures=1), dead_man=True
    ),
    "a failover by command, an answer lost, the daemon killed": Scenario(
        Budget(orders=ORDERS({"failover"}), lost_answers=1, failures=1, kills=1)
    ),
    "orders while a primary crashes": Scenario(
        Budget(orders=ORDERS({"failover", "vouch"}), crashes=1, failures=1)
    ),
    "a hold that ends with a failover": Scenario(
        Budget(orders=ORDERS({"hold", "failover"}), failures=1)
    ),
    "pauses of every kind": Scenario(
        Budget(orders=ORDERS({"pause", "resume", "pause for 3 s"}), crashes=1, kills=1)
    ),
    "a crash while somebody works on a standby, the daemon killed": Scenario(
        Budget(orders=ORDERS({"maintenance", "maintenance off"}), crashes=1, kills=1)
    ),
    "a manual change, a crash, the daemon killed": Scenario(Budget(hands=1, crashes=1, kills=1)),
    "a crash, and somebody promotes another": Scenario(Budget(crashes=1, hands=1), 2),
    "two manual changes": Scenario(Budget(hands=2)),
    "a manual change and orders": Scenario(Budget(hands=1, orders=ORDERS({"ack", "pause"}))),
    "a manual change, and an operator who adopts and fences": Scenario(
        Budget(hands=1, orders=ORDERS({"adopt", "fence"}), failures=1)
    ),
    "a failover that an operator gives up": Scenario(
        Budget(crashes=1, failures=2, orders=ORDERS({"unfence"}), kills=1)
    ),
    "a new primary that nobody could confirm, and an operator who adopts it": Scenario(
        Budget(crashes=1, failures=1, orders=ORDERS({"adopt"}))
    ),
    "an operator decides": Scenario(
        Budget(orders=ORDERS({"failover"}), crashes=1, failures=1), mode=Mode.MANUAL
    ),
    "nothing is done in observe mode": Scenario(
        Budget(crashes=1, hangs=1, restarts=1, kills=1), mode=Mode.OBSERVE
    ),
    "somebody vouches for what was asked to promote beside": Scenario(
        Budget(crashes=1, failures=2, orders=ORDERS({"vouch"}))
    ),
    "the very beginning": Scenario(
        Budget(orders=ORDERS({"pause", "resume"}), kills=1), known=False
    ),
    "an old primary kept down, an action that fails, the daemon killed": Scenario(
        Budget(crashes=1, failures=1, kills=1), service=True
    ),
    "an old primary kept down, and started by hand": Scenario(
        Budget(crashes=1, hands=1), service=True
    ),
    "applications sent over: a crash, an action that fails, the daemon killed": Scenario(
        Budget(crashes=1, failures=1, kills=1), target=True
    ),
    "applications shut out of a hung primary that comes back": Scenario(
        Budget(hangs=1, restarts=1, failures=1), target=True
    ),
    "a crash, an old primary that comes back, the daemon killed": Scenario(
        Budget(crashes=1, restarts=1, kills=1), rejoin=True
    ),
    "a switchover, a crash, the daemon killed": Scenario(
        Budget(orders=ORDERS({"switchover"}), crashes=1, kills=1), rejoin=True
    ),
    "a switchover, an action that fails, a standby lost": Scenario(
        Budget(orders=ORDERS({"switchover"}), failures=1, standbys_lost=1), rejoin=True
    ),
    "a switchover through a target that is closed, an answer lost": Scenario(
        Budget(orders=ORDERS({"switchover"}), lost_answers=1), target=True, rejoin=True
    ),
    "a switchover, and a manual change": Scenario(
        Budget(orders=ORDERS({"switchover"}), hands=1), rejoin=True
    ),
    "a switchover in a while, cancelled or not": Scenario(
        Budget(orders=ORDERS({"switchover in 3 s", "cancel"}), crashes=1), rejoin=True
    ),
    "a drill": Scenario(Budget(orders=ORDERS({"drill", "cancel"})), rejoin=True),
    "an operator brings it back": Scenario(
        Budget(crashes=1, failures=1, orders=ORDERS({"rejoin"})), rejoin=True
    ),
    "a crash within the cooldown": Scenario(
        Budget(crashes=2, restarts=1, orders=ORDERS({"ack"})), cooldown_s=40.0
    ),
    "gated: a power cut": Scenario(Budget(power_cuts=1), dead_man=True, gated=True),
    "gated: a power cut, the daemon killed": Scenario(
        Budget(power_cuts=1, kills=1), dead_man=True, gated=True
    ),
    "gated: a new node, a power cut, the daemon killed": Scenario(
        Budget(new_nodes=1, power_cuts=1, kills=1, has_aftermath=False), gated=True
    ),
    "gated: a new node, a crash, a standby lost": Scenario(
        Budget(new_nodes=1, crashes=1, standbys_lost=1, has_aftermath=False), 2, gated=True
    ),
    "gated: two power cuts": Scenario(Budget(power_cuts=2), gated=True),
    "gated: a host isolated, the daemon killed": Scenario(
        Budget(losses=1, kills=1), dead_man=True, gated=True
    ),
    "gated: a host powered off and started again, a pause": Scenario(
        Budget(losses=1, restarts=1, orders=ORDERS({"pause", "resume"})), agent=True, gated=True
    ),
    "gated: a crash, a standby lost, an answer lost": Scenario(
        Budget(crashes=1, standbys_lost=1, lost_answers=1), gated=True
    ),
    "lease: an isolated primary reaches its witness again": _race(
        Budget(losses=1, reconnections=1)
    ),
    "lease: a release races with the freeze": _race(Budget(losses=1, reconnections=1, releases=1)),
    "lease: a witness loses its freeze": _race(Budget(losses=1, reconnections=1, lost_freezes=1)),
    "lease: a start by the peers stalls across a failover": _race(
        Budget(losses=1, reconnections=1, stalled_starts=1)
    ),
    "lease: a start by the peers races with a stop": _race(
        Budget(crashes=1, restarts=1, stalled_starts=1)
    ),
    "lease: a start by the peers races with a revert": _race(
        Budget(losses=1, reconnections=1, failures=1)
    ),
    "lease: a switchover, and a start": Scenario(
        Budget(orders=ORDERS({"switchover"}), restarts=1), dead_man=True, gated=True, rejoin=True
    ),
    "lease: a pause, an answer lost, a standby lost": Scenario(
        Budget(orders=ORDERS({"pause"}), lost_answers=1, standbys_lost=1), dead_man=True, gated=True
    ),
    "lease: an image is restored before or after a failover": Scenario(
        Budget(crashes=1, restores=1), gated=True
    ),
    **{
        f"sites: a crash, a standby lost, an action that fails, {across}": Scenario(
            Budget(crashes=1, standbys_lost=1, failures=1),
            2,
            sites=("east", "west", "east"),
            leaves_site=across == "automatic",
        )
        for across in ("manual", "automatic")
    },
    "stall: the daemon killed": _race(Budget(stalls=1, kills=1)),
    "stall: the watcher releases its lease": _race(Budget(stalls=1, releases=1)),
    "stall: an action that fails": _race(Budget(stalls=1, failures=1)),
    "stall: a failover by command": _race(Budget(stalls=1, orders=ORDERS({"failover"}))),
    "shutdown: one host": _shutdown(Budget(shutdowns=1)),
    "shutdown: cancelled": _shutdown(Budget(shutdowns=1, cancellations=1)),
    "shutdown: both hosts": _shutdown(Budget(shutdowns=2, has_aftermath=False)),
    "shutdown: the daemon killed": _shutdown(Budget(shutdowns=1, kills=1, has_aftermath=False)),
    "shutdown: an action that fails": _shutdown(
        Budget(shutdowns=1, failures=1, has_aftermath=False)
    ),
    "shutdown: the power goes": _shutdown(Budget(shutdowns=1, power_cuts=1, has_aftermath=False)),
    "shutdown: a pause": _shutdown(
        Budget(shutdowns=1, orders=ORDERS({"pause"}), has_aftermath=False)
    ),
    "keeper: a crash, the daemon killed": _kept(Budget(commits=1, crashes=1, kills=1)),
    "keeper: a crash, the directory lost": _kept(Budget(commits=1, crashes=1, lost_directories=1)),
    "keeper: a crash, an action that fails": _kept(Budget(commits=1, crashes=1, failures=1)),
    "keeper: a crash, a late reply": _kept(Budget(commits=1, crashes=1, pauses=1)),
    "keeper: the old primary returns": _kept(Budget(commits=1, losses=1, restarts=1)),
    "keeper: managed, a change of the setting in flight": _kept(
        Budget(commits=1, standbys_lost=1, lost_directories=1), strict=False
    ),
    **{
        f"{kind}: {name}": _managed(budget, keeper=kind == "default")
        for kind in ("default", "managed without a keeper")
        for name, budget in {
            "a host isolated": Budget(losses=1),
            "a crash, a standby lost": Budget(crashes=1, standbys_lost=1, restarts=1),
            "a promotion by hand, a crash": Budget(hands=1, crashes=1),
            "a fallback, a host isolated": Budget(begins_with_fallback=True, losses=1),
            "a fallback, a lost answer, a crash, the daemon killed": Budget(
                begins_with_fallback=True, lost_answers=1, crashes=1, kills=1
            ),
        }.items()
    },
    "managed without a keeper: a host isolated, two standbys": _managed(
        Budget(losses=1), keeper=False, standbys=2
    ),
    "sized: an isolated primary returns": _sized(Budget(losses=1, restarts=1)),
    "sized: a commit, an isolated primary returns": _sized(Budget(commits=1, losses=1, restarts=1)),
    "sized: a suspended primary reaches two peers": _sized(Budget(losses=1, reconnections=1), 2),
    "sized: a host isolated, the daemon killed": _sized(Budget(losses=1, kills=1)),
    "sized: a commit, a cut from the standby, a host lost": _sized(
        Budget(commits=1, standby_cuts=1, losses=1)
    ),
    "sized: an overload, a host isolated": _sized(Budget(overloads=1, losses=1)),
    "sized: an overload ends, a cut from the standby, an answer lost": _sized(
        Budget(overloads=1, standby_cuts=1, pauses=1, lost_answers=1)
    ),
    "sized: a fallback, an overload": _sized(
        Budget(begins_with_fallback=True, commits=1, overloads=1)
    ),
    "unmanaged: a commit, a host isolated": replace(
        _managed(Budget(losses=1), keeper=False), managed=False
    ),
}
