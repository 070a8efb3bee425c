"""Turn a fenced, rebuilt or new node into a standby that streams from the primary.

The rejoin is done when the servers report that it streams. Each call takes one step and returns
promptly. Long-running work is done on the host (rewind_or_copy.sh), so it continues
while the daemon restarts. Later calls poll its progress. If the primary changes, a finished copy is
pointed at the new one, and a copy that has lost its source starts again.
"""

import asyncio
from dataclasses import replace

from failoverd.config.files import SecretMissing
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Instant, NodeName
from failoverd.core.readiness.comparison.missing_data import missing_text
from failoverd.core.state.effects import Checkpoint, Rejoin
from failoverd.core.state.rebuild import CopyProgress, DamagedFile
from failoverd.core.state.results import (
    NOT_COMPARED,
    ONLY_COPY,
    REBUILD_REFUSED,
    REJOIN_FAILED,
    Checkpointed,
    EffectFailed,
    Rejoined,
    Rejoining,
)
from failoverd.effects.attempt import Attempt, NotDone, failure_text
from failoverd.effects.compare_data import MOST_ATTEMPTS, NotCompared, missing_on_successor
from failoverd.effects.context import EffectContext
from failoverd.effects.drain_logical_slots import drain_logical_slots
from failoverd.effects.prepare_primary import hand_over_archiving
from failoverd.effects.rejoin_arguments import copy_arguments, following_arguments, limit_arguments
from failoverd.effects.repoint import missing_wal
from failoverd.effects.retain_wal import secure_consumers
from failoverd.effects.unused_slots import drop_unused_slots, slot_for_rejoin
from failoverd.text import progress_suffix, shell_word
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.inventory import parse_inventory
from failoverd.transport.postgres import connect

STATUS_LIMIT_S = 10.0
AFTER_CHECKPOINT_S = 20.0
"""The time for the inspection of the databases, which follows a switchover's checkpoint."""
SOURCE_LIMIT_S = 40.0
STREAMS_WITHIN_S = 60
"""How long a started standby may wait for WAL before a full copy is made instead.

This is several times wal_retrieve_retry_interval. The time counts from the last progress of its WAL
replay.
"""

STARTS_WITHIN_S, SETTLED_S = 10, 3
INTERRUPTIONS = 3
"""How many times a rejoin is repeated after a base backup or the started server was cut short."""

LAST_STEPS_S, LAST_STEPS_POLL_S = 2.0, 0.1
"""How long to keep polling, and at what interval, once a rejoin is nearly finished.

Its last steps, such as starting the server, are too short to wait for the next regular poll.
"""

HANDOVER_SESSION, HANDOVER_LOGIN_S = "failoverd_handover", 2.0
"""The application_name that tells a host that its handover has begun, and the login's timeout."""
SHUTDOWN_DRAIN_S = 0.5
"""How long logical consumers may catch up while the primary's host delays its shutdown."""

HAS_REPLAYED = "select pg_last_wal_replay_lsn() >= $1::text::pg_lsn as has_replayed"

OWN_SLOT = "select current_setting('primary_slot_name') as slot"

RECEIVES = """
select pg_is_in_recovery() as in_recovery,
       coalesce((select status from pg_stat_wal_receiver), '') as status,
       coalesce((select received_tli from pg_stat_wal_receiver), 0) as timeline
"""

SENDS = """
select exists (select from pg_stat_replication
                where application_name = $1 and state = 'streaming') as sends,
       (select extract(epoch from now() - max(backend_start))::float8 from pg_stat_replication
         where application_name = $1 and state = 'streaming'
           and replay_lsn is not null) as connected_s,
       ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int as timeline
 where not pg_is_in_recovery()
"""

PHASE_TEXTS = {
    "begun": "inspecting its data directory",
    "recovering": "replaying its own WAL",
    "rehearsing": "testing whether pg_rewind would succeed",
    "rewinding": "running pg_rewind",
    "deleting": "deleting its old data",
    "restoring": "restoring a backup",
    "copying": "taking a new base backup",
    "replacing": "moving the copy into place",
    "starting": "starting it as a standby",
    "started": "started, waiting for streaming to begin",
    "failed": "failed",
}

