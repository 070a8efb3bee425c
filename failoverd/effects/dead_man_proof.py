"""The fencing method `dead_man`: wait until the primary's host must have stopped the server.

This needs no reply from that host. core/facts/dead_man.py has the argument and computes the times.
A host that does reply is asked to end the lease early, which needs none of its disks.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Mapping
from dataclasses import replace

from failoverd.core.diagnosis.starting_standby import is_starting
from failoverd.core.facts.dead_man import (
    FROZEN_WITHIN_S,
    Arming,
    expires_at,
    last_asked_at,
    renewed_until,
    watched_until,
)
from failoverd.core.facts.evidence import FenceProof, ProofKind
from failoverd.core.facts.reserved_names import HOLD_SUFFIX, MARKER_SLOT
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.failover.dead_man_fence import is_same_server_run
from failoverd.core.leadership import frozen_slot
from failoverd.core.state.effects import Fence, StopMode
from failoverd.effects.archive_bypass import bypass_archive
from failoverd.effects.attempt import LOOK_LIMIT_S, Attempt, CommandLog, failure_text
from failoverd.effects.context import host_clock_reading
from failoverd.effects.dead_man import centiseconds
from failoverd.effects.fence_evidence import (
    AfterNoProof,
    Alive,
    NoProof,
    outside_proof,
    sign_of_life,
)
from failoverd.text import listed, they

LOOK_EVERY_S = 0.1
LOOK_AT_HOST_S = 0.5
BEFORE_IT_OPENS_S = 0.7
"""How long before the dead-man switch must have fired to start the last check of the primary.

That check looks for signs of life, and runs during the end of the wait so that it adds no delay.
"""

REPLAYED_WITHIN_S = 5.0
"""How long one fencing attempt waits for a detached standby to replay all of its WAL."""

NOT_ARMED = "the node's dead-man switch was not armed"

IS_DETACHED = """
select pg_is_in_recovery() and current_setting('primary_slot_name') = $1
       and (select system_identifier::text from pg_control_system()) = $2
       and not exists (select from pg_stat_wal_receiver) as frozen,
       exists (select from pg_replication_slots where slot_name = $3) as marked,
       exists (select from pg_replication_slots where slot_name = $4 and not active) as held
"""


async def dead_man_expired(effect: Fence, attempt: Attempt) -> FenceProof:
    """Wait until the dead-man switch must have stopped the old primary, and return the evidence.

    Raises Alive or NoProof.
    """
    context, arming = attempt.context, attempt.context.arming
    if (
        arming is None
        or not arming.can_prove
        or not attempt.name == arming.node == context.memory.primary
    ):
        raise _unusable(NOT_ARMED)
    if not (arming.supervised or _is_same_server(arming, attempt)):
        raise _unusable("the server was restarted after its dead-man switch was armed")
    inherited_at = arming.inherited_at
    if inherited_at is not None:
        # Monotonic time stands still during a suspend, which can only make this later.
        inherited_at = Instant(context.boottime() - (context.monotonic() - inherited_at))
    renewed = renewed_until(arming, context.renewals, inherited_at)
    asked = await _last_asked(arming, attempt, inherited_at)
    expiry = expires_at(arming, renewed, asked, context.renewals.sized_until)
    is_watched = max(expiry, context.boottime()) < watched_until(arming, context.renewals)
    if not is_watched:
        await _check_views(arming, attempt)
    await _wait_for_expiry(expiry, effect, attempt, _expire_early(arming, renewed, effect, attempt))
    if isinstance(problem := await _read_witnesses(arming, attempt), str):
        raise NoProof(f"{problem}, so it may have kept the old primary running")
    if is_watched and context.boottime() >= watched_until(arming, context.renewals):
        await _check_views(arming, attempt)
    sentence = (
        "it is down, or its dead-man switch has stopped it, because failoverd and"
        f" {listed(sorted(arming.standbys))} no longer keep it running"
    )
    return outside_proof(ProofKind.DEAD_MAN_EXPIRED, attempt, context.monotonic(), sentence)


def _unusable(why: str) -> NoProof:
    return NoProof(why, AfterNoProof.VOID)


def _is_same_server(arming: Arming, attempt: Attempt) -> bool:
    """Return whether the host's boot and its postmaster are those that the switch was armed for."""
    context, node = attempt.context, attempt.name
    calibration, armed_for = context.memory.calibrations.get(node), arming.armed_for
    if calibration is None or armed_for is None or calibration.boot_id != armed_for.boot_id:
        return False
    return is_same_server_run(armed_for, context.view.report(node).last_server)


