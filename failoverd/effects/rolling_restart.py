"""Restart a running server for `failoverd restart`, and find out what a restart would change."""

import asyncio
import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness.comparison.difference import Consequence
from failoverd.core.readiness.comparison.setting_rules import rule_for
from failoverd.core.state.effects import StopAndStart
from failoverd.core.state.results import NOT_STARTED, STILL_STOPPING, Restarted
from failoverd.core.state.rolling_restart import NextStart
from failoverd.effects.attempt import ROLE, Attempt, failure_text
from failoverd.effects.context import EffectContext
from failoverd.transport.description import parse_description
from failoverd.transport.host import HostAnswer, HostExit

INSPECT_S, DESCRIBE_S = 20.0, 15.0

CLEAN_STOP_S = 30
"""The minimum time that a rolling restart allows for a clean shutdown of a server.

An immediate shutdown follows, except on a primary that has yet to write its unlogged data.
"""

CHECKS_S = 30.0
"""Time added to a restart's timeout for the host's checks and for an immediate shutdown.

An immediate shutdown is used only if the clean one hangs.
"""

ACCEPTS_WITHIN_S = 5.0
"""How long to wait for a restarted primary to accept connections before monitoring resumes."""

POLL_S = 0.05
REFUSED_BY_HOST_PROGRAM = 126


async def read_next_starts(context: EffectContext) -> dict[NodeName, NextStart]:
    """Ask every host what a restart would change for its server, such as pending settings.

    This is read-only.
    """
    attempts = [Attempt(context, node, "not_read") for node in sorted(context.nodes)]
    answers = await asyncio.gather(*(attempt.ask("next_start", INSPECT_S) for attempt in attempts))
    starts = {a.name: parse_next_start(answer) for a, answer in zip(attempts, answers, strict=True)}
    primary = context.memory.primary
    if primary is None or primary not in starts or not starts[primary].pending:
        return starts
    running = [a for a in attempts if context.view.server(a.name) and not starts[a.name].problem]
    results = await asyncio.gather(*map(_read_next_values, running))
    values = {attempt.name: result for attempt, result in zip(running, results, strict=True)}
    wanted = values.get(primary) or {}
    for node, own in values.items():
        if own is None:
            starts[node] = replace(starts[node], problem="its settings could not be read")
        else:
            lacks = _lacking_changes(starts[primary].pending, wanted, own)
            starts[node] = replace(starts[node], lacks=lacks)
    return starts


async def _read_next_values(attempt: Attempt) -> Mapping[str, str | None] | None:
    """Return the value that each setting would have after a restart, or None after an error."""
    answer = await attempt.ask("describe", DESCRIBE_S)
    if answer.exit_status == REFUSED_BY_HOST_PROGRAM:
        return {}
    description = parse_description(answer.fields) if answer.done else None
    if description is None:
        return None
    return {name: setting.after_restart for name, setting in description.settings.items()}


def _lacking_changes(
    pending: Sequence[str], wanted: Mapping[str, str | None], own: Mapping[str, str | None]
) -> tuple[str, ...]:
    """Return the primary's pending settings in which a standby is known to differ unexpectedly."""
    values = ((name, wanted.get(name.lower()), own.get(name.lower())) for name in pending)
    return tuple(
        name
        for name, primary, standby in values
        if primary is not None and standby is not None and primary != standby
        if rule_for(name, primary, standby).consequence is not Consequence.EXPECTED
    )


def parse_next_start(answer: HostAnswer) -> NextStart:
    if answer.exit_status == REFUSED_BY_HOST_PROGRAM:
        return NextStart(problem="the host program is out of date. To update it: failoverd setup")
    if not answer.done:
        return NextStart(problem=failure_text(answer))
    pairs = (word.partition(":") for word in answer.field("limits").split())
    problem = answer.field("problem")
    return NextStart(
        pending=tuple(answer.field("pending").split()),
        version=answer.field("version").partition(" ")[0],
        limits=tuple(
            (name, int(value)) for name, _, value in pairs if value.isascii() and value.isdigit()
        ),
        problem=problem and f"{problem.removesuffix('.')}. For the fix: failoverd check",
    )


