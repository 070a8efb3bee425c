"""Operators' commands, and manual changes that bypass failoverd."""

from collections.abc import Callable
from dataclasses import replace

from failoverd.core.facts.cluster import SPOKE, GateState, Outcome
from failoverd.core.facts.values import NodeName, WallTime
from failoverd.core.policy import Mode
from failoverd.core.state.events import (
    OperatorAcknowledges,
    OperatorAdopts,
    OperatorCancels,
    OperatorFailover,
    OperatorFences,
    OperatorMaintains,
    OperatorPause,
    OperatorRebuilds,
    OperatorRelaxes,
    OperatorReportsProgram,
    OperatorRestarts,
    OperatorResume,
    OperatorSwitchover,
    OperatorUnfences,
    OperatorVouches,
    Trigger,
)
from failoverd.core.state.rolling_restart import (
    NextStart,
    ProgramOutcome,
    RestartRequest,
    RollingStep,
)
from failoverd.core.state.states import Blocked
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.faults.hosts import started
from tests.sim.model.connections import connect_outcome
from tests.sim.model.postgres import Host, SyncNames

_LOWERED = NextStart(("max_connections",), limits=(("max_connections", 50),))


def _order(s: Stage, f: Fault, host: Host) -> Callable[[], None] | None:
    d = s.daemons[f.number % len(s.daemons)]
    if not d.alive:
        return None
    primary = d.machine.memory.primary or NodeName("pg1")
    others = [n for n in s.world.hosts if n != primary]
    other, by = others[f.number % len(others)], "operator"
    until = WallTime(d.now().wall + 5.0)
    command = {
        "failover": OperatorFailover(Trigger.COMMAND, by),
        "failover to": OperatorFailover(Trigger.COMMAND, by, other),
        "accept loss": OperatorFailover(Trigger.COMMAND, by, None, 1 << 30),
        "overrule": OperatorVouches(by, primary, "it is lost", overrule_synchronous=True),
        "relax": OperatorRelaxes(by, WallTime(d.now().wall + 10.0)),
        "pause": OperatorPause(by),
        "pause for 5 s": OperatorPause(by, until),
        "maintenance": OperatorMaintains(by, other, WallTime(d.now().wall + 15.0)),
        "ack": OperatorAcknowledges(by),
        "adopt": OperatorAdopts(by, other),
        "fence": OperatorFences(by, other),
        "unfence": OperatorUnfences(by, primary),
        "vouch": OperatorVouches(by, primary, "it is off"),
        "switchover": OperatorSwitchover(by),
        "switchover later": OperatorSwitchover(by, at=WallTime(d.now().wall + 2.0)),
        "cancel": OperatorCancels(by),
        "rebuild": OperatorRebuilds(by, other),
        "restart": OperatorRestarts(by, RestartRequest()),
        "restart in place": OperatorRestarts(by, RestartRequest(), {primary: _LOWERED}),
    }[f.whom]
    if f.whom == "vouch" and s.world.server(primary).may_commit():
        outcome, full = (
            connect_outcome(s.world, d.name, primary),
            s.world.server(primary).slots_full,
        )
        if outcome is Outcome.OK or (full and outcome in SPOKE):
            s.world.happened("falsely vouched", (d, primary, d.submit(command)))
        return None
    if f.whom in ("adopt", "fence"):
        s.world.hands = True
    refused = d.submit(command)
    if f.whom == "vouch" and refused is None:
        vouched_for(s.world.hosts[primary])
    s.world.log("operator", f"{f.whom} on {d.name}: {refused or 'accepted'}")
    return (lambda: _resume(s)) if f.whom == "pause" else None


def _reboot_all_hosts(s: Stage, f: Fault, host: Host) -> None:
    """Play the client of `failoverd restart --reboot`. Each host stays off for `f.number` s."""
    d, world = s.daemons[0], s.world

    def take_turn() -> None:
        plan = d.machine.rolling_restart if d.alive else None
        if plan is not None and plan.awaits_client:
            outcome, target = ProgramOutcome.SUCCEEDED, world.hosts[plan.node]
            report = OperatorReportsProgram("operator", plan.node, plan.id, outcome, "", plan.step)
            if d.submit(report) is None and plan.step is RollingStep.REBOOTING and target.up:
                world.shut_down(target.server)
                world.kernel.after(0.5, world.power_off, target)
                world.kernel.after(0.5 + f.number, world.power_on, target)
        if plan is None or plan.is_active:
            world.kernel.after(0.2, take_turn)

    if d.submit(OperatorRestarts("operator", RestartRequest(reboot=True))) is None:
        take_turn()