REFUSALS = frozenset(
    {HostExit.ALIVE, HostExit.WRONG_CLUSTER, HostExit.NO_DATA_DIR, HostExit.CANNOT}
)
"""The exit statuses with which a host refuses a rebuild for a reason that an operator must fix."""


async def rejoin(effect: Rejoin, context: EffectContext) -> Rejoining | Rejoined:
    """Take the next step of the rejoin, or report the progress of the current one."""
    until = context.monotonic() + LAST_STEPS_S
    while True:
        attempt = Attempt(context, effect.node, REJOIN_FAILED, effect.epoch)
        status = await _rejoin_status(attempt, effect)
        result = await _next_step(attempt, effect, status)
        phase = status.field("phase")
        is_nearly_done = (
            phase in ("replacing", "starting", "started") and _seconds_in_phase(status) < 3
        )
        is_waiting = effect.begun and isinstance(result, Rejoining) and result.begun
        if not (is_nearly_done and is_waiting) or context.monotonic() > until:
            return result
        await asyncio.sleep(LAST_STEPS_POLL_S)


async def _rejoin_status(attempt: Attempt, effect: Rejoin) -> HostAnswer:
    status = await attempt.ask("rejoin_status", STATUS_LIMIT_S)
    if effect.rebuild is not None:
        if effect.rebuild.cancelled and not status.done:
            why = (
                "the rebuild was cancelled, but may still be running, because"
                f" {failure_text(status)}"
            )
            raise _failed(attempt, effect, why)
        if effect.attempt == 0 and not status.done:
            raise _failed(attempt, effect, failure_text(status), REBUILD_REFUSED)
    return attempt.done(status, "no_answer")


async def _next_step(attempt: Attempt, effect: Rejoin, status: HostAnswer) -> Rejoining | Rejoined:
    phase, request = status.field("phase"), effect.rebuild
    cancelled = request is not None and request.cancelled
    is_ours = status.field("request") == ("" if request is None else str(request.number))
    same_primary = status.field("source") == effect.primary
    is_about_to_run = is_ours and phase == "begun" and _seconds_in_phase(status) < STARTS_WITHIN_S
    if status.field("running") == "yes" or (is_about_to_run and same_primary):
        # A copy from a primary that has been replaced may hang, and could not be used.
        lost_source = not same_primary and status.field("copied_from") == status.field("source")
        if cancelled or (phase == "copying" and lost_source) or (request and not is_ours):
            await _act(attempt, "rejoin_cancel")
        return _in_progress(attempt, effect, status, begun=is_ours or request is None)
    if phase == "started" and is_ours and same_primary:
        if request is not None and not effect.begun:
            # Journal that it has begun, because finishing removes the host's record of that.
            return _in_progress(attempt, effect, status)
        return await _wait_for_streaming(attempt, effect, status)
    if phase == "none" and (effect.begun or not effect.copied):
        # The rejoin may have finished without our seeing the reply, or been done by hand.
        streams = await _both_ends_stream(attempt, effect.primary)
        if streams:
            return await _finish(attempt, effect)
        if streams is None:
            sentence = (
                f"it is not yet known whether {effect.node} is streaming, because {effect.node} or"
                f" {effect.primary} timed out reporting replication status"
            )
            return Rejoining(effect.begun, attempt.evidence(sentence))
    if cancelled:
        is_untouched = not is_ours or bool(status.field("untouched"))
        raise _failed(attempt, effect, "it was cancelled", REBUILD_REFUSED if is_untouched else "")
    if phase == "failed" and is_ours and (effect.begun or request is not None):
        was_interrupted = status.field("cause") in ("interrupted", "cancel")
        tries = status.number("tries") or 0
        is_primary_down = not attempt.context.view.report(effect.primary).answers
        may_retry = (
            not same_primary or is_primary_down or (was_interrupted and tries < INTERRUPTIONS)
        )
        if status.field("damaged") or not may_retry:
            raise _host_failure(attempt, effect, status)
    return await _start_on_host(attempt, effect, shutdown=_last_record(attempt, status))


def _last_record(attempt: Attempt, status: HostAnswer) -> str:
    """Return the timeline and position of a stopped node's last WAL record, or "" if unknown."""
    wal = attempt.context.wal.get(attempt.name)
    if wal is not None and wal.epoch == attempt.epoch and status.field("phase") == "none":
        return f"{wal.end.timeline}:{wal.end.last_record}"
    return status.field("shutdown")


