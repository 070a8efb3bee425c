"""Outages that a cluster configured by `failoverd setup` must survive without an operator."""

import random
from collections.abc import Callable, Iterator
from dataclasses import replace

from failoverd.core.facts.safeguards import Safeguard
from failoverd.core.policy import CooldownMode, OnCrash
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy

Planned = Callable[..., Plan]
AT = 10.0
CRASH = Fault(AT, "crash", "writer")
LOST = Fault(AT, "host lost", "writer")
ISOLATED = Fault(AT, "isolated", "writer", 25.0, 0)
"""An isolation in which applications still reach the primary."""
STANDBYS = ("a standby", "another standby")


def _off(whom: str, lasts: float, at: float = AT) -> Fault:
    return Fault(at, "power loss", whom, lasts)


def _monitor_off(lasts: float, at: float = AT) -> Fault:
    return Fault(at, "monitor loses power", "writer", lasts)


def outages() -> Iterator[tuple[str, tuple[Fault, ...], dict[str, object]]]:
    """Yield the name, the faults and the plan's settings of each ordinary outage."""
    standbys_off = tuple(_off(whom, 5.0) for whom in STANDBYS)
    everything = (_off("writer", 5.0), *standbys_off, _monitor_off(5.0))
    in_time: dict[str, object] = {"failovers": 1, "by": 21.0, "promotes_in": 0.3}
    yield "the primary's host is lost", (LOST,), in_time
    yield "the primary's host is lost under load", (LOST,), {"failovers": 1, "rate_s": 0.03}
    yield "the primary's host boots after a while", (_off("writer", 20.0),), {"failovers": 1}
    yield "the primary is isolated for a while", (ISOLATED,), in_time
    yield "primary and monitor are lost", (LOST, _monitor_off(10.0)), {"failovers": 1}
    yield "a power cut", everything, {}
    yield "a power cut, no start at boot", everything, {"starts_at_boot": False}
    stays_off = (LOST, *standbys_off, _monitor_off(5.0))
    yield "a power cut, the primary stays off", stays_off, {"failovers": 1}
    yield "a standby crashes", (Fault(AT, "crash", "a standby"),), {"failovers": 0}
    falls_behind = (_off("a standby", 10.0), Fault(AT + 5.0, "WAL removed"))
    yield "a standby's WAL is removed while it is away", falls_behind, {"failovers": 0}
    alone = (*(Fault(AT, "host lost", whom) for whom in STANDBYS), replace(CRASH, at=AT + 3.0))
    yield "the primary crashes without standbys", alone, {"failovers": 0}
    again = (CRASH, replace(CRASH, at=25.0))
    yield "the new primary crashes during the cooldown", again, {"failovers": 1}
    yield "every server crashes", (Fault(AT, "all crash"),), {}
    old_first = (
        _off("writer", 17.0),
        _off("writer", 17.0, 25.0),
        _off("another standby", 17.0, 25.0),
        _monitor_off(17.0, 25.0),
    )
    yield "a replaced primary boots first after a power cut", old_first, {"trouble_ends": 50.0}


def unattended_scenarios(plan: Planned, every: int) -> Iterator[tuple[str, Plan]]:
    def as_set_up(*faults: Fault, nodes: int = 2, **changes: object) -> Plan:
        settings: dict[str, object] = {
            "policy": setup_policy(NAMES[:nodes]),
            "agents": ("",) * nodes,
            "gates": ("attached",) * nodes,
            "unattended": True,
        }
        return plan(*faults, **{**settings, **changes})

    for name, faults, settings in outages():
        yield f"unattended: {name}", as_set_up(*faults, **settings)
        yield f"unattended, two standbys: {name}", as_set_up(*faults, nodes=3, **settings)
        leased = {**settings, "daemons": 2, "lease_s": 5.0, "by": None}
        yield f"unattended, two daemons: {name}", as_set_up(*faults, **leased)
    yield from _power_cuts(as_set_up, every)
    yield from _sequences(as_set_up, every)
    yield from _inherited_proofs(as_set_up, every)
    yield from _losses_during_reverts(as_set_up)
    yield from _restarts(as_set_up)
    yield from _power_offs(as_set_up)
    yield from _removed_gates(as_set_up)
    yield from _storms(as_set_up, every)


