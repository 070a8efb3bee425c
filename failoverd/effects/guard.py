"""Keep an old primary, or a standby whose promotion failed, from running as a primary.

This is done with a guard: a standby.signal file that failoverd writes and can remove again.

None of this may delay a promotion, so it runs afterwards.
"""

import asyncio
from dataclasses import replace

from failoverd.core.facts.cluster import SILENT, Guard, HostFacts
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.failover.eligibility import SUSPENDED
from failoverd.core.failover.failed_promotion import start_advice
from failoverd.core.state.effects import KeepDown, Quarantine, Retire, StopMode, Unfence, Unguard
from failoverd.core.state.results import (
    REPLAYING,
    KeptDown,
    Quarantined,
    Retired,
    Unfenced,
    Unguarded,
)
from failoverd.effects.attempt import LAST_LOOK_S, ROLE, Attempt, CommandLog, failure_text
from failoverd.effects.context import EffectContext, Node
from failoverd.effects.fence import UNSEEN
from failoverd.effects.own_primary import accepts_our_writes
from failoverd.effects.rejoin import OWN_SLOT
from failoverd.text import they
from failoverd.transport.host import HostExit

SYSTEMCTL_S = 30.0
"""The time added to the timeout for stopping a service, to allow for three systemctl calls."""


async def keep_down(effect: KeepDown, context: EffectContext) -> KeptDown:
    """Stop a fenced server, and keep its service manager from restarting it.

    If the service cannot be controlled, only our standby.signal keeps the server from starting as a
    primary.
    """
    attempt = Attempt(context, effect.node, "not_kept_down", effect.epoch)
    limit_s = context.limits.fence_s + SYSTEMCTL_S
    answer = attempt.done(await attempt.act("keep_down", await attempt.look(), limit_s))
    method, problem = answer.field("kept_down"), answer.field("reason")
    how = (
        method or f"only its standby.signal keeps it from starting as a primary, because {problem}"
    )
    return KeptDown(attempt.evidence(f"{effect.node} is kept stopped ({how})"))


async def quarantine(effect: Quarantine, context: EffectContext) -> Quarantined:
    """Stop the server, and write standby.signal so that it can start only as a standby.

    Unlike a fence, this does not produce the evidence that a promotion requires.
    """
    attempt = Attempt(context, effect.node, "not_guarded", effect.epoch)
    facts, limit_s = await attempt.look(), context.limits.fence_s
    answer = await attempt.act("stop", facts, limit_s, mode=StopMode.FAST)
    # The host refuses for good if an independent daemon got there first with the same epoch.
    is_guarded = facts.guard is Guard.OURS and facts.guard_epoch == effect.epoch
    if not (answer.exit_status == HostExit.STALE_EPOCH and is_guarded and not facts.processes):
        attempt.done(answer)
    return Quarantined(
        attempt.evidence(f"{effect.node} was stopped and can now only start as a standby")
    )


PROMOTED = "promoted"
"""The result code with which a host reports that its server was promoted after all."""


async def retire(effect: Retire, context: EffectContext) -> Retired:
    """Stop a standby whose promotion failed, and verify on its disk that it was not promoted.

    Afterwards it can start only as a standby.
    """
    node = effect.node
    attempt = Attempt(context, node, "not_retired", effect.epoch)
    facts = await attempt.look()
    calibration = context.memory.calibrations.get(node)
    if calibration is None or not calibration.is_of(facts):
        raise attempt.not_done(UNSEEN)
    timeline = str(effect.timeline)
    answer = await attempt.act("retire", facts, context.limits.fence_s, timeline=timeline)
    if not answer.done:
        why = (
            f"{node} was asked to promote, and failoverd could not verify that it is now a stopped"
            f" standby: {failure_text(answer)}"
        )
        fence_advice = (
            f"make sure that {node} is stopped and stays stopped, then:"
            f' failoverd confirm-fenced {node} --reason "..."'
        )
        promoted = answer.field("verdict") == PROMOTED
        raise attempt.not_done(why, advice=start_advice(node) if promoted else fence_advice)
    if await attempt.answers_as_primary():
        raise attempt.not_done("a primary is still responding at the node's address")
    return Retired(attempt.evidence(f"{node} is stopped and was not promoted"))


RETRY_S = 0.1
LOST_AFTER_S = 10.0
"""How long a server that was just started and its host may both be silent."""

START_GRACE_S = 5.0
"""Time added to the start timeout, so that the host can abort a slow start and report it."""


async def unguard(effect: Unguard, context: EffectContext) -> Unguarded:
    """Remove standby.signal from the data directory, but only if failoverd wrote it."""
    attempt = Attempt(context, effect.node, "not_unguarded", effect.epoch)
    return Unguarded(attempt.evidence(await _unguard(attempt, context.limits.freeze_s)))


async def _unguard(attempt: Attempt, limit_s: float, **extra: str) -> str:
    """Remove the standby.signal that failoverd wrote, if any, and describe the result."""
    facts = await attempt.look()
    if facts.guard is Guard.NONE and facts.is_host_shutting_down:
        # The host may be waiting for a fence. This request changes nothing, but ends that wait.
        await attempt.act("unguard", facts, limit_s)
    if facts.guard is not Guard.OURS:
        return f"{attempt.name} had no standby.signal from failoverd to remove"
    if facts.guard_epoch is not None and facts.guard_epoch > attempt.epoch:
        raise attempt.not_done(
            "the server's standby.signal was written by a later failover, so it was not removed"
        )
    # Our standby.signal is marked with the number of the failover that wrote it, which may be lower
    # than the current number.
    incident = str(attempt.epoch if facts.guard_epoch is None else facts.guard_epoch)
    attempt.done(await attempt.act("unguard", facts, limit_s, incident=incident, **extra))
    return f"{attempt.name} can start as a primary again"