def _failed(
    attempt: Attempt, effect: Rejoin, why: str, reason: str = "", advice: str = ""
) -> NotDone:
    if effect.rebuild is None:
        stopped = "" if reason == REBUILD_REFUSED else " and remains stopped"
        return attempt.not_done(f"{effect.node} could not rejoin{stopped}: {why}", reason, advice)
    return attempt.not_done(f"{effect.node} was not rebuilt: {why}", reason, advice)


def _host_failure(attempt: Attempt, effect: Rejoin, status: HostAnswer) -> NotDone:
    """Return the exception to raise for a rejoin or rebuild that has failed on the node's host."""
    why, rebuild = status.field("failure"), f"failoverd rebuild {shell_word(effect.node)}"
    if note := status.field("note"):
        why += f" ({note})"
    advice = {
        "no_room": f"Delete its old data before the copy: {rebuild} --in-place",
        "unusable": f"If its data is lost: {rebuild}",
    }.get(status.field("cause"), "")
    if status.field("cause") == "no_room" and effect.copied and effect.compares_data:
        advice = (
            "The copy is made to keep the rows of lost commits. To keep only their WAL instead:"
            f" failoverd rejoin {shell_word(effect.node)}"
        )
    damaged = None
    if path := status.field("damaged"):
        damaged = DamagedFile(NodeName(status.field("copied_from") or effect.primary), path)
        why = f"{damaged.node} has a damaged page in the file {path}"
        advice = f"Repair it (docs/rebuild.md), or copy another node: {rebuild} --from NODE"
    reason = REBUILD_REFUSED if status.field("untouched") else ""
    failed = _failed(attempt, effect, why, reason, advice)
    assert isinstance(failed.result, EffectFailed)
    return NotDone(replace(failed.result, damaged=damaged))


def _seconds_in_phase(answer: HostAnswer) -> int:
    """Return how many seconds a rejoin has spent in its current phase.

    If the host did not report that, return a value that is past the timeout.
    """
    seconds = answer.number("seconds")
    return STREAMS_WITHIN_S + 1 if seconds is None else seconds


def _in_progress(
    attempt: Attempt, effect: Rejoin, status: HostAnswer, *, begun: bool = True
) -> Rejoining:
    phase = status.field("phase")
    activity, progress = PHASE_TEXTS.get(phase, phase), None
    if phase == "copying" and status.field("copied_from"):
        activity += f" from {status.field('copied_from')}"
    if position := status.field("replay_position"):
        activity = f"replaying WAL, now at {position}"
    if error := status.field("last_error").strip():
        activity += f", but making no progress; the last error in its log is {error}"
    doing = "rejoining" if effect.rebuild is None else "being copied"
    sentence = f"{effect.node} is {doing}: {activity}"
    copied, total = status.number("copied_kb"), status.number("total_kb")
    if copied is not None and total:  # the total is an earlier estimate; databases can grow
        rate = status.number("rate_kb") or 0
        progress = CopyProgress(phase, min(copied, total) << 10, total << 10, rate << 10, sentence)
        sentence += progress_suffix(progress.done_bytes, progress.total_bytes)
    return Rejoining(begun, attempt.evidence(sentence), progress)


