"""Arm and disarm the dead-man switch on the primary's host.

daemon/dead_man_renewal.py renews it.
"""

from __future__ import annotations

from failoverd.core.facts.dead_man import FIRED, HOLD_S, HostClockReading, ServerRun
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan
from failoverd.core.state.results import STALE_EPOCH, DeadManArmed, DeadManDisarmed
from failoverd.effects.context import (
    Attempt,
    EffectContext,
    failure_text,
    host_clock_reading,
)
from failoverd.transport.host import HostAnswer, HostExit

ARM_LIMIT_S = 10.0
"""The timeout for arming the dead-man switch.

The host waits up to 4 s for its lock, and up to 3 s for the switch's watcher process to start.
"""

DISARM_LIMIT_S = 2.0


async def arm(effect: ArmDeadMan, context: EffectContext) -> DeadManArmed:
    """Arm the dead-man switch on the primary's host.

    The host confirms this once the switch's watcher process is running and has queried the server.
    """
    attempt = Attempt(context, effect.node, "not_armed", effect.epoch)
    asked_at = context.boottime()
    facts = await attempt.look()
    reading = HostClockReading(facts.boot_id, facts.uptime_s, asked_at, context.boottime())
    answer = await attempt.act(
        "dead_man_arm",
        facts,
        ARM_LIMIT_S,
        sent=centiseconds(facts.uptime_s),
        ttl=centiseconds(effect.ttl_s),
        hold=centiseconds(HOLD_S),
        standbys="\n".join(sorted({context.memory.name_on_primary(n) for n in effect.standbys})),
    )
    armed_for = server_run(answer)
    if not answer.done or armed_for is None:
        reason = STALE_EPOCH if answer.exit_status == HostExit.STALE_EPOCH else ""
        raise attempt.not_done(failure_text(answer), reason)
    sentence = f"The dead-man switch is watching the postmaster, process {armed_for.postmaster_pid}"
    name, marked = answer.field("arming"), answer.field("marked") == "1"
    return DeadManArmed(name, armed_for, reading, attempt.evidence(sentence), marked)


async def disarm(effect: DisarmDeadMan, context: EffectContext) -> DeadManDisarmed:
    """Disarm the dead-man switch. Raises NotDone if that fails or it has already fired."""
    attempt = Attempt(context, effect.node, "not_disarmed", effect.epoch)
    asked_at = context.monotonic()
    # This operation does not read the data directory, whose disk may be hung.
    answer = await attempt.ask("dead_man_status", DISARM_LIMIT_S)
    if answer.done and answer.field("verdict") != "not_armed":
        clock = host_clock_reading(answer, asked_at, context.monotonic())
        if clock is None:
            raise attempt.not_done(
                "the host did not report its clock, which failoverd needs to set a deadline"
            )
        answer = await attempt.act("dead_man_disarm", clock, DISARM_LIMIT_S)
    if answer.done:
        return DeadManDisarmed(attempt.evidence(f"{effect.node}'s dead-man switch is disarmed"))
    reason = FIRED if answer.field("verdict") == FIRED else ""
    if answer.exit_status == HostExit.STALE_EPOCH:
        reason = STALE_EPOCH
    raise attempt.not_done(failure_text(answer), reason)


def server_run(answer: HostAnswer) -> ServerRun | None:
    """Parse a host's reply to find which postmaster the dead-man switch was armed for."""
    pid = answer.number("armed_postmaster_pid")
    boot_id, started = answer.field("armed_boot_id"), answer.field("armed_postmaster_started")
    if not (boot_id and started and pid is not None):
        return None
    return ServerRun(boot_id, pid, started.strip())


def centiseconds(seconds: float) -> str:
    """Convert seconds to centiseconds, rounding down so that no deadline moves later."""
    return str(int(seconds * 100))
