"""Orderly shutdowns of hosts, of which failoverd is told by nobody but the host (rule 34).

Every run must end with all nodes streaming, without an operator.
"""

from dataclasses import replace
from itertools import product

from failoverd.core.policy import Choice, CooldownMode, Mode, Policy, TargetPolicy
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, TARGET, HostLoss, Plan, setup_policy, site_policy
from tests.sim.scenarios.keeper import Planned, Scenarios

AT = 8.0
OFF_S = 10.0
FIRST, STANDBY = "the first node", "a standby"
PRIMARY_REBOOTS = Fault(AT, "shutdown", "writer", OFF_S, 1)
HANDOVER = {"failovers": 1, "handovers": 1}
NO_CHANGE = {"failovers": 0}
STEPS = ("Checkpoint", "Fence", "guard written", "Freeze", "Salvage", "Promote", "Confirm")


def as_set_up(nodes: int = 2, **changes: object) -> Policy:

    return replace(setup_policy(NAMES[:nodes]), **changes)  # type: ignore[arg-type]


def shutdown_plan(
    plan: Planned, *faults: Fault, policy: Policy | None = None, **changes: object
) -> Plan:
    policy = policy or as_set_up()
    count = len(policy.nodes)
    settings = {
        "agents": ("",) * count, "gates": ("attached",) * count, "unattended": True,
        "rate_s": 0.3, "promotes_in": 0.1, "trouble_ends": 60.0,
    }  # fmt: skip
    return plan(*faults, policy=policy, **{**settings, **changes})


def shutdown_scenarios(plan: Planned, every: int) -> Scenarios:
    def planned(*faults: Fault, **changes: object) -> Plan:
        return shutdown_plan(plan, *faults, **changes)  # type: ignore[arg-type]

    for name, scenario in (
        *_single_hosts(planned),
        *_settings(planned),
        *_unfinished_shutdowns(planned),
        *[*_several_hosts(planned)][::every],
        *[*_faults_at_each_step(planned)][::every],
    ):
        yield f"shutdown: {name}", scenario


def _single_hosts(plan: Planned) -> Scenarios:
    patient = as_set_up(rejoin_delay_s=600.0, quick_rejoin=False)
    yield "the primary", plan(PRIMARY_REBOOTS, policy=patient, by=AT + 1.5, **HANDOVER)
    yield "the primary of three", plan(PRIMARY_REBOOTS, policy=as_set_up(3), **HANDOVER)
    slow = Fault(AT - 0.1, "slow host actions", FIRST, 12.0, 1)
    yield "a slow primary", plan(slow, replace(PRIMARY_REBOOTS, lasts=20.0), **HANDOVER)
    yield "no start at boot", plan(PRIMARY_REBOOTS, starts_at_boot=False, **HANDOVER)
    soft = replace(PRIMARY_REBOOTS, kind="soft reboot")
    yield "a soft reboot of the primary", plan(soft, policy=patient, **HANDOVER)
    unannounced = replace(PRIMARY_REBOOTS, kind="unannounced shutdown", lasts=15.0, number=0)
    yield "a host without the unit", plan(unannounced, failovers=1, handovers=0)
    for kind in ("shutdown", "soft reboot"):
        standby = Fault(AT, kind, STANDBY, OFF_S)
        yield f"a standby's {kind}", plan(standby, is_harmless=True, **NO_CHANGE)
    restart = Fault(AT, "clean stop", "writer", 0.5, 1)
    yield "PostgreSQL alone is restarted", plan(restart, **NO_CHANGE)
    away = Fault(AT - 3.0, "power loss", STANDBY, 8.0)
    yield "the only standby is away", plan(away, PRIMARY_REBOOTS, handovers=0)
    absent = Fault(AT - 2.0, "daemon dies", "writer", 20.0, 1)
    yield "no daemon runs", plan(absent, PRIMARY_REBOOTS, **NO_CHANGE)
    cut = Fault(AT - 0.2, "cut from daemon", "writer", 6.0)
    lost = Fault(AT, "host lost", FIRST, step="Fence")
    yield (
        "the host is lost before its fence",
        plan(PRIMARY_REBOOTS, lost, failovers=1, by=AT + 15.0),
    )
    no_ssh = Fault(AT, "ssh broken", STANDBY, 2.0, step="guard written")
    away = replace(PRIMARY_REBOOTS, lasts=40.0)
    yield "the standby is not detached", plan(away, no_ssh, failovers=1, by=AT + 20.0)
    yield "the daemon is cut off", plan(cut, PRIMARY_REBOOTS, handovers=0)