def _clean_stop_s(node: NodeName, context: EffectContext) -> int:
    configured = context.nodes[node].arguments.get("fast_seconds", "0")
    return max(CLEAN_STOP_S, int(configured))


def longest_restart_s(node: NodeName, context: EffectContext) -> float:
    """Return the time that the host gets to stop and start its server."""
    commands_s = 2 * int(context.nodes[node].arguments.get("command_seconds", "0"))
    return _clean_stop_s(node, context) + commands_s + math.ceil(context.limits.start_s) + CHECKS_S


def timeline_to_follow(context: EffectContext) -> dict[str, str]:
    """Return the arguments that keep a starting standby from later timelines in its archive.

    There are none unless the primary accepts writes, because such a timeline may then be the only
    evidence that another node was promoted (rule 20).
    """
    primary = context.view.server(context.memory.primary)
    if primary is None or primary.in_recovery or primary.timeline != context.memory.timeline:
        return {}
    return {"method": "follow", "timeline": str(primary.timeline)}


async def stop_and_start(effect: StopAndStart, context: EffectContext) -> Restarted:
    """Stop and start a server in its current role, as one step of a rolling restart.

    If an earlier attempt has already restarted it, it is not restarted again. The failure code is
    NOT_STARTED if the host refused or the start failed. With any other code, the outcome is unknown
    and the restart may still be in progress.
    """
    attempt = Attempt(context, effect.node, "unknown", effect.epoch)
    if not effect.as_primary:
        return await _restart(attempt, effect)
    has_returned = asyncio.Event()
    reconnecting = asyncio.create_task(_reconnect_standbys(attempt, has_returned))
    try:
        restarted = await _restart(attempt, effect)
        has_returned.set()
        await asyncio.wait({reconnecting}, timeout=ACCEPTS_WITHIN_S)
        return restarted
    finally:
        reconnecting.cancel()
        await asyncio.gather(reconnecting, return_exceptions=True)


async def _restart(attempt: Attempt, effect: StopAndStart) -> Restarted:
    answer = await attempt.act_now(
        "stop_and_start",
        longest_restart_s(effect.node, attempt.context),
        mode="primary" if effect.as_primary else "standby",
        since=str(effect.restart_id),
        fast_seconds=str(_clean_stop_s(effect.node, attempt.context)),
        **timeline_to_follow(attempt.context),
    )
    if answer.field("verdict") == STILL_STOPPING:
        raise attempt.not_done(failure_text(answer), STILL_STOPPING)
    if not answer.done:
        has_answered = answer.outcome is Outcome.OK and answer.exit_status != HostExit.EXPIRED
        is_final = has_answered and answer.field("verdict") != "busy"
        raise attempt.not_done(failure_text(answer), NOT_STARTED if is_final else "")
    return Restarted(attempt.evidence(f"Restarted {effect.node}"))


async def _reconnect_standbys(primary: Attempt, has_returned: asyncio.Event) -> None:
    """Make the standbys reconnect as soon as the restarted primary accepts connections.

    Synchronous commits would otherwise wait for a standby's next retry, which takes seconds. The
    event `has_returned` is set once the primary's host has reported the start.
    """
    was_down = False
    while True:
        has_restarted = was_down or has_returned.is_set()
        is_up = (await primary.select(ROLE)).ok
        if is_up and has_restarted:
            break
        was_down = was_down or not is_up
        await asyncio.sleep(POLL_S)
    await primary.of_others(_reconnect)


async def _reconnect(standby: Attempt) -> None:
    if standby.context.view.report(standby.name).is_standby:
        await standby.ask("reconnect", standby.context.limits.freeze_s)