def _storms(plan: Planned, every: int) -> Iterator[tuple[str, Plan]]:
    """Yield overlapping faults that have cost more seconds than they must."""
    cut_off = Fault(AT, "isolated", "a standby", 35.0, 1)
    settings = {"failovers": 0, "trouble_ends": 50.0}
    for kind in ("daemon stops", "daemon dies"):
        for after_s in (-1.0, 0.1, 3.0):
            away = Fault(AT + after_s, kind, "writer", 6.0, 1)
            yield (
                f"storm: the {kind} {after_s} s after an isolation, then the primary reboots",
                plan(cut_off, away, _off("writer", 6.0, away.at + 1.0), serves_at=25.0, **settings),
            )
    site_off = (_monitor_off(16.0, AT + 3.0), _off("writer", 16.0, AT + 3.0))
    yield "storm: an isolation, then a power cut", plan(cut_off, *site_off, **settings)
    for n in range(0, 12, every):
        # The daemon may have asked the standby to promote, and only its journal knows that.
        at = round(AT + 0.15 + n * 0.02, 2)
        dies, hidden = Fault(at, "daemon dies", "writer", 3.0, 1), replace(cut_off, at=at, lasts=15)
        yield (
            f"storm: the daemon dies and the candidate is isolated at {at}",
            plan(CRASH, dies, hidden, seed=n, promotes_in=0.02),
        )
    slow_rejoin = Fault(AT + 2.0, "slow host actions", "the first node", 3.0, 1)
    for n in range(0, 6, every):
        lost = replace(LOST, at=AT + 4.5 + n * 0.25)
        yield (
            f"storm: the successor is lost at {lost.at}, while the old primary's rejoin ends",
            plan(CRASH, slow_rejoin, lost, promotes_in=0.3, failovers=2, by=lost.at + 15.0),
        )


def _removed_gates(plan: Planned) -> Iterator[tuple[str, Plan]]:
    removed = Fault(AT, "gate removed", "writer", 40.0)
    # The monitor is off during the boot, so that only the gate could stop a second primary.
    outage = (_off("writer", 16.0, AT + 12.0), _monitor_off(6.0, AT + 26.0))
    yield (
        "unattended: the gate is removed, then its host is off",
        plan(removed, *outage, trouble_ends=52.0),
    )
    for part in Safeguard:
        without = replace(removed, kind=f"{part} removed")
        name = f"unattended: the safeguard {part} is removed, then its host is off"
        yield name, plan(without, *outage, trouble_ends=52.0)
    yield (
        "unattended: the gate is removed, then the primary crashes",
        plan(removed, replace(CRASH, at=AT + 12.0), failovers=1),
    )
    yield (
        "unattended: the gate is reinstalled, then its host is off",
        plan(replace(removed, lasts=5.0), replace(LOST, at=AT + 15.0), failovers=1),
    )