def _settings(plan: Planned) -> Scenarios:
    for nodes, keeper, strict in product((2, 3), (False, True), (False, True)):
        policy = as_set_up(
            nodes, synchronous_managed=True, keeper=keeper, synchronous_strict=strict
        )
        name = f"{nodes} nodes, {'strict' if strict else 'managed'}{', keeper' * keeper}"
        # Without a receiver, the successor could not commit before the reboot is over.
        outcome = NO_CHANGE if (nodes, keeper, strict) == (2, False, True) else HANDOVER
        yield name, plan(PRIMARY_REBOOTS, policy=policy, **outcome)
    for version in (160004, 170005):
        slots = {"policy": as_set_up(keeps_slots=True), "logical_version": version}
        yield f"a slot on {version}", plan(replace(PRIMARY_REBOOTS, at=12.0), **slots, **HANDOVER)
    for name, sites, leaves, outcome in (
        ("a standby in its site", ("east", "west", "east"), False, HANDOVER),
        ("alone in its site", ("east", "west"), False, NO_CHANGE),
        ("alone in its site, which it may leave", ("east", "west"), True, HANDOVER),
    ):
        policy = site_policy(sites, "north", leaves_site=leaves)
        yield name, plan(PRIMARY_REBOOTS, policy=policy, **outcome)
    pooler = as_set_up(targets={TARGET: TargetPolicy(closes=True, pauses=True)})
    yield "behind a pooler", plan(PRIMARY_REBOOTS, policy=pooler, **HANDOVER)
    yield "two daemons", plan(PRIMARY_REBOOTS, daemons=2, lease_s=5.0, **HANDOVER)
    yield "two daemons without etcd", plan(PRIMARY_REBOOTS, daemons=2, unattended=False)
    pause = Fault(AT - 2.0, "order", "pause", OFF_S + 8.0)
    yield "during a pause", plan(pause, PRIMARY_REBOOTS, **NO_CHANGE)
    for mode in (Mode.MANUAL, Mode.OBSERVE):
        yield f"mode {mode}", plan(PRIMARY_REBOOTS, policy=as_set_up(mode=mode), **NO_CHANGE)
    waits = as_set_up(on_clean_stop=Choice.WAIT)
    yield (
        "on_clean_stop is wait",
        plan(replace(PRIMARY_REBOOTS, lasts=5.0), policy=waits, **NO_CHANGE),
    )
    limited = as_set_up(cooldown_mode=CooldownMode.STRICT, max_per_day=1)
    crash, later = Fault(AT, "crash"), replace(PRIMARY_REBOOTS, at=AT + 12.0)
    twice = {"policy": limited, "failovers": 2, "handovers": 1}
    yield "during the cooldown", plan(crash, later, **twice)
    yield "a crash follows", plan(PRIMARY_REBOOTS, replace(crash, at=AT + 18.0), **twice)


