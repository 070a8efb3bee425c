"""Probe and change redirect targets, such as HAProxy.

A target can be pointed at the primary, or told to stop routing applications to the primary.
"""

import asyncio
import logging

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import TargetName
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.results import (
    TARGET_DOWN,
    EffectFailed,
    NotConfigured,
    Redirected,
    Result,
    TargetClosed,
)
from failoverd.effects.context import EffectContext, RedirectAttempt, RedirectFailed, TargetDown
from failoverd.text import span


async def look_at(name: TargetName, context: EffectContext) -> TargetReport | None:
    """Report which nodes a redirect target, such as HAProxy, sends applications to.

    Return None if this kind of target cannot be queried.
    """
    target = context.targets[name]
    attempt, began = RedirectAttempt(name, context, target.timeout_s), context.monotonic()
    try:
        return await target.look(attempt)
    except RedirectFailed as error:
        why = str(error)
    except Exception as error:
        logging.getLogger(__name__).exception("unexpected error while probing %s", name)
        why = f"internal error in failoverd ({type(error).__name__}); see its log"
    return TargetReport(name, Look(Outcome.UNKNOWN, began, context.monotonic(), why), sentence=why)


async def anticipate(name: TargetName, context: EffectContext) -> None:
    """Run a redirect's slow checks in advance. The redirect repeats any that did not pass."""
    if (target := context.targets.get(name)) is not None:
        await target.anticipate(RedirectAttempt(name, context, target.timeout_s))


async def redirect(effect: Redirect, context: EffectContext) -> Result:
    """Point a redirect target, such as HAProxy, at the primary if needed, and verify the result."""
    target = context.targets.get(effect.target)
    if target is None:
        return NotConfigured(Evidence(""))
    attempt = RedirectAttempt(effect.target, context, target.timeout_s)
    try:
        try:
            before = await target.look(attempt)
        except RedirectFailed:
            await target.prepare(effect, attempt)
            raise
        if before is not None and before.leads_to(effect.primary) and not before.paused:
            await target.clean_up(attempt)
            return Redirected(_evidence(attempt, f"no change needed: {before.sentence}"))
        description = await target.lead(effect, attempt)
        after = await target.look(attempt)
    except RedirectFailed as error:
        return _failed(attempt, str(error))
    if after is not None and (after.paused or not after.leads_to(effect.primary)):
        return _failed(attempt, after.sentence)
    return Redirected(_evidence(attempt, description if after is None else after.sentence))


async def close_target(effect: CloseTarget, context: EffectContext) -> Result:
    """Stop a redirect target, such as HAProxy, from sending applications to the given primary."""
    target = context.targets.get(effect.target)
    if target is None:
        return NotConfigured(Evidence(""))
    attempt = RedirectAttempt(effect.target, context, target.timeout_s)
    deadline = asyncio.timeout(effect.limit_s)
    try:
        async with deadline:
            return TargetClosed(_evidence(attempt, await target.close(effect, attempt)))
    except TimeoutError:
        if effect.limit_s is None or not deadline.expired():
            raise
        return _failed(attempt, f"it did not answer within {span(effect.limit_s)}")
    except TargetDown as error:
        return EffectFailed(TARGET_DOWN, _evidence(attempt, str(error)))
    except RedirectFailed as error:
        return _failed(attempt, str(error))


def _evidence(attempt: RedirectAttempt, sentence: str) -> Evidence:
    return Evidence(f"{attempt.target}: {sentence}", tuple(attempt.runs))


def _failed(attempt: RedirectAttempt, why: str) -> EffectFailed:
    return EffectFailed("not_led", _evidence(attempt, why))