async def unfence(effect: Unfence, context: EffectContext) -> Unfenced:
    """Restart the old primary read-write. This is valid only if no standby was asked to promote."""
    attempt = Attempt(context, effect.node, "not_unguarded", effect.epoch)
    # Another daemon may have detached or promoted a standby in the meantime.
    await attempt.of_others(_check_not_newly_frozen)
    roles = await attempt.of_others(accepts_our_writes)
    writing = [name for name, is_primary in roles.items() if is_primary]
    if writing:
        sentence = (
            f"{they(writing, 'is', 'are')} accepting writes, and there must not be two primaries"
        )
        raise attempt.not_done(sentence, "others_write")
    # systemd (Restart=) may have started the server while our standby.signal was in place. It then
    # runs as a standby with no upstream, and must be stopped first.
    await _unguard(attempt, context.limits.fence_s, mode=StopMode.FAST, fast_seconds="5")
    facts = await attempt.look("not_started")
    if facts.system_identifier != context.memory.system_identifier:
        why = (
            "the node's data directory belongs to another cluster"
            f" (system identifier {facts.system_identifier})"
        )
        raise attempt.not_done(why, "not_started")
    if not facts.processes:
        limit_s = context.limits.start_s + START_GRACE_S
        attempt.done(await attempt.act("start", facts, limit_s), "not_started")
    return await _wait_until_writable(attempt, was_started=not facts.processes)


async def _check_not_newly_frozen(standby: Attempt) -> None:
    """Raise NotDone if another daemon has detached the standby since its last probe."""
    name, server = standby.name, standby.context.view.server(standby.name)
    if server is None or server.primary_slot_name.startswith(FROZEN_SLOT):
        return  # The state machine has already taken that into account.
    if name in standby.context.own_freezes:
        return
    answer = await standby.select(OWN_SLOT, limit_s=LAST_LOOK_S, at_hand=True)
    if answer.ok and answer.row["slot"].startswith(FROZEN_SLOT):
        raise standby.not_done(
            f"{name} was detached from the primary by another failoverd, which may promote it"
        )


def _why_it_cannot_start(node: Node, facts: HostFacts) -> str:
    """Return why a server that was just started will not come up, or "" if it still may."""
    # Check that the postmaster is really running, and not just named in a stale postmaster.pid.
    states = [state for pid, state in facts.processes if pid == facts.postmaster_pid]
    if not states:
        leftovers = ", but processes from an earlier run remain" if facts.processes else ""
        return f"PostgreSQL is not running on {node.name}{leftovers}{facts.log_quote}"
    pid = facts.postmaster_pid
    stopped = f"{node.name} was suspended by a signal; resume it with: kill -CONT {pid}"
    return stopped if states[0] in SUSPENDED else ""


async def _wait_until_writable(attempt: Attempt, *, was_started: bool) -> Unfenced:
    """Wait until the server has left recovery, for at most the promotion timeout.

    If the server does not respond, its host is probed, and the wait ends early if no postmaster is
    running or the host is lost. A timeout is reported as REPLAYING if the server's crash recovery
    has made progress.
    """
    context, node, runs = attempt.context, attempt.node, attempt.runs
    deadline = context.monotonic() + context.limits.promote_s
    first_segment, heard_at = "", context.monotonic()
    while True:
        role = await attempt.select(ROLE)
        if role.ok and not role.row["in_recovery"]:
            runs.add_sql(node.name, ROLE, role.look, "in_recovery=False")
            verb = "was restarted" if was_started else "is running"
            return Unfenced(runs.evidence(f"{node.name} {verb} as the primary"))
        if role.look.outcome in SILENT:
            probe_log = CommandLog()
            _, facts = await replace(attempt, runs=probe_log).status()
            if facts is not None:
                problem, heard_at = _why_it_cannot_start(node, facts), context.monotonic()
            else:
                is_lost = context.monotonic() - heard_at >= LOST_AFTER_S
                problem = f"{node.name} and its host have stopped responding" if is_lost else ""
            if problem:
                runs.done.extend(probe_log.done)
                raise attempt.not_done(problem, "not_started")
        else:
            heard_at = context.monotonic()
            if not role.ok and not first_segment:
                first_segment = await _segment_in_recovery(attempt)
        if context.monotonic() >= deadline:
            runs.add_sql(node.name, ROLE, role.look, f"in_recovery={role.row.get('in_recovery')}")
            if first_segment and (segment := await _segment_in_recovery(attempt)) > first_segment:
                sentence = f"{node.name} is still in crash recovery, now at WAL file {segment}"
                raise attempt.not_done(sentence, REPLAYING)
            sentence = f"{node.name} was started but does not accept writes"
            raise attempt.not_done(sentence, "not_writable")
        await asyncio.sleep(RETRY_S)


async def _segment_in_recovery(attempt: Attempt) -> str:
    """Return the WAL file that the server is replaying, or "" if that is not known."""
    _, facts = await replace(attempt, runs=CommandLog()).status()
    return "" if facts is None else facts.recovering