async def _start_on_host(
    attempt: Attempt, effect: Rejoin, *, again: bool = False, shutdown: str = ""
) -> Rejoining:
    """Start a rejoin or rebuild: create the node's slot on the primary, then start the host's job.

    `again` forces a new base backup, because the previous method did not lead to streaming.
    `shutdown` is the timeline and position of the node's last WAL record, if that is known.
    """
    context, node, request = attempt.context, attempt.node, effect.rebuild
    if node.replication is None:
        raise _failed(attempt, effect, "no replication role is configured")
    primary, slot = attempt.at(effect.primary), slot_for_rejoin(context, node.name)
    purpose = {"method": "copy"} if effect.copied else {}
    if shutdown and not effect.copied:
        purpose["shutdown"] = shutdown
    await hand_over_archiving(attempt, primary)
    ready = await primary.act_now("rejoin_source", SOURCE_LIMIT_S, slot=slot, **purpose)
    if not ready.done:
        sentence = (
            f"{node.name} is waiting for {effect.primary} before it can become a standby:"
            f" {failure_text(ready)}"
        )
        return Rejoining(False, attempt.evidence(sentence))
    if effect.compares_data and not effect.begun:
        await _keep_only_copy(attempt, effect)
    source = primary if request is None or request.source is None else attempt.at(request.source)
    if source.name not in context.nodes:
        raise _failed(attempt, effect, f"{source.name} is no longer in the configuration")
    if source.name != effect.primary and (why := await _why_source_is_not_ready(source, ready)):
        sentence = f"{node.name} is waiting for {source.name} before it can be rebuilt: {why}"
        return Rejoining(False, attempt.evidence(sentence))
    try:
        secret = node.replication_password(node.replication)
    except SecretMissing as error:
        why = f"cannot read the replication password: {error}"
        raise attempt.not_done(why, "no_password" if request is None else REJOIN_FAILED) from None
    started = await _act(
        attempt,
        "rejoin_start",
        method="copy" if again or effect.copied else "auto",
        behind="yes" if effect.is_behind else "",
        **limit_arguments(context.limits),
        **following_arguments(node, node.replication, primary.node, ready, secret, slot),
        **copy_arguments(node, node.replication, source.node, request, again=again),
    )
    if request is None and started.exit_status == HostExit.NO_DATA_DIR:
        advice = (
            f"Fill the data directory with a new copy: failoverd rebuild {shell_word(node.name)}"
        )
        raise _failed(attempt, effect, failure_text(started), advice=advice)
    refusals = {HostExit.ALIVE} if request is None else REFUSALS
    if started.outcome is Outcome.OK and started.exit_status in refusals:
        raise _failed(attempt, effect, failure_text(started), REBUILD_REFUSED)
    return _in_progress(attempt, effect, attempt.done(started, "not_started"))


async def _keep_only_copy(attempt: Attempt, effect: Rejoin) -> None:
    """End an automatic rejoin that would overwrite data that the primary should have, but lacks."""
    primary = attempt.at(effect.primary)
    try:
        missing = await missing_on_successor(attempt.context, attempt.name, primary.name)
    except NotCompared as error:
        if error.is_transient and effect.failed_comparisons < MOST_ATTEMPTS:
            why = f"{attempt.name} could not be compared with {primary.name} yet: {error}"
            raise attempt.not_done(why, NOT_COMPARED) from None
        lacking = "table data" if primary.name in attempt.context.memory.lacking_data else ""
    else:
        lacking = missing_text(missing) if missing else ""
    if lacking:
        # A rewind would leave the two nodes with different rows.
        why = (
            f"{attempt.name} is kept stopped, because {primary.name} lacks {lacking}."
            f" Save that data first (docs/repairs.md), then:"
            f" failoverd rebuild {shell_word(attempt.name)}"
        )
        raise attempt.not_done(why, ONLY_COPY)


async def _why_source_is_not_ready(source: Attempt, ready: HostAnswer) -> str:
    """Return why the standby named by `rebuild --from` cannot be copied yet, or "" if it can.

    The copy will stream from the primary, whose slot retains WAL only from a certain position on.
    The standby must have replayed that far, or the WAL in between could be gone.
    """
    retained_from = ready.field("retained_from") or "0/0"
    answer = await source.select(HAS_REPLAYED, retained_from)
    if not answer.ok:
        return f"the standby to copy from does not respond ({answer.look.outcome.words})"
    return (
        ""
        if answer.row["has_replayed"]
        else f"the standby to copy from has not replayed WAL up to {retained_from} yet"
    )


async def _act(attempt: Attempt, verb: str, **arguments: str) -> HostAnswer:
    """Run an operation that changes the host, even if the node has no data directory."""
    context = attempt.context
    clock = context.clock_of(attempt.name)
    timeout_s = context.limits.freeze_s + STATUS_LIMIT_S
    if clock is not None:
        answer = await attempt.act(verb, clock, timeout_s, **arguments)
        if answer.exit_status != HostExit.EXPIRED:
            return answer
    attempt.done(await attempt.ask("rejoin_status", STATUS_LIMIT_S), "no_answer")
    if attempt.name not in context.clocks:
        why = "its host did not report its uptime, which failoverd needs to set a deadline"
        raise attempt.not_done(why, "no_answer")
    return await attempt.act(verb, context.clocks[attempt.name], timeout_s, **arguments)


