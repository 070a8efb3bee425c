"""Arm and disarm the dead-man switch on the primary's host.

daemon/dead_man_renewal.py renews it.
"""

import asyncio

from failoverd.core.facts.cluster import UNANSWERED, Outcome
from failoverd.core.facts.dead_man import FIRED, HOLD_S, HostClockReading, ServerRun
from failoverd.core.facts.reserved_names import MARKER_SLOT
from failoverd.core.facts.watcher_report import RELEASED
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan
from failoverd.core.state.results import RELEASE_LATE, STALE_EPOCH, DeadManArmed, DeadManDisarmed
from failoverd.effects import lease_session
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.context import EffectContext, host_clock_reading
from failoverd.effects.primary_record import record_arguments
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.pace import Level
from failoverd.transport.postgres import connect

ARM_LIMIT_S = 10.0
"""The timeout for arming the dead-man switch.

The host waits up to 4 s for its lock, and up to 3 s for the switch's watcher process to start.
"""

ARM_PER_PROBE, LONGEST_ARM_S = 20, 40.0
"""A slow host gets this many times as long as its probe took."""

DISARM_LIMIT_S = 2.0
RELEASE_LIMIT_S = 2.5
"""How long to wait for a release over SQL. The watcher reads requests once a second."""
SLOW_RELEASE_LIMIT_S, SLOW_RELEASE_READ_S = 20.0, 1.0


async def arm(effect: ArmDeadMan, context: EffectContext) -> DeadManArmed:
    """Arm the dead-man switch on the primary's host.

    The host confirms this once the switch's watcher process is running and has queried the server.
    """
    attempt = Attempt(context, effect.node, "not_armed", effect.epoch)
    asked_at = context.boottime()
    facts = await attempt.look()
    probe_s = context.boottime() - asked_at
    arguments = await _lease_arguments(effect, attempt)
    answer = await attempt.act(
        "dead_man_arm",
        facts,
        min(max(ARM_LIMIT_S, ARM_PER_PROBE * probe_s), LONGEST_ARM_S),
        expires=centiseconds(facts.uptime_s + effect.ttl_s),
        sent=centiseconds(facts.uptime_s),
        ttl=centiseconds(effect.ttl_s),
        hold=centiseconds(HOLD_S),
        **arguments,
    )
    # The lease may have begun as late as now.
    reading = HostClockReading(facts.boot_id, facts.uptime_s, asked_at, context.boottime())
    armed_for = server_run(answer)
    if not answer.done or armed_for is None:
        reason = STALE_EPOCH if answer.exit_status == HostExit.STALE_EPOCH else ""
        raise attempt.not_done(failure_text(answer), reason)
    witnesses = effect.standbys.intersection(answer.fields.get("witness", ()))
    if not witnesses:
        raise attempt.not_done("the host named no standby to rely on")
    sentence = "; ".join(
        (f"Armed the dead-man switch on {effect.node}", *answer.fields.get("refused", ()))
    )
    name, marked = answer.field("arming"), answer.field("marked") == "1"
    supervised = answer.field("supervised") == "yes"
    evidence, is_sized = attempt.evidence(sentence), answer.field("sized") == "yes"
    return DeadManArmed(name, armed_for, reading, evidence, marked, witnesses, supervised, is_sized)


async def _lease_arguments(effect: ArmDeadMan, attempt: Attempt) -> dict[str, str]:
    context = attempt.context
    peers = context.nodes.keys() - {effect.node}
    servers = filter(None, map(context.view.server, effect.standbys))
    outdated = {MARKER_SLOT + marker for server in servers for marker in server.markers}
    return {
        **await record_arguments(attempt, context.memory.timeline, peers),
        "witnesses": " ".join(sorted(effect.standbys)),
        "slots": " ".join(sorted(outdated)),
        "mode": "sized" if context.memory.are_commits_protected else "",
    }


async def disarm(effect: DisarmDeadMan, context: EffectContext) -> DeadManDisarmed:
    """Disarm the dead-man switch over SSH, or else over SQL. Raises NotDone if both fail."""
    attempt = Attempt(context, effect.node, "not_disarmed", effect.epoch)
    sentence = f"{effect.node}'s dead-man switch is disarmed"
    if await _is_released_by_renewals(attempt):
        return DeadManDisarmed(attempt.evidence(sentence))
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
    if answer.done or (answer.outcome is not Outcome.OK and await _release_over_sql(attempt)):
        return DeadManDisarmed(attempt.evidence(sentence))
    reason = FIRED if answer.field("verdict") == FIRED else ""
    if answer.exit_status == HostExit.STALE_EPOCH:
        reason = STALE_EPOCH
    is_late = answer.timed_out or answer.exit_status == HostExit.EXPIRED
    if is_late and not reason and _is_merely_slow(attempt):
        reason = RELEASE_LATE
    raise attempt.not_done(failure_text(answer), reason)


def _is_merely_slow(attempt: Attempt) -> bool:
    """Return whether the host is known to be slow, and still answers or accepts connections."""
    report = attempt.context.view.report(attempt.name)
    is_up = report.heard or report.host_answers or report.fresh.code == UNANSWERED
    return is_up and attempt.node.host.budget.is_slow(attempt.context.monotonic())


async def _is_released_by_renewals(attempt: Attempt) -> bool:
    """Wait for the release that daemon/dead_man_renewal.py sends to an overloaded primary."""
    context = attempt.context
    deadline = context.monotonic() + SLOW_RELEASE_LIMIT_S
    if attempt.node.address.budget.pace.level(context.monotonic()) < Level.OVERLOADED:
        return False
    while context.monotonic() < deadline and (session := context.held(attempt.name)):
        has_answered, report = await lease_session.read_watcher(session, DISARM_LIMIT_S)
        if has_answered and (report is None or report.name == RELEASED):
            return report is not None
        await asyncio.sleep(SLOW_RELEASE_READ_S)
    return False


async def _release_over_sql(attempt: Attempt) -> bool:
    """Ask the watcher's session to release the lease, and return whether it has confirmed that."""
    context = attempt.context
    if not context.view.report(attempt.name).writable:
        return False
    deadline = context.monotonic() + RELEASE_LIMIT_S
    _, session = await connect(attempt.node.address, context.monotonic, DISARM_LIMIT_S)
    if session is None:
        return False
    try:
        while context.monotonic() < deadline and context.may_act():
            _, report = await lease_session.read_watcher(session, DISARM_LIMIT_S)
            if report is None or report.name == RELEASED:
                return report is not None
            await lease_session.request_release(session, attempt.epoch, report, DISARM_LIMIT_S)
            await asyncio.sleep(0.1)
    finally:
        await session.close()
    return False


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