async def _check_views(arming: Arming, attempt: Attempt) -> None:
    """Check on the witnesses that the watcher was still running when replication ended.

    Each must have replayed all its WAL, and must still have the temporary view that the watcher's
    session holds. Raises NoProof otherwise.
    """
    if not arming.marker:
        raise _unusable("the node's dead-man switch has not been seen running lately")

    async def check(standby: Attempt) -> str:
        deadline = standby.context.monotonic() + REPLAYED_WITHIN_S
        while True:
            answer = await standby.call("dead_man_marker", {"arming": arming.marker}, LOOK_LIMIT_S)
            replayed = answer.done and answer.field("replayed") == "true"
            if replayed or not answer.done or standby.context.monotonic() >= deadline:
                break
            await asyncio.sleep(LOOK_EVERY_S)
        standby.runs.add(answer)
        if not replayed:
            why = "the standby is still replaying WAL" if answer.done else failure_text(answer)
            return f"could not check on {standby.name} that the dead-man switch was running: {why}"
        if answer.field("marked") != "1":
            return f"the WAL on {standby.name} shows that the dead-man switch had been disarmed"
        return ""

    for problem in await asyncio.gather(*map(check, map(attempt.at, sorted(arming.standbys)))):
        if problem:
            raise NoProof(problem)


async def _last_asked(
    arming: Arming, attempt: Attempt, inherited_at: Instant | None
) -> Mapping[NodeName, Instant]:
    """Wait until every witness is detached, and return when each can last have granted time."""
    context = attempt.context
    await asyncio.gather(*map(_free_from_archive, map(attempt.at, sorted(arming.standbys))))
    deadline = context.boottime() + FROZEN_WITHIN_S
    while isinstance(held := await _read_witnesses(arming, attempt), str):
        if context.boottime() >= deadline:
            raise NoProof(f"{held}, so it may still keep the old primary running")
        await asyncio.sleep(LOOK_EVERY_S)
    now = context.boottime()
    asked = {name: context.frozen_at.get((name, attempt.epoch), now) for name in arming.standbys}
    for name in held if arming.is_sized else ():
        asked[name] = last_asked_at(name, asked[name], context.renewals, inherited_at)
    return asked


async def _free_from_archive(witness: Attempt) -> None:
    """Let a frozen witness finish a start that waits for its archive, so that it can be queried."""
    context = witness.context
    report, guarantee = context.view.report(witness.name), context.memory.promise
    facts, last = report.host.facts, report.last_server
    is_frozen = witness.name in context.own_freezes and witness.name in context.nodes
    if is_frozen and is_starting(report) and facts is not None and facts.has_archive:
        position = (last and last.received_lsn) or facts.checkpoint_lsn
        await bypass_archive(witness, position, is_guaranteed=bool(guarantee and guarantee.kept))


