"""Runs in which the cluster changes at one step of an effect, which must notice that itself."""

from dataclasses import replace

from failoverd.core.policy import OnCrash
from tests.sim.faults.catalog import Fault
from tests.sim.model.plan import NAMES, Plan, setup_policy
from tests.sim.scenarios.keeper import DISK_LOST, STANDBY_CUT, Planned, Scenarios, keeper_plan
from tests.sim.scenarios.logical_slots import CRASH as LATE_CRASH
from tests.sim.scenarios.logical_slots import slot_plan
from tests.sim.scenarios.rolling_restarts import rolling_restart_plan

AT = 5.0
OLD, CANDIDATE, OTHER = "the first node", "a standby", "another standby"
CRASH = Fault(AT, "crash")
HANG = Fault(AT, "hang", OLD, 10.0)
OFF = Fault(AT, "power loss", OLD, 12.0)
ISOLATED = Fault(AT, "isolated", OLD, 12.0, 1)
LAGGING = Fault(AT - 1.5, "cut from standbys", OLD, 1.499)
REVOKED = Fault(1.0, "privileges revoked")
HONEST = ("honest",) * 3


def at_step(step: str, kind: str, whom: str, lasts: float = 0.0, number: int = 0) -> Fault:
    return Fault(AT, kind, whom, lasts, number, step)


def effect_scenarios(plan: Planned) -> Scenarios:
    def planned(*faults: Fault, **changes: object) -> Plan:
        """Return a run in which a server that is started answers at once."""
        return plan(*faults, **{"recovery_s": 0.0, "promotes_in": 0.05, **changes})

    for group in (_fences, _freezes, _salvages, _promotions, _confirmations, _starts):
        for name, scenario in group(planned):
            yield f"effects: {name}", scenario


def _fences(plan: Planned) -> Scenarios:
    clone = at_step("stop", "a clone answers", OLD, 3.0)
    restarted = at_step("stop", "crash and restart", OLD)
    yield "another directory is stopped", plan(CRASH, replace(clone, number=1))
    yield (
        "a clone is stopped, the primary answers",
        plan(CRASH, clone, restarted, gates=("none",) * 3, failovers=0),
    )
    yield "a clone is stopped, standbys stream", plan(HANG, clone)
    yield "the guard is removed", plan(CRASH, at_step("guard written", "guard removed", OLD))
    continued = at_step("Fence", "continued", OLD)
    yield "a hang ends before the stop", plan(HANG, continued, failovers=0)
    no_ssh = at_step("Unguard", "ssh broken", OLD, 12.0)
    yield "a hang ends, and the host cannot be asked for a guard", plan(HANG, continued, no_ssh)
    manager = at_step("Fence", "another manager", OLD, 4.0)
    yield "another tool manages the server", plan(CRASH, manager, agents=HONEST)
    for agent in ("broken", "failing command"):
        yield f"the agent is {agent}", plan(ISOLATED, agents=(agent,) * 3, failovers=0)
    no_ssh = at_step("Fence", "ssh broken", OLD, 8.0)
    yield "the agent lies, the host answers", plan(HANG, no_ssh, agents=("lying",) * 3)
    full = at_step("Quarantine", "disk full", OLD, 16.0)
    yield "no guard can be written after a power-off", plan(OFF, full, agents=HONEST)
    run = plan(CRASH, at_step("keep_down", "ssh broken", OLD, 2.0))
    nodes = {name: replace(node, has_service=True) for name, node in run.policy.nodes.items()}
    yield "the service cannot be stopped", replace(run, policy=replace(run.policy, nodes=nodes))


def _freezes(plan: Planned) -> Scenarios:
    yield "a freeze fails", plan(CRASH, at_step("freeze", "half hang", CANDIDATE, 2.0))
    restarted = at_step("stop", "crash and restart", OLD)
    at_thaw = at_step("Thaw", "half hang", CANDIDATE, 2.0)
    yield "a thaw fails", plan(CRASH, restarted, at_thaw, gates=("none",) * 3)
    yield "a repoint fails", plan(CRASH, at_step("follow", "half hang", OTHER, 2.0))
    hangs = at_step("FreezeKeeper", "keeper hangs", OLD, 8.0)
    yield "the keeper hangs", keeper_plan(plan, STANDBY_CUT, DISK_LOST, hangs)


