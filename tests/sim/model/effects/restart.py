"""Simulates restarts and changes of the start gate (see effects/crash_restart.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from failoverd.core.facts.cluster import Evidence, Guard, Lsn, NodeName, Outcome
from failoverd.core.state.effects import Restart, SetGate, StopAndStart
from failoverd.core.state.results import NOT_STARTED, GateSet, Restarted
from failoverd.effects.crash_restart import HOST_CHECK_S, WAL_CHECK_S
from failoverd.effects.guard import START_GRACE_S
from tests.sim.model.connections import CallResult, call, session_outcome
from tests.sim.model.effects.on_host import LAST_LOOK_S, act_now, failed, serves
from tests.sim.model.host_request import BUSY, EXPIRED, Act
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import lsn

if TYPE_CHECKING:
    from tests.sim.model.daemon import Daemon


def set_gate(d: Daemon, effect: SetGate) -> Steps:
    result: CallResult = yield from act_now(
        d, effect.node, "gate", effect.epoch, closed=effect.closed, this_boot=effect.this_boot
    )
    return GateSet(Evidence("done")) if result.done else failed("gate_not_set", result.why)


def restart(d: Daemon, effect: Restart) -> Steps:
    began, positions = d.world.now, [effect.required_position]
    for other in sorted(d.world.hosts.keys() - {effect.node}) if effect.as_primary else ():
        checked: Lsn | str | None = yield from _check_not_promoted(d, effect, other)
        if isinstance(checked, str):
            return failed("unsafe", f"{other} {checked}")
        positions.append(checked)
    d.world.happened("restart checked", (d, effect, began))
    result: CallResult = yield from act_now(
        d,
        effect.node,
        "restart",
        effect.epoch,
        timeout_s=WAL_CHECK_S + d.policy.limits.start_s + START_GRACE_S,
        as_primary=effect.as_primary,
        timeline=effect.timeline,
        until=max((at for at in positions if at is not None), default=None),
    )
    if result.done:
        return Restarted(Evidence("started"))
    return failed(NOT_STARTED if result.why == NOT_STARTED else "unsafe", result.why)


def stop_and_start(d: Daemon, effect: StopAndStart) -> Steps:
    result: CallResult = yield from act_now(
        d,
        effect.node,
        "stop_and_start",
        effect.epoch,
        timeout_s=d.policy.limits.start_s,
        as_primary=effect.as_primary,
        restart_id=effect.restart_id,
    )
    if result.done:
        return Restarted(Evidence("restarted"))
    answer = result.answer
    is_final = answer is not None and answer.status != EXPIRED and answer.reason != BUSY
    return failed(NOT_STARTED if is_final else "unknown", result.why)


def _check_not_promoted(d: Daemon, effect: Restart, name: NodeName) -> Steps:
    """Return a reason to believe that the node was promoted, or else its WAL position.

    The result is None for a node whose position must not be compared with the primary's.
    """
    if name in effect.fenced | effect.unreachable:
        return "accepts writes" if (yield from serves(d, name)) else None
    report, server = d.machine.view.report(name), d.world.server(name)
    timeout_s = LAST_LOOK_S if report.is_standby and not report.host.look.ok else HOST_CHECK_S
    answers = session_outcome(d, name) is Outcome.OK
    is_ours = answers and server.system == d.machine.memory.system_identifier
    if is_ours and not server.recovery:
        return "accepts writes"
    position = lsn(server.received)
    act = Act("standby_status", d.machine.memory.system_identifier or "")
    disk: CallResult = yield from call(d.world, d.name, name, act, timeout_s)
    if disk.done and disk.answer is not None:
        problem = _check_disk(effect, name, disk.answer.fields)
        if problem:
            return problem
    elif not is_ours:
        return "may have been promoted"
    return None if name in effect.off_timeline else position


def _check_disk(effect: Restart, name: NodeName, disk: dict[str, Any]) -> str:
    if disk["guard"] is Guard.NONE:
        return "has no standby.signal"
    if disk["timeline"] > effect.timeline:
        return "has seen a later timeline"
    return "was frozen by another daemon" if disk["frozen"] and name not in effect.frozen else ""