def vouched_for(host: Host) -> None:
    """Record that an operator has confirmed this node's fence.

    Unless its start gate is closed, the operator and not failoverd must then keep the node from
    starting.
    """
    host.server.powered_off = True
    host.gate_excused |= host.gate is not GateState.CLOSED


def _resume(s: Stage) -> None:
    for d in s.daemons:
        if d.alive:
            d.submit(OperatorResume("operator"))


def _promoted_by_hand(s: Stage, f: Fault, host: Host) -> None:
    s.world.hands = True
    s.world.ask_to_promote(host.server, "a hand", 0.1)


def _started_by_hand(s: Stage, f: Fault, host: Host) -> None:
    """Remove the guard of a node that runs in recovery, and start it read-write."""
    server = host.server
    if not host.up or server.marker is None or server.recovery is False:
        return
    _read_write(s, host)


def _stopped_and_started(s: Stage, f: Fault, host: Host) -> None:
    """Remove the guard of a stopped former primary, and start it read-write."""
    server = host.server
    if host.up and server.marker is not None and not server.postmaster:
        _read_write(s, host)


def _read_write(s: Stage, host: Host) -> None:
    server = host.server
    s.world.hands = True
    s.world.die(server)
    server.standby_signal, server.marker, server.by_hand = False, None, True
    server.promoted_at = s.world.now
    s.world.start(host.name, by="a hand, read-write")


def _standby_read_write(s: Stage, f: Fault, host: Host) -> None:
    """Restart a standby without `standby.signal`, so that it writes on the same timeline."""
    server = host.server
    if not host.up or not server.recovery or not server.postmaster:
        return
    s.world.hands = True
    s.world.die(server)
    server.standby_signal, server.marker, server.by_hand = False, None, True
    server.promoted_at = s.world.now
    s.world.start(host.name, by="a hand, read-write")


def _mode_observe(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Reload every daemon in observe mode, and restore its configuration afterwards."""
    before = {d.name: d.policy for d in s.daemons}
    for d in s.daemons:
        d.reload(replace(d.policy, mode=Mode.OBSERVE))

    def changed_back() -> None:
        for d in s.daemons:
            d.reload(before[d.name])

    return changed_back


def _started_under_guard(s: Stage, f: Fault, host: Host) -> None:
    if host.server.marker is not None:
        started(s.world, host, "somebody who does not know of the guard")


def _synchronous(s: Stage, f: Fault, host: Host) -> None:
    server = host.server
    others = tuple(n for n in s.world.hosts if n != host.name)
    choices: tuple[SyncNames | None, ...] = (
        None,
        SyncNames(any_of=True, count=1, names=others),
        SyncNames(any_of=False, count=1, names=others),
        SyncNames(any_of=True, count=len(others), names=others),
    )
    server.sync, server.sync_since = choices[f.number % 4], s.world.now
    s.world.happened("setting changed by hand", server)
    s.world.release(server)


def _blocked_vouch(s: Stage, f: Fault, host: Host) -> None:
    """Answer a blocked daemon by powering the primary off and confirming the fence."""
    for d in s.daemons:
        primary = d.machine.memory.primary if d.alive else None
        if primary is None or not isinstance(d.machine.state, Blocked):
            continue
        s.world.power_off(s.world.hosts[primary])
        vouched_for(s.world.hosts[primary])
        refused = d.submit(OperatorVouches("operator", primary, "I turned it off"))
        s.world.log("operator", f"turns {primary} off and vouches: {refused or 'accepted'}")


ORDERS = (
    "failover", "failover to", "accept loss", "pause", "pause for 5 s", "ack", "adopt", "fence",
    "unfence", "vouch", "switchover", "switchover later", "cancel",
)  # fmt: skip
MANUAL_CHANGES: dict[str, Injector] = {
    "promoted by hand": _promoted_by_hand,
    "started by hand": _started_by_hand,
    "started under guard": _started_under_guard,
    "standby started read-write": _standby_read_write,
}
SCRIPTED_ONLY: dict[str, Injector] = {
    "stopped, and started by hand": _stopped_and_started,
    "rolling reboot": _reboot_all_hosts,
}
"""Faults that only scenarios use. Seeds never draw them."""
OTHERS: dict[str, Injector] = {
    "order": _order,
    "synchronous changed": _synchronous,
    "turned off and vouched": _blocked_vouch,
    "mode observe": _mode_observe,
}