async def _wait_for_streaming(
    attempt: Attempt, effect: Rejoin, status: HostAnswer
) -> Rejoining | Rejoined:
    """Finish the rejoin if the standby is streaming.

    If it has exited, start it again. If its WAL replay has stalled, fall back to a new base backup.
    """
    if await _both_ends_stream(attempt, effect.primary):
        return await _finish(attempt, effect)
    if await _streams_without_login(attempt, effect.primary, _seconds_in_phase(status)):
        return await _finish(attempt, effect)
    is_cancelled = effect.rebuild is not None and effect.rebuild.cancelled
    if status.field("server_exited") and not is_cancelled:
        if not effect.begun or (status.number("tries") or 0) < INTERRUPTIONS:
            return await _start_on_host(attempt, effect)
        if status.field("replay_position") or status.field("method") == "copy":
            _, facts = await attempt.status()
            why = "" if facts is None else facts.log_quote
            raise attempt.not_done(
                f"{effect.node} was started as a standby, but keeps exiting{why}"
            )
    idle_s = status.number("replay_idle_seconds")
    idle_s = _seconds_in_phase(status) if idle_s is None else idle_s
    limits = attempt.context.limits
    is_busy = status.field("replay_busy") == "yes"
    has_stalled = idle_s > (limits.stall_s if is_busy else min(limits.stall_s, STREAMS_WITHIN_S))
    if status.number("seconds") is not None and _seconds_in_phase(status) > limits.rejoin_s:
        why = (
            f"the standby's WAL replay did not finish within {limits.rejoin_s:.0f} s"
            " (the time limit set by limits.rejoin)"
        )
        raise attempt.not_done(f"{effect.node} is not streaming yet: {why}")
    if status.field("replay_position") and _seconds_in_phase(status) > STREAMS_WITHIN_S:
        await _require_login(attempt)
    lacks_wal = (
        None if _seconds_in_phase(status) < 1 else await missing_wal(attempt, effect.primary)
    )
    if not has_stalled and lacks_wal is None:
        return _in_progress(attempt, effect, status)
    if is_cancelled or (status.field("method") == "copy" and not status.field("resumed")):
        _, facts = await attempt.status()
        why = "" if facts is None else facts.log_quote
        if lacks_wal is not None:
            why = f". {effect.primary} has removed WAL that it needs; check max_slot_wal_keep_size"
        raise attempt.not_done(
            f"{effect.node} started from a new base backup but is not streaming from"
            f" {effect.primary}{why}"
        )
    return await _start_on_host(attempt, effect, again=True)


async def _streams_without_login(attempt: Attempt, primary: NodeName, started_s: float) -> bool:
    """Return whether a standby that rejects failoverd's login streams according to the primary.

    The login has a repair of its own. A connection from before the standby's start does not count,
    nor does a new one, which ends at once if the standby cannot follow the primary.
    """
    if started_s < SETTLED_S:
        return False
    if (await attempt.select(RECEIVES)).look.outcome is not Outcome.MISCONFIGURED:
        return False
    sends = await attempt.at(primary).select(SENDS, str(attempt.name))
    connected_s = sends.row["connected_s"] if sends.ok else None
    return connected_s is not None and SETTLED_S <= connected_s <= started_s + STARTS_WITHIN_S


async def _require_login(attempt: Attempt) -> None:
    """Raise NotDone if failoverd cannot connect to the rejoining standby.

    Without a connection, failoverd could never see the standby streaming, and would wait forever.
    """
    look = (await attempt.select(RECEIVES)).look
    if look.outcome in (Outcome.REFUSED, Outcome.MISCONFIGURED):
        raise attempt.not_done(
            f"{attempt.name} was started as a standby, but failoverd cannot connect to it"
            f" ({look.detail or look.outcome.words})",
            advice="Check its listen_addresses and pg_hba.conf, then:"
            f" failoverd rejoin {shell_word(attempt.name)}",
        )


