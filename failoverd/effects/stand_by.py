"""Start a rejoining node as a standby on its own data, because there is no primary to follow.

Nothing is rewound or copied. The node can then take over, or rejoin if the primary returns.
"""

import asyncio

from failoverd.core.facts.cluster import Guard, HostFacts
from failoverd.core.state.effects import Rejoin, StopMode
from failoverd.core.state.results import REJOIN_FAILED, Rejoining
from failoverd.effects.attempt import ROLE, Attempt, failure_text
from failoverd.effects.context import EffectContext
from failoverd.effects.guard import START_GRACE_S
from failoverd.transport.host import HostAnswer, HostExit

STATUS_LIMIT_S = 10.0
STAYS_UP_S, POLL_S = 3.0, 0.2
"""How long a server that was just started is watched, and at what interval."""

_READS_PRIMARY = ("copying", "rehearsing")
"""The phases of a rejoin that can be cancelled without harm to the node's data."""


async def stand_by(effect: Rejoin, context: EffectContext) -> Rejoining:
    """Take the next step toward a running standby. Safe to repeat."""
    attempt, node = Attempt(context, effect.node, "no_answer", effect.epoch), effect.node
    status = attempt.done(await attempt.ask("rejoin_status", STATUS_LIMIT_S))
    if status.field("running") == "yes":
        # A copy may still be receiving data, so only an operator's new request ends it.
        if not effect.begun and status.field("phase") in _READS_PRIMARY:
            await attempt.act_now("rejoin_cancel", STATUS_LIMIT_S)
        sentence = f"{node} is still rejoining, although {effect.primary} does not respond"
        return Rejoining(effect.begun, attempt.evidence(sentence))
    if not await _runs_as_standby(attempt):
        facts = await attempt.look()
        if facts.is_half_overwritten:
            sentence = f"{node} is partly overwritten, and waits for a primary to copy"
            return Rejoining(effect.begun, attempt.evidence(sentence))
        if not facts.processes:
            await _start(attempt, facts, status.field("missing_volume"))
        return Rejoining(effect.begun, attempt.evidence(f"{node} is starting on its own data"))
    if status.field("phase") != "none":
        # A leftover record could make the rejoin after a promotion skip its rewind.
        attempt.done(await attempt.act_now("rejoin_finish", context.limits.freeze_s))
    sentence = (
        f"{node} runs as a standby on its own data, because {effect.primary} does not respond"
    )
    return Rejoining(False, attempt.evidence(sentence), stands_by=True)


async def _runs_as_standby(attempt: Attempt) -> bool:
    role = await attempt.select(ROLE)
    return role.ok and bool(role.row["in_recovery"])


async def _start(attempt: Attempt, facts: HostFacts, missing_volume: str) -> None:
    """Start the server unless it lacks a file system, and fail if it exits at once."""
    context = attempt.context
    if missing_volume:  # Crash recovery would skip those files for good.
        raise attempt.not_done(f"{attempt.name} was not started: {missing_volume}", REJOIN_FAILED)
    if facts.guard is Guard.NONE:
        mode = StopMode.DEAD_ONLY
        attempt.done(await attempt.act("stop", facts, context.limits.fence_s, mode=mode))
        facts = await attempt.look()
    answer = await _start_under_signal_file(attempt, facts)
    if not answer.done:
        is_final = answer.exit_status in (HostExit.NOT_DONE, HostExit.CANNOT)
        why = f"{attempt.name} was not started: {failure_text(answer)}"
        raise attempt.not_done(why, REJOIN_FAILED if is_final else "")
    until = context.monotonic() + STAYS_UP_S
    while context.monotonic() < until:
        if await _runs_as_standby(attempt):
            return
        await asyncio.sleep(POLL_S)
    facts = await attempt.look()
    if not facts.processes:
        why = f"{attempt.name} was started as a standby, but has exited{facts.log_quote}"
        raise attempt.not_done(why, REJOIN_FAILED)


async def _start_under_signal_file(attempt: Attempt, facts: HostFacts) -> HostAnswer:
    context = attempt.context
    limit_s = context.limits.start_s + START_GRACE_S
    timeline = str(context.memory.timeline)
    # This also enables a service that the fence has disabled.
    if facts.guard is Guard.OURS:
        return await attempt.act("start", facts, limit_s, timeline=timeline)
    return await attempt.act("restart", facts, limit_s, mode="standby", timeline=timeline)