def _salvages(plan: Planned) -> Scenarios:
    yield "WAL is salvaged", plan(LAGGING, CRASH, failovers=1)
    dropped = at_step("wal_receive", "writes dropped", CANDIDATE, 0.6)
    yield "salvaged WAL does not reach the disk", plan(LAGGING, CRASH, dropped)
    yield "the keeper's WAL does not reach the disk", keeper_plan(
        plan, STANDBY_CUT, DISK_LOST, dropped, failovers=1
    )  # fmt: skip
    unreadable = at_step("SalvageSlots", "WAL unreadable", OLD)
    yield "a slot cannot be read", slot_plan(plan, 160004, LATE_CRASH, unreadable, failovers=1)


def _promotions(plan: Planned) -> Scenarios:
    powered_on = at_step("Promote", "powered on", OLD)
    yield "the old primary is powered on", plan(OFF, powered_on, agents=HONEST)
    writes = at_step("Promote", "standby started read-write", OTHER)
    yield "another standby writes before the promotion", plan(CRASH, writes)
    for kind in ("thawed by hand", "another cluster", "last writes vanish"):
        changed = at_step("Promote", kind, CANDIDATE, 2.0, 3)
        yield f"the candidate changes: {kind}", plan(CRASH, changed)
    yield "the promotion outlasts the proof", plan(CRASH, promotes_in=36.0)
    stalls = at_step("promote", "daemon stalls", OLD, 33.0)
    yield "the promotion request is delayed", plan(CRASH, stalls)
    deposed = at_step("Promote", "leadership ends", OLD)
    for seed in range(3):
        name = f"the lease ends during a promotion, seed {seed}"
        yield name, plan(CRASH, deposed, daemons=2, lease_s=5.0, seed=seed)
    yield "the role may not promote", keeper_plan(plan, REVOKED, LATE_CRASH, failovers=1)
    hangs = at_step("promote", "hang", CANDIDATE, 30.0)
    no_ssh = at_step("retire", "ssh broken", CANDIDATE, 3.0)
    yield "a hung candidate cannot be retired", plan(CRASH, hangs, no_ssh)
    reboots = at_step("promote", "power loss", CANDIDATE, 10.0)
    yield "a promotion completes during the backoff", plan(CRASH, reboots, promotes_in=36.0)


def _confirmations(plan: Planned) -> Scenarios:
    writes = at_step("Promote", "standby started read-write", CANDIDATE)
    yield "the candidate writes on the old timeline", plan(CRASH, writes)
    for kind in ("disk full", "another cluster"):
        changed = at_step("Confirm", kind, "writer", 0.5)
        yield f"the new primary changes: {kind}", keeper_plan(
            plan, LATE_CRASH, changed, keeper=False, unattended=False
        )  # fmt: skip


def _starts(plan: Planned) -> Scenarios:
    def restarting(*faults: Fault) -> Plan:
        policy = replace(setup_policy(NAMES), on_crash=OnCrash.RESTART)
        return plan(LATE_CRASH, *faults, policy=policy, gates=("attached",) * 3)

    writes = at_step("Restart", "standby started read-write", OTHER)
    no_ssh = at_step("Restart", "ssh broken", OTHER, 2.0)
    yield "only SQL shows a promotion before a restart", restarting(no_ssh, writes)
    crash = at_step("Restart", "crash", "writer")
    unseen = replace(writes, at=LATE_CRASH.at + 0.037, step="")
    yield "only the disk shows a promotion before a restart", restarting(unseen, crash)
    yield "a restart fails", restarting(at_step("Restart", "starts fail", OLD, 2.0))
    yield "WAL vanishes before a restart", restarting(
        at_step("Restart", "last writes vanish", OLD, number=9)
    )  # fmt: skip
    order = Fault(AT, "order", "failover")
    unfrozen = [at_step("Fence", "ssh broken", whom, 12.0) for whom in (CANDIDATE, OTHER)]
    writes = replace(writes, step="Unfence")
    yield "a standby writes before an unfence", plan(order, *unfrozen, writes)
    taken_over = at_step("Unfence", "taken over", OTHER, 2.0)
    yield "a standby is being promoted before an unfence", plan(order, *unfrozen, taken_over)
    crash = at_step("start", "starts fail", OLD, 2.0)
    yield "an unfenced server does not start", plan(order, *unfrozen, crash)
    fails = at_step("stop_and_start", "starts fail", CANDIDATE, 8.0)
    yield "a rolling restart fails", rolling_restart_plan(plan, "restart", fails)
    cut = at_step("rewound", "cut from standbys", "writer", 4.0)
    yield "a rewound server cannot stream", keeper_plan(plan, LATE_CRASH, cut, keeper=False)
    no_gate = replace(at_step("gate", "state removed", OLD, 2.0), at=0.0)
    yield "the gate is removed as it is closed", plan(no_gate, gates=("attached",) * 3)