def _power_cuts(plan: Planned, every: int) -> Iterator[tuple[str, Plan]]:
    for n in range(0, 24, every):
        cut = Fault(AT, "power cut", "writer", (4.0, 12.0, 25.0)[n % 3], n)
        settings = {"seed": n, "nodes": 2 + n // 12, "starts_at_boot": n % 4 < 2}
        yield f"unattended: hosts boot in order {n}", plan(cut, **settings)
        during = Fault(round(AT + 0.16 + n * 0.015, 3), "power cut", "writer", 4.0, n)
        yield (
            f"unattended: a power cut during a failover, at {during.at}",
            plan(CRASH, during, promotes_in=0.02, **settings),
        )
        reboot = Fault(AT, "reboot", "writer", 0.5 + n)
        yield (
            f"unattended: the primary's host reboots in {reboot.lasts} s",
            plan(reboot, **settings),
        )


def _sequences(plan: Planned, every: int) -> Iterator[tuple[str, Plan]]:
    """Yield runs of four random outages, each of which has time to be repaired."""
    kinds = ("crash", "all crash", "power loss", "power cut", "reboot", "isolated")
    for n in range(0, 12, every):
        rng = random.Random(n)
        faults = [
            Fault(
                AT + 35.0 * k + rng.random(),
                rng.choice(kinds),
                rng.choice(("writer", "writer", "a standby")),
                rng.uniform(1.0, 16.0),
                rng.randrange(60),
            )
            for k in range(4)
        ]
        settings = {"nodes": 2 + n % 2, "starts_at_boot": n % 3 > 0, "trouble_ends": 140.0}
        yield (
            f"unattended: four outages in a row {n}",
            plan(*faults, seed=n, rate_s=0.6, **settings),
        )


def _inherited_proofs(plan: Planned, every: int) -> Iterator[tuple[str, Plan]]:
    for n in range(0, 12, every):
        dies = Fault(round(AT - 1.0 + n * 0.9, 1), "daemon dies", "writer", 0.5, 1)
        yield f"isolated, and the daemon restarts at {dies.at}", plan(ISOLATED, dies, seed=n)
        deposed = replace(dies, kind="cut from etcd", lasts=9.0)
        yield (
            f"isolated, and the leader changes at {dies.at}",
            plan(ISOLATED, deposed, seed=n, daemons=2, lease_s=5.0),
        )
    stops = Fault(AT + 1.5, "daemon stops", "writer", 8.0)
    yield "a host is lost, and the daemon is stopped", plan(LOST, stops, failovers=1)
    for delay_s in (0.001, 0.3, 0.9):
        soon = replace(stops, at=AT + delay_s, lasts=4.0)
        for fault in (LOST, ISOLATED):
            name = f"{fault.kind}, and the daemon is stopped {delay_s} s later"
            yield name, plan(fault, soon, failovers=1)
    for n in range(0, 12, every):
        # The link fails before the last probe, the request to disarm, or its answer.
        early = replace(stops, at=round(AT - 0.002 - n * 0.01, 3), lasts=4.0)
        yield (
            f"the daemon is stopped at {early.at}, then an isolation",
            plan(early, ISOLATED, seed=n),
        )
    # In the following runs, the switch is not running when the primary is isolated.
    isolated = replace(ISOLATED, at=78.0)
    yield (
        "the switch disarms itself, and the primary is isolated",
        plan(_monitor_off(70.0), isolated, failovers=0, trouble_ends=110.0, rate_s=0.6),
    )
    overridden = Fault(AT + 6.0, "gate overridden", "the first node")
    yield (
        "the gate is overridden, and the primary is isolated after the daemon has seen it",
        plan(_monitor_off(10.0), _off("writer", 1.0), overridden, replace(ISOLATED, at=25.0)),
    )
    yield (
        "no gate, and the primary reboots in isolation while the daemon is away",
        plan(
            ISOLATED, _monitor_off(10.0), _off("writer", 1.0),
            gates=("none", "none"), unattended=False, failovers=0,
        ),
    )  # fmt: skip
    slow = replace(setup_policy(NAMES[:2]), max_unseen_writes_s=25.0)
    slow = replace(slow, dead_man=slow.dead_man and replace(slow.dead_man, ttl_s=20.0))
    restarts = Fault(AT, "daemon dies", "writer", 0.5, 1)
    yield (
        "isolated with a long TTL, and the daemon restarts",
        plan(replace(ISOLATED, lasts=29.0), restarts, policy=slow, failovers=1),
    )


def _losses_during_reverts(plan: Planned) -> Iterator[tuple[str, Plan]]:
    false_alarm = replace(ISOLATED, lasts=5.0)
    for fault in (LOST, ISOLATED):
        again = replace(fault, step="Unguard")
        name = f"unattended: {fault.kind} while a failover is being undone"
        yield name, plan(false_alarm, again, failovers=1, by=31.0, trouble_ends=45.0)


def _restarts(plan: Planned) -> Iterator[tuple[str, Plan]]:
    policy = setup_policy(NAMES[:2])
    prefers = replace(policy, on_crash=OnCrash.RESTART)
    yield "on_crash is restart", plan(CRASH, policy=prefers, failovers=0)
    fails = Fault(AT, "starts fail", "writer", 25.0)
    yield "on_crash is restart, and starts fail", plan(fails, policy=prefers, failovers=1)
    snapshot = Fault(AT, "restored from a snapshot")
    yield "on_crash is restart, and WAL is missing", plan(snapshot, policy=prefers, failovers=1)
    later = replace(LOST, at=30.0)
    yield "a host is lost during the cooldown", plan(CRASH, later, failovers=2)
    strict = replace(policy, cooldown_mode=CooldownMode.STRICT)
    again = replace(CRASH, at=25.0)
    yield "a crash during a strict cooldown", plan(CRASH, again, policy=strict, failovers=1)
    hangs = [Fault(AT + 20.0 * n, "hang", "writer", 19.0) for n in range(5)]
    once = replace(policy, max_per_day=1)
    yield "every primary hangs", plan(*hangs, policy=once, failovers=3, trouble_ends=115.0)
    pause = Fault(AT, "order", "pause", 45.0)
    restarted = Fault(AT + 5.0, "crash and restart", "writer", 1.0)
    yield "a restart during a pause", plan(pause, restarted, failovers=0, trouble_ends=60.0)

    def attended(*faults: Fault, **changes: object) -> Plan:
        return plan(*faults, unattended=False, **changes)

    yield "a standby is stopped deliberately", attended(Fault(AT, "clean stop", "a standby", 20.0))
    yield "a standby fails to start", attended(replace(fails, whom="a standby"))
    away, cautious = _off("a standby", 20.0), replace(policy, restart_without_standbys=False)
    yield (
        "the primary crashes without its standby, and must wait",
        attended(away, replace(CRASH, at=AT + 3.0), policy=cautious),
    )
    promoted = Fault(AT + 1.0, "promoted by hand", "a standby")
    yield (
        "a standby is promoted by hand and lost while the daemon is away",
        attended(_monitor_off(5.0), CRASH, promoted, _off("writer", 20.0, AT + 2.0)),
    )
    unmounted = Fault(AT + 2.0, "data missing", "writer", 20.0)
    yield (
        "a standby is promoted by hand and loses its volume while the daemon is away",
        attended(_monitor_off(5.0), CRASH, promoted, unmounted),
    )
    new = Fault(0.0, "data missing", "a standby", 30.0)
    for name, outage in (
        ("a crash", (CRASH,)),
        ("a power cut", (Fault(AT, "power cut", lasts=5),)),
    ):
        yield f"{name} beside a new, empty node", plan(new, *outage, serves_at=25.0, failovers=0)
    unseen = (_off("a standby", 20.0), replace(CRASH, at=AT + 3.0), replace(pause, at=AT + 6.0))
    yield (
        "a pause while the primary is down and its standby is unreachable",
        attended(*unseen, policy=cautious, trouble_ends=60.0),
    )


def _power_offs(plan: Planned) -> Iterator[tuple[str, Plan]]:
    policy = replace(setup_policy(NAMES[:2]), dead_man=None, max_unseen_writes_s=20.0)

    def with_agent(kind: str, *faults: Fault, **changes: object) -> Plan:
        return plan(*faults, **{"policy": policy, "agents": (kind, kind), **changes})

    yield "powered off, and boots unseen", with_agent(
        "honest", ISOLATED, _off("the first node", 1.0, 22.0), failovers=1
    )  # fmt: skip
    for limit_s in (8.0, 10.0, 10.5, 11.0, 11.5):
        limited = replace(policy, max_unseen_writes_s=limit_s)
        name = f"a slow agent, and {limit_s} s of unseen writes allowed"
        yield name, with_agent("slow", ISOLATED, policy=limited, unattended=False)
    lagging = Fault(5.0, "cut from standbys", "writer", 25.0)
    unstoppable = (Fault(AT, "disk full", "writer", 20.0), Fault(AT, "hang", "writer", 20.0))
    strict = replace(policy, max_data_loss_bytes=300)
    yield "only an agent could stop it, and the standby lags", with_agent(
        "honest", lagging, *unstoppable, policy=strict, unattended=False
    )  # fmt: skip
    for lasts in (5.0, 6.0, 7.0, 8.0):
        yield f"a power-off takes effect late, and the host boots after {lasts} s", with_agent(
            "late", _off("writer", lasts), gates=("none", "none"), starts_at_boot=False,
            unattended=False,
        )  # fmt: skip
    pause = Fault(AT - 3.0, "order", "pause", 5.0)
    yield "isolated while its gate is open", with_agent(
        "honest", pause, ISOLATED, _off("the first node", 1.0, 26.0), gates=("scripted",) * 2
    )  # fmt: skip
