"""Copy logical slots from the fenced primary's disk to the standby that will be promoted.

PostgreSQL loads slots only when it starts, so the standby is restarted. The files pass through this
daemon, as in salvage.py, and host_program/wal/slot_salvage.sh describes them.
"""

import asyncio
from collections.abc import AsyncIterator
from functools import partial

from failoverd.core.facts.cluster import SPOKE, Outcome
from failoverd.core.facts.logical_slots import REPLAY_BYTES_S, SlotFate, SlotOutcome
from failoverd.core.state.effects import SalvageSlots
from failoverd.core.state.results import REPLAYING, SlotsSalvaged
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.context import EffectContext
from failoverd.effects.rolling_restart import longest_restart_s
from failoverd.effects.salvage import BUFFERED_BYTES, paced
from failoverd.text import span
from failoverd.transport.host import HostAnswer
from failoverd.transport.host_streams import BLOCK, read_stream, write_stream

POLL_S, HOST_POLL_S = 0.02, 1.0

REPLAYED = """
select pg_last_wal_replay_lsn()::text as position,
       pg_last_wal_replay_lsn() >= $1::text::pg_lsn as is_complete,
       array(select slot_name::text from pg_replication_slots
              where slot_type = 'logical' and wal_status <> 'lost') as slots
"""


async def salvage_slots(effect: SalvageSlots, context: EffectContext) -> SlotsSalvaged:
    """Copy the slots, and wait until the standby has replayed all WAL again. Safe to repeat."""
    attempt, end = Attempt(context, effect.node, "not_copied", effect.epoch), effect.end
    arguments = {
        "timeline": str(end.timeline), "start": str(end.last_record), "until": str(end.end),
    }  # fmt: skip
    answers: list[HostAnswer] = []
    problem = ""
    if effect.source is not None:
        try:
            async with asyncio.timeout(context.limits.slots_s):
                await _copy(attempt, attempt.at(effect.source), effect.slots, arguments, answers)
        except TimeoutError:
            problem = f"the copy took longer than limits.slots ({span(context.limits.slots_s)})"
    installed = await _install(attempt, arguments)
    usable: list[str] = []
    was_restarted = installed.field("copied").strip() or installed.field("problem")
    if effect.source is None or was_restarted or _is_unknown(installed):
        usable = await _wait_for_replay(attempt, arguments)
    answers.append(installed)
    failures = (failure_text(answer) for answer in answers if not answer.done)
    problem = installed.field("problem") or problem or next(failures, "the standby rejected it")
    lines = (line for answer in answers for line in answer.fields.get("skipped", ()))
    skipped = {name: why for name, _, why in (line.partition(" ") for line in lines)}
    fates = tuple(
        SlotFate(name, SlotOutcome.KEPT)
        if name in installed.field("copied").split() and name in usable
        else SlotFate(name, SlotOutcome.LOST, skipped.get(name, problem))
        for name in effect.slots
    )
    return SlotsSalvaged(attempt.evidence(" ".join(f.sentence(effect.node) for f in fates)), fates)


async def _copy(
    standby: Attempt,
    source: Attempt,
    slots: tuple[str, ...],
    arguments: dict[str, str],
    answers: list[HostAnswer],
) -> None:
    """Relay the files to the standby's host, and add the hosts' replies to `answers`."""
    slots_s = standby.context.limits.slots_s
    limit_s = slots_s + 1
    restart_limits = {"count": str(int(slots_s * REPLAY_BYTES_S)), "seconds": str(int(limit_s))}
    blocks: asyncio.Queue[bytes] = asyncio.Queue(maxsize=BUFFERED_BYTES // BLOCK)

    async def send() -> None:
        exchange, request = partial(read_stream, take=blocks.put), {"slots": " ".join(slots)}
        answer = await source.call("slots_send", {**arguments, **request}, limit_s, exchange)
        answers.append(source.runs.add(answer))
        await blocks.put(b"")

    async def relay() -> AsyncIterator[bytes]:
        while block := await blocks.get():
            yield block

    sending = asyncio.create_task(send())
    try:
        answer, clock = await standby.status()
        if clock is not None:
            data = paced(relay(), standby.context)
            exchange = partial(write_stream, blocks=data, hear=lambda _: None)
            request = {**standby.of_an_act(clock), **arguments, **restart_limits}
            answer = standby.runs.add(
                await standby.call("slots_receive", request, limit_s, exchange)
            )
        answers.append(answer)
    finally:
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)


async def _install(attempt: Attempt, arguments: dict[str, str]) -> HostAnswer:
    """Restart the standby with the slots. A call by an earlier daemon may still be doing that."""
    context = attempt.context
    limit_s = longest_restart_s(attempt.name, context)
    until, may_retry = context.monotonic() + limit_s, True
    while True:
        answer = await attempt.act_now("slots_install", limit_s, **arguments)
        is_busy = answer.field("verdict") == "busy"
        if context.monotonic() >= until or not (is_busy or (_is_unknown(answer) and may_retry)):
            return answer
        may_retry = is_busy


def _is_unknown(answer: HostAnswer) -> bool:
    """Return whether the host may have acted. An older installed program refuses the verb."""
    return answer.outcome not in (Outcome.OK, Outcome.MISCONFIGURED, Outcome.NOT_TRIED)


async def _wait_for_replay(attempt: Attempt, arguments: dict[str, str]) -> list[str]:
    """Return the standby's usable slots once it has replayed all of the old primary's WAL."""
    context, progress, may_start = attempt.context, set[str](), True
    until, probed_at = context.monotonic() + context.limits.start_s, context.monotonic()
    while context.monotonic() < until:
        answer = await attempt.select(REPLAYED, arguments["until"])
        if answer.ok and answer.row["is_complete"]:
            return list(answer.row["slots"])
        if context.monotonic() - probed_at >= HOST_POLL_S:
            status = await attempt.call("status", {}, context.limits.freeze_s)
            if not status.done and answer.look.outcome not in SPOKE:
                raise attempt.not_done(failure_text(status))
            if status.done and "process" not in status.fields:
                # The server has failed after its start. This starts it without the slots.
                if not may_start or not (await _install(attempt, arguments)).done:
                    raise attempt.not_done("the standby did not start again")
                may_start = False
            progress.add(answer.row.get("position") or status.field("recovering"))
            probed_at = context.monotonic()
        await asyncio.sleep(POLL_S)
    if len(progress) > 1:
        raise attempt.not_done(f"{attempt.name} is still replaying WAL", REPLAYING)
    raise attempt.not_done("the standby did not replay all WAL after its restart")
