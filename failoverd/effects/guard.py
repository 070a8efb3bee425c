"""Keep an old primary or a failed candidate from running as a primary, or undo that.

None of this may delay a promotion, so it runs afterwards.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

from failoverd.core.facts.cluster import Guard, HostFacts, Outcome
from failoverd.core.failover.election import SUSPENDED
from failoverd.core.failover.failed_promotion import start_advice
from failoverd.core.state.effects import KeepDown, Quarantine, Retire, StopMode, Unfence, Unguard
from failoverd.core.state.results import KeptDown, Quarantined, Retired, Unfenced, Unguarded
from failoverd.effects.context import (
    ROLE,
    Attempt,
    CommandLog,
    EffectContext,
    Node,
    failure_text,
)
from failoverd.effects.fence import UNSEEN
from failoverd.text import they

TELLING_S = 30.0
"""Time allowed for up to three systemctl calls, in addition to the stop itself."""


async def keep_down(effect: KeepDown, world: EffectContext) -> KeptDown:
    """Stop a guarded server and keep its service from restarting it.

    If the service cannot be controlled, only the guard keeps it from starting as a primary.
    """
    attempt = Attempt(world, effect.node, "not_kept_down", effect.epoch)
    limit_s = world.limits.fence_s + TELLING_S
    answer = attempt.done(await attempt.act("keep_down", await attempt.look(), limit_s))
    by, lacks = answer.field("kept_down"), answer.field("reason")
    how = by or f"by its standby.signal alone, since {lacks}"
    return KeptDown(attempt.evidence(f"{effect.node} stays down ({how})"))


async def quarantine(effect: Quarantine, world: EffectContext) -> Quarantined:
    """Stop the server and guard it so that it starts as a standby. This yields no fence proof."""
    attempt = Attempt(world, effect.node, "not_guarded", effect.epoch)
    seen, limit_s = await attempt.look(), world.limits.fence_s
    attempt.done(await attempt.act("stop", seen, limit_s, mode=StopMode.FAST))
    return Quarantined(
        attempt.evidence(f"{effect.node} was stopped, and starts only as a standby from now on")
    )


PROMOTED = "promoted"
"""The host's verdict when the data directory shows that the server was promoted."""


async def retire(effect: Retire, world: EffectContext) -> Retired:
    """Stop and guard a failed candidate, and verify on its disk that it was not promoted."""
    node = effect.node
    attempt = Attempt(world, node, "not_retired", effect.epoch)
    seen = await attempt.look()
    calibration = world.memory.calibrations.get(node)
    known = calibration and (
        calibration.boot_id, calibration.user, calibration.directory_identity,
    )  # fmt: skip
    if known != (seen.boot_id, seen.user, seen.directory_identity):
        raise attempt.not_done(UNSEEN)
    timeline = str(effect.timeline)
    answer = await attempt.act("retire", seen, world.limits.fence_s, timeline=timeline)
    if not answer.done:
        told = f"{node} was told to take over, and could not be stopped: {failure_text(answer)}"
        off = (
            f"make sure that {node} is off for good, then: failoverd confirm-fenced {node}"
            ' --reason "..."'
        )
        promoted = answer.field("verdict") == PROMOTED
        raise attempt.not_done(told, advice=start_advice(node) if promoted else off)
    if await attempt.answers_as_primary():
        raise attempt.not_done("something still answers as a primary at its address")
    return Retired(attempt.evidence(f"{node} is stopped, and was not promoted"))


RETRY_S = 0.1
START_GRACE_S = 5.0
"""Extra time for the host to abort a slow start itself and report that."""


async def unguard(effect: Unguard, world: EffectContext) -> Unguarded:
    """Remove our guard from the data directory. A standby.signal that is not ours is kept."""
    attempt = Attempt(world, effect.node, "not_unguarded", effect.epoch)
    return Unguarded(attempt.evidence(await _unguard(attempt, world.limits.freeze_s)))


async def _unguard(attempt: Attempt, limit_s: float, **more: str) -> str:
    """Remove our guard if it is present, and return a sentence that describes the result."""
    seen = await attempt.look()
    if seen.guard is not Guard.OURS:
        return f"{attempt.name} was not held back"
    if seen.guard_epoch is not None and seen.guard_epoch > attempt.epoch:
        raise attempt.not_done("a later failover holds it back")
    # The guard records the incident that placed it, which may be older than the current epoch.
    incident = str(seen.guard_epoch or attempt.epoch)
    attempt.done(await attempt.act("unguard", seen, limit_s, incident=incident, **more))
    return f"{attempt.name} may be a primary again"


async def unfence(effect: Unfence, world: EffectContext) -> Unfenced:
    """Restart the old primary read-write. This is valid only if no standby was asked to promote."""
    attempt = Attempt(world, effect.node, "not_unguarded", effect.epoch)
    # Another daemon may have promoted a standby in the meantime.
    served = await attempt.of_others(Attempt.answers_as_primary)
    writing = [name for name, serving in served.items() if serving]
    if writing:
        sentence = f"{they(writing, 'takes', 'take')} writes, and there must not be two primaries"
        raise attempt.not_done(sentence, "others_write")
    # A unit with Restart= may have started it under our guard, as a standby with no upstream.
    await _unguard(attempt, world.limits.fence_s, mode=StopMode.FAST, fast_seconds="5")
    seen = await attempt.look("not_started")
    if not seen.processes:
        limit_s = world.limits.start_s + START_GRACE_S
        attempt.done(await attempt.act("start", seen, limit_s), "not_started")
    return await _wait_until_writable(attempt)


def _why_it_cannot_start(node: Node, facts: HostFacts) -> str:
    """Return why the server will never come up, or an empty string if it still may."""
    # Check that the postmaster is really running, and not just named in a stale postmaster.pid.
    found = [state for pid, state in facts.processes if pid == facts.postmaster_pid]
    if not found:
        left = ", but processes of an earlier one do" if facts.processes else ""
        return f"no PostgreSQL server of {node.name} runs{left}"
    pid = facts.postmaster_pid
    stopped = f"{node.name} was suspended by a signal, which ends with: kill -CONT {pid}"
    return stopped if found[0] in SUSPENDED else ""


async def _wait_until_writable(attempt: Attempt) -> Unfenced:
    """Wait until the server has left recovery, for at most the promotion timeout.

    If the server does not respond, its host is probed, and the wait ends early if no postmaster is
    running.
    """
    world, node, runs = attempt.world, attempt.node, attempt.runs
    deadline = world.monotonic() + world.limits.promote_s
    while True:
        role = await attempt.select(ROLE)
        if role.ok and not role.row["in_recovery"]:
            runs.add_sql(node.name, ROLE, role.look, "in_recovery=False")
            return Unfenced(runs.evidence(f"{node.name} was started again as the primary"))
        if role.look.outcome in (Outcome.REFUSED, Outcome.TIMED_OUT):
            seen = CommandLog()
            _, facts = await replace(attempt, runs=seen).status()
            never = "" if facts is None else _why_it_cannot_start(node, facts)
            if never:
                runs.done.extend(seen.done)
                raise attempt.not_done(never, "not_started")
        if world.monotonic() >= deadline:
            runs.add_sql(node.name, ROLE, role.look, f"in_recovery={role.row.get('in_recovery')}")
            sentence = f"{node.name} was started, but takes no writes"
            raise attempt.not_done(sentence, "not_writable")
        await asyncio.sleep(RETRY_S)