async def _read_witnesses(arming: Arming, attempt: Attempt) -> frozenset[NodeName] | str:
    """Return the witnesses that still have the hold, or describe one that could still vouch.

    One that someone has promoted counts as detached, because no later timeline extends a lease.
    Raises NoProof if a detached witness lacks the lease's marker.
    """
    context, names = attempt.context, sorted(arming.standbys)
    if removed := sorted(arming.standbys - context.nodes.keys()):
        return f"{they(removed, 'is', 'are')} no longer in the configuration"
    slot, marker = frozen_slot(attempt.epoch, context.owner), MARKER_SLOT + min(arming.names)
    identifier = context.memory.system_identifier
    arguments = (slot, identifier, marker, marker + HOLD_SUFFIX)
    answers = await asyncio.gather(*(attempt.at(n).select(IS_DETACHED, *arguments) for n in names))
    for name, answer in zip(names, answers, strict=True):
        if not answer.ok:
            return f"{name} is not responding"
        if not (answer.row["frozen"] or name in context.memory.promoted_nodes):
            return f"{name} is not disconnected from the old primary"
    for name, answer in zip(names, answers, strict=True):
        result = " ".join(f"{key}={answer.row[key]}" for key in ("frozen", "marked", "held"))
        attempt.runs.add_sql(name, IS_DETACHED, answer.look, result)
        if not answer.row["marked"]:
            raise _unusable(f"{name} shows that the dead-man switch had been disarmed")
    return frozenset(n for n, answer in zip(names, answers, strict=True) if answer.row["held"])


async def _expire_early(arming: Arming, renewed: Instant, effect: Fence, attempt: Attempt) -> bool:
    """Ask the watcher to end the lease now, and return whether it has (rule 21h).

    The witnesses must be frozen already, so that the host's clock is read after every grant.
    """
    context = attempt.context
    is_reachable = effect.is_forced or any(n == attempt.name for n, _ in attempt.runs.answered)
    is_over = renewed <= context.boottime()
    if effect.mode is StopMode.FAST or not (is_reachable and is_over):
        return False
    status = await attempt.call("dead_man_status", {}, LOOK_LIMIT_S)
    clock = host_clock_reading(status, context.monotonic(), context.monotonic())
    if not status.done or clock is None:
        return False
    if not effect.is_forced and await attempt.answers_as_primary():
        raise Alive(f"{attempt.name} is responding again")
    lease = {"arming": min(arming.names), "sent": centiseconds(clock.uptime_s)}
    return (await attempt.act("dead_man_expire", clock, LOOK_LIMIT_S, **lease)).done


async def _wait_for_expiry(
    expiry: Instant, effect: Fence, attempt: Attempt, expires_early: Awaitable[bool]
) -> None:
    """Wait until that time or an early expiry, and then check for signs of life.

    Raises NoProof if a silent host responds in the meantime, because `stop` is then better.
    """
    context = attempt.context
    had_answered = effect.is_forced or (attempt.name, "stop") in attempt.runs.answered
    unlogged = replace(attempt, runs=CommandLog())

    async def probe_server() -> None:
        while effect.mode is not StopMode.FAST and not effect.is_forced:
            is_primary, _ = await asyncio.gather(
                unlogged.answers_as_primary(), asyncio.sleep(LOOK_EVERY_S)
            )
            if is_primary:
                raise Alive(f"{attempt.name} is responding again")

    async def probe_host() -> None:
        while not had_answered:
            answer, _ = await asyncio.gather(
                unlogged.ask("status", LOOK_AT_HOST_S), asyncio.sleep(LOOK_AT_HOST_S)
            )
            if answer.done:
                raise NoProof("the node's host is responding again")

    # A primary that returns must be noticed at once, so that it is renewed before its lease ends.
    try:
        async with asyncio.TaskGroup() as group:
            probes = [group.create_task(probe_server()), group.create_task(probe_host())]
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(0, expiry - BEFORE_IT_OPENS_S - context.boottime())):
                    if not await expires_early:
                        await asyncio.Future[None]()
                    expiry = context.boottime()
            for probe in probes:
                probe.cancel()
    except ExceptionGroup as ended:
        raise ended.exceptions[0] from None
    evidence, _ = await asyncio.gather(
        sign_of_life(attempt, off=False),
        asyncio.sleep(max(0.0, expiry - context.boottime())),
    )
    if evidence is not None:
        raise NoProof(f"the node's dead-man switch should have stopped it, but {evidence}")
