"""The sized lease of a synchronous primary, on the default settings (rule 21)."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from failoverd.core.policy import DeadManPolicy
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, default_policy

Planned = Callable[..., Plan]
Scenarios = Iterator[tuple[str, Plan]]
AT = 18.0
"""By then, the full grant of the arming has ended, and each witness has had its hold for long."""
FIRST, STANDBY = "the first node", "a standby"
LOST, ISOLATED = Fault(AT, "host lost", FIRST), Fault(AT, "isolated", FIRST, 18.0, 0)
NO_DAEMON = Fault(AT, "cut from daemon", FIRST, 30.0, 1)
NO_PEERS = Fault(AT, "cut from standbys", FIRST, 30.0)


def short_lease_scenarios(plan: Planned, every: int) -> Scenarios:
    def set_up(*faults: Fault, nodes: int = 2, **changes: object) -> Plan:
        settings = {"agents": ("",) * nodes, "gates": ("attached",) * nodes, "trouble_ends": 60.0}
        settings["promotes_in"] = 0.1
        policy = default_policy(NAMES[:nodes])
        return plan(*faults, **{"policy": policy, "rate_s": 0.25, **settings, **changes})

    for group in (_losses, _harmless, _late_witnesses, _staying_armed):
        for name, scenario in group(set_up, every):
            yield f"short lease: {name}", scenario


def _losses(plan: Planned, every: int) -> Scenarios:
    for n in range(0, 10, every):
        at, nodes = AT + n / 10, 2 + n % 2
        for fault in (LOST, ISOLATED):
            yield f"{fault.kind} {n}", plan(
                replace(fault, at=at), nodes=nodes, seed=n, failovers=1, by=at + 4.5
            )  # fmt: skip
        # The daemon's request to disarm finds the old primary suspended, but not yet killed.
        healed = replace(ISOLATED, lasts=3.7 + n * 0.03)
        yield f"the isolation ends during the promotion {n}", plan(healed, seed=n)
    yield "the previous watcher", plan(ISOLATED, has_old_watchers=True, failovers=1)
    long_ttl = replace(default_policy(NAMES[:2]), dead_man=DeadManPolicy(12.0))
    yield "a long TTL", plan(replace(ISOLATED, lasts=30.0), policy=long_ttl, failovers=1)
    restart = Fault(AT - 4.0, "daemon dies", FIRST, 3.0, 1)
    yield "isolated after a restart of the daemon", plan(restart, ISOLATED, failovers=1)


def _harmless(plan: Planned, every: int) -> Scenarios:
    unharmed = {"is_harmless": True, "failovers": 0}
    for n in range(0, 10, every):
        at = AT + n / 10
        yield f"a cut of 2 s {n}", plan(replace(ISOLATED, at=at, lasts=2.0), seed=n, **unharmed)
        off = Fault(at, "monitor loses power", FIRST, 15.0)
        yield f"no daemon {n}", plan(off, seed=n, **unharmed)
    blind = Fault(AT, "cut from daemon", STANDBY, 5.0, 1)
    yield "the whole network is down", plan(replace(ISOLATED, lasts=5.0), blind, **unharmed)


def _late_witnesses(plan: Planned, every: int) -> Scenarios:
    """A witness grants time after the last renewal, and then loses the primary too."""
    for n in range(0, 12, every):
        later = replace(NO_PEERS, at=AT + 1.0 + n * 0.75)
        yield f"a witness has granted time {n}", plan(NO_DAEMON, later, seed=n, failovers=1)
        # The hold is created again while the watcher goes on asking in its session.
        short, lost = replace(NO_DAEMON, lasts=4.0), replace(NO_DAEMON, at=AT + 5.5 + n * 0.1)
        yield f"the hold is new {n}", plan(short, lost, replace(NO_PEERS, at=AT + 7.0), seed=n)
        # The daemon creates the hold every 5 s, and the watcher takes it only every 2.5 s.
        late = replace(NO_PEERS, at=AT + 7.0 + n * 0.45)
        yield f"the hold is new in a long cut {n}", plan(NO_DAEMON, late, seed=n, failovers=1)
        # The peers let the paused server continue just before their freeze.
        slow = Fault(AT, "slow host actions", STANDBY, 20.0, n % 2)
        healed = replace(NO_PEERS, lasts=3.0 + n * 0.15)
        yield f"the pause ends before the freeze {n}", plan(NO_DAEMON, healed, slow, seed=n)


def _staying_armed(plan: Planned, every: int) -> Scenarios:
    cut, lost = replace(NO_PEERS, lasts=100.0), replace(LOST, at=AT + 80.0)
    yield "lost after a long cut from the standby", plan(
        cut, lost, trouble_ends=120.0, failovers=1, by=lost.at + 6.5
    )  # fmt: skip
    overload = Fault(AT, "slow host", FIRST, 24.0, 1)
    yield "an overloaded host is isolated", plan(
        overload, replace(ISOLATED, at=AT + 22.0, lasts=35.0), has_real_probes=True,
        trouble_ends=80.0,
    )  # fmt: skip
    for n in range(0, 4, every):
        flaps = [replace(ISOLATED, at=AT + n / 4 + 8.0 * k, lasts=6.0) for k in range(4)]
        yield f"a link flaps {n}", plan(*flaps, seed=n, failovers=1, by=AT + 30.0)
        slow = Fault(AT, "slow host", FIRST, 32.0, n)
        lost = replace(LOST, at=AT + 30.0)
        yield f"an overloaded host is lost {n}", plan(
            slow, lost, seed=n, has_real_probes=True, failovers=1
        )  # fmt: skip