def _unfinished_shutdowns(plan: Planned) -> Scenarios:
    for has_stopped, after_s in product((0, 1), (0.02, 0.2, 1.0, 8.0)):
        cancelled = Fault(AT, "shutdown is cancelled", "writer", after_s, has_stopped)
        name = f"cancelled after {after_s} s{' and a stop' * has_stopped}"
        yield name, plan(cancelled, **HANDOVER)
    for has_stopped in (0, 1):
        cancelled = Fault(AT, "shutdown is cancelled", STANDBY, 3.0, has_stopped)
        crash = Fault(AT + 10.0, "crash")
        name = f"a standby's is cancelled{' after a stop' * has_stopped}, then a crash"
        yield name, plan(cancelled, crash, failovers=1, handovers=0)
    resumes = Fault(AT - 1.0, "order", "pause for 5 s")
    hangs, waited = Fault(AT, "shutdown hangs", "writer", 15.0, 1), {"failovers": 1, "handovers": 0}
    yield "it hangs after a stop during a pause", plan(resumes, hangs, **waited)
    unheard = Fault(AT - 0.1, "daemon stalls", "writer", 5.0)
    for number, left in enumerate(("everything", "SSH", "PostgreSQL", "nothing")):
        hangs = Fault(AT, "shutdown hangs", "writer", 25.0, number)
        yield f"it hangs with {left} left", plan(hangs, **HANDOVER)
        yield f"it hangs unheard with {left} left", plan(unheard, hangs, handovers=0)
        yield f"a standby's hangs with {left} left", plan(replace(hangs, whom=STANDBY), **NO_CHANGE)


def _several_hosts(plan: Planned) -> Scenarios:
    quick = replace(PRIMARY_REBOOTS, lasts=7.0)
    for nodes in (2, 3):
        others = (STANDBY, "another standby")[: nodes - 1]
        turns = [replace(quick, whom=whom) for whom in (*others, "writer", "writer")]
        turns.insert(nodes, Fault(AT, "monitor shuts down", lasts=3.0))
        faults = [replace(fault, at=AT + 12.0 * n) for n, fault in enumerate(turns)]
        outcome = {"failovers": 2, "handovers": 2, "trouble_ends": 80.0}
        yield f"{nodes} hosts in turn", plan(*faults, policy=as_set_up(nodes), **outcome)
    for number in range(12):
        policy = as_set_up(2 + number // 2 % 2, keeper=number > 7, synchronous_managed=number > 5)
        everything = Fault(AT, "all shut down", "writer", 20.0, number)
        yield f"all hosts, order {number}", plan(everything, policy=policy, seed=number)
    for after_s in (-1.0, -0.01, 0.01, 0.1, 0.3, 0.5, 1.0):
        standby = Fault(AT + after_s, "shutdown", STANDBY, 9.0)
        outcome = NO_CHANGE if after_s < 0 else {}
        yield f"the standby follows after {after_s} s", plan(PRIMARY_REBOOTS, standby, **outcome)
    for after_s, lasts in product((3.0, 7.2, 8.3, 9.0, 10.0), (6.0, 16.0)):
        second = Fault(AT + after_s, "shutdown", "writer", lasts)
        yield f"its successor follows after {after_s} s for {lasts} s", plan(quick, second)


def _faults_at_each_step(plan: Planned) -> Scenarios:
    second, lost = (
        Fault(AT, "power loss", "writer", 3.0, step="Confirm"),
        HostLoss(AT + 1.5, NAMES[2]),
    )
    three = {"policy": as_set_up(3), "losses": (lost,), "unattended": False, "trouble_ends": 20.0}
    yield "the promoted node reboots, and the third is lost", plan(PRIMARY_REBOOTS, second, **three)
    for step, (name, kind, whom, lasts, number) in product(
        STEPS,
        (
            ("the wait runs out", "its wait runs out", FIRST, 0.0, 0),
            ("PostgreSQL is stopped", "its wait runs out", FIRST, 0.0, 1),
            ("the power goes", "power loss", FIRST, 15.0, 0),
            ("the daemon restarts", "daemon dies", FIRST, 0.5, 1),
            ("the daemon is away", "daemon dies", FIRST, 7.0, 1),
            ("the standby shuts down", "shutdown", STANDBY, 8.0, 0),
        ),
    ):
        fault = Fault(AT, kind, whom, lasts, number, step)
        yield f"{name} at {step}", plan(replace(PRIMARY_REBOOTS, lasts=15.0), fault)