async def _both_ends_stream(attempt: Attempt, primary: NodeName) -> bool | None:
    """Return whether a rejoining standby and its upstream both report that it is streaming.

    It must be streaming on the primary's timeline.

    Returns None if a query timed out or failed because of a problem on the failoverd host.
    """
    receives = await attempt.select(RECEIVES)
    sends = await attempt.at(primary).select(SENDS, str(attempt.name))
    if {receives.look.outcome, sends.look.outcome} & {Outcome.TIMED_OUT, Outcome.OUR_FAULT}:
        return None
    return bool(
        receives.ok
        and sends.ok
        and receives.row["in_recovery"]
        and receives.row["status"] == "streaming"
        and sends.row["sends"]
        and receives.row["timeline"] == sends.row["timeline"]
    )


async def _finish(attempt: Attempt, effect: Rejoin) -> Rejoined:
    limit_s = attempt.context.limits.freeze_s
    # Ask the server, because an operator may have made it a standby by hand, with any slot.
    own = await attempt.select(OWN_SLOT)
    dropped = await drop_unused_slots(attempt, own.row["slot"], effect.primary) if own.ok else ""
    done = attempt.done(await attempt.act_now("rejoin_finish", limit_s), "not_finished")
    how = rejoin_text(done.field("method"), done.field("kept"), done.field("note"))
    again = " again" if effect.rebuild is None else ""
    sentence = f"{effect.node} is a standby of {effect.primary}{again}: {how}"
    sentence += dropped and f"; {dropped}"
    return Rejoined(attempt.evidence(sentence))


def rejoin_text(method: str, kept: str, note: str = "") -> str:
    """Describe how a node was rejoined, and what was saved in the directories `kept`, if any.

    `note` explains why the restore command was not used, or why a copy was needed.
    """
    how = METHOD_TEXTS.get(method, "it was started as a standby") + (note and f" ({note})")
    if not kept:
        return how
    is_wal = all(path.rpartition("/")[2].startswith("wal-") for path in kept.split(", "))
    what = "The WAL that no other node had" if is_wal else "Its old data directory"
    return f"{how}. {what} is kept in {kept}; remove it when it is no longer needed"


METHOD_TEXTS = {
    "follow": "no rewind was needed",
    "rewind": "it was rewound",
    "copy": "it started from a new base backup",
    "restore": "it was restored from a backup",
}


async def _show_handover(attempt: Attempt, request: asyncio.Task[HostAnswer]) -> None:
    """Tell a host that is shutting down that the handover has begun, by the name of a session.

    A slow host would stop waiting before this first request over SSH arrives (host_shutdown.sh).
    """
    address = replace(attempt.node.address, application_name=HANDOVER_SESSION)
    _, session = await connect(address, attempt.context.monotonic, HANDOVER_LOGIN_S)
    if session is not None:
        try:
            await asyncio.wait([request])
        finally:
            await session.close()


async def checkpoint(effect: Checkpoint, context: EffectContext) -> Checkpointed:
    """Prepare a primary for shutdown: run a checkpoint and let its consumers catch up.

    The result includes a current list of the primary's unreplicated data, such as unlogged tables.
    """
    attempt = Attempt(context, effect.node, "no_checkpoint", effect.epoch)
    limit_s, seconds = context.limits.checkpoint_s, str(int(context.limits.checkpoint_s))
    until = Instant(context.monotonic() + limit_s)
    async with asyncio.TaskGroup() as tasks:
        request = tasks.create_task(
            attempt.act_now("checkpoint_now", limit_s + AFTER_CHECKPOINT_S, seconds=seconds)
        )
        if context.view.report(effect.node).announces_shutdown:
            await _show_handover(attempt, request)
    done = request.result()
    unarchived = attempt.done(done).number("unarchived")
    note = (
        f", with {unarchived} WAL files not yet archived"
        if unarchived
        else " to speed up its shutdown"
    )
    if done.field("shutting_down"):
        until = Instant(context.monotonic() + SHUTDOWN_DRAIN_S)
    drained = await drain_logical_slots(attempt, until)
    outcome = "did not complete" if done.field("incomplete") else "completed"
    sentence = f"{effect.node} {outcome} a checkpoint{note}{drained and f'; {drained}'}"
    lacking = await secure_consumers(attempt, effect.successors, until, archives=bool(unarchived))
    sentence = "; ".join([sentence, *lacking.values()])
    inventory = parse_inventory(done.fields)
    return Checkpointed(attempt.evidence(sentence), inventory, tuple(lacking.items()))
