"""Bring a fenced node back as a standby. It is done when both servers report streaming.

Each call takes one step and returns promptly. Long-running work is done on the host
(host_program/rewind_or_copy.sh), and later calls poll its progress.
"""

from __future__ import annotations

from failoverd.config.files import SecretMissing
from failoverd.config.models import Replication
from failoverd.config.policy import password
from failoverd.core.facts.cluster import Instant, NodeName, Outcome, slot_name
from failoverd.core.state.effects import Checkpoint, Rejoin
from failoverd.core.state.results import REJOIN_FAILED, Checkpointed, Rejoined, Rejoining
from failoverd.effects.conninfo import passfile_line, replication_options, setting, write_conninfo
from failoverd.effects.context import Attempt, EffectContext, Node, failure_text
from failoverd.effects.drain import drain_logical_slots
from failoverd.effects.repoint import missing_wal
from failoverd.text import size
from failoverd.transport.host import HostAnswer, HostExit
from failoverd.transport.inventory import parse_inventory

STATUS_LIMIT_S = 10.0
SOURCE_LIMIT_S = 40.0
STREAMS_WITHIN_S = 60
"""How long a started standby may take to begin streaming before a full copy is made instead.

This is several times wal_retrieve_retry_interval.
"""

STARTS_WITHIN_S = 10

RECEIVES = """
select pg_is_in_recovery() as in_recovery,
       coalesce((select status from pg_stat_wal_receiver), '') as status,
       coalesce((select received_tli from pg_stat_wal_receiver), 0) as timeline
"""

SENDS = """
select exists (select from pg_stat_replication
                where application_name = $1 and state = 'streaming') as sends,
       ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int as timeline
 where not pg_is_in_recovery()
"""

DOING = {
    "begun": "inspecting its data directory",
    "recovering": "running crash recovery",
    "rewinding": "running pg_rewind",
    "copying": "taking a new base backup",
    "swapping": "moving the base backup into place",
    "starting": "starting it as a standby",
    "started": "started, waiting for streaming to begin",
    "failed": "failed",
}


async def rejoin(effect: Rejoin, context: EffectContext) -> Rejoining | Rejoined:
    """Take the next step of the rejoin, or report the progress of the current one."""
    attempt = Attempt(context, effect.node, REJOIN_FAILED, effect.epoch)
    status = attempt.done(await attempt.ask("rejoin_status", STATUS_LIMIT_S), "no_answer")
    phase, running = status.field("phase"), status.field("running") == "yes"
    same_source = status.field("source") == effect.primary
    if running or (same_source and phase == "begun" and _seconds(status) < STARTS_WITHIN_S):
        return Rejoining(True, attempt.evidence(_progress(effect.node, status)))
    if effect.begun and phase == "failed":
        why = f"{effect.node} could not rejoin and remains stopped: {status.field('failure')}"
        raise attempt.not_done(why)
    if phase == "started" and same_source:
        return await _wait_for_streaming(attempt, effect.primary, status)
    if phase == "none" and (effect.begun or not effect.copied):
        # The rejoin may have finished without our seeing the reply, or been done by hand.
        streams = await _both_ends_stream(attempt, effect.primary)
        if streams:
            return await _finish(attempt, effect.primary)
        if streams is None:
            sentence = f"{effect.node} or {effect.primary} timed out reporting replication status"
            return Rejoining(effect.begun, attempt.evidence(sentence))
    return await _start(attempt, effect.primary, "copy" if effect.copied else "auto")


def _seconds(answer: HostAnswer) -> int:
    """Return how many seconds a rejoin has spent in its current phase.

    If the host did not report that, return a value that is past the timeout.
    """
    seconds = answer.number("seconds")
    return STREAMS_WITHIN_S + 1 if seconds is None else seconds


def _progress(node: NodeName, status: HostAnswer) -> str:
    activity = DOING.get(status.field("phase"), status.field("phase"))
    copied, total = status.number("copied_kb"), status.number("total_kb")
    share = ""
    if copied is not None and total:  # the total is an earlier estimate; databases can grow
        share = f" ({size(min(copied, total) << 10)} of {size(total << 10)})"
    return f"{node} is rejoining: {activity}{share}"


async def _start(attempt: Attempt, primary: NodeName, method: str) -> Rejoining:
    context, node = attempt.context, attempt.node
    if node.replication is None:
        raise attempt.not_done("no replication role is configured")
    source = attempt.at(primary)
    ready = await source.act_now("rejoin_source", SOURCE_LIMIT_S, slot=slot_name(node.name))
    if not ready.done:
        sentence = f"{node.name} is waiting for {primary}: {failure_text(ready)}"
        return Rejoining(False, attempt.evidence(sentence))
    # Read the host's clock with a verb that works even while the data directory is being replaced.
    await attempt.ask("rejoin_status", STATUS_LIMIT_S)
    try:
        secret = password(node.replication)
    except SecretMissing as error:
        why = f"cannot read the replication password: {error}"
        raise attempt.not_done(why, "no_password") from None
    arguments = _arguments(node, node.replication, source.node, ready, secret)
    limits = context.limits
    started = await attempt.act_now(
        "rejoin_start", limits.freeze_s + 10, method=method, limit=str(int(limits.rejoin_s)),
        **arguments,
    )  # fmt: skip
    is_alive = started.exit_status == HostExit.ALIVE and started.outcome is Outcome.OK
    attempt.done(started, REJOIN_FAILED if is_alive else "not_started")
    return Rejoining(True, attempt.evidence(_progress(node.name, started)))


def _arguments(
    node: Node, replication: Replication, source: Node, ready: HostAnswer, secret: str | None
) -> dict[str, str]:
    options = replication_options(replication, source.upstream_host, source.address.port)
    # PostgreSQL 17 and later need dbname to synchronize failover slots.
    standby_options = {**options, "dbname": replication.database, "application_name": node.name}
    if secret is not None:
        standby_options["password"] = secret
    source_options = {**options, "dbname": replication.database, "connect_timeout": "10"}
    lines = (
        setting("primary_conninfo", write_conninfo(standby_options)),
        setting("primary_slot_name", slot_name(node.name)),
    )
    return {
        "source": source.name,
        "history": " ".join(ready.fields.get("history", ())),
        "timeline": ready.field("timeline"),
        "total": ready.field("size_kb"),
        "tablespaces": ready.field("tablespaces"),
        "source_conninfo": write_conninfo({**source_options, "application_name": "failoverd"}),
        "secret_passfile": "" if secret is None else passfile_line(secret),
        "secret_settings": "\n".join(lines),
        "forward": " ".join(node.arguments),
    }


async def _wait_for_streaming(
    attempt: Attempt, primary: NodeName, status: HostAnswer
) -> Rejoining | Rejoined:
    """Finish the rejoin if the standby is streaming.

    If it does not start streaming in time, fall back to a full copy of the data directory.
    """
    if await _both_ends_stream(attempt, primary):
        return await _finish(attempt, primary)
    method = status.field("method")
    hopeless = method != "copy" and await missing_wal(attempt, primary) is not None
    if _seconds(status) <= STREAMS_WITHIN_S and not hopeless:
        return Rejoining(True, attempt.evidence(_progress(attempt.name, status)))
    if method == "copy":
        _, facts = await attempt.status()
        raise attempt.not_done(
            f"{attempt.name} was rebuilt from a base backup but is not streaming from {primary}"
            f"{'' if facts is None else facts.log_quote}"
        )
    return await _start(attempt, primary, "copy")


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


async def _finish(attempt: Attempt, primary: NodeName) -> Rejoined:
    limit_s = attempt.context.limits.freeze_s
    done = attempt.done(await attempt.act_now("rejoin_finish", limit_s), "not_finished")
    how = rejoin_text(done.field("method"), done.field("kept"))
    return Rejoined(attempt.evidence(f"{attempt.name} is a standby of {primary} again: {how}"))


def rejoin_text(method: str, kept: str) -> str:
    """Describe how a node was rejoined, and what was saved in the directory `kept`, if any."""
    how = HOW.get(method, "it was started as a standby")
    if not kept:
        return how
    is_wal = kept.rpartition("/")[2].startswith("wal-")
    what = "The WAL that only it had" if is_wal else "Its old data directory"
    return f"{how}. {what} is kept in {kept}; remove it when it is no longer needed"


HOW = {
    "follow": "no rewind was needed",
    "rewind": "it was rewound",
    "copy": "it was rebuilt from a base backup",
}


async def checkpoint(effect: Checkpoint, context: EffectContext) -> Checkpointed:
    """Prepare a primary for shutdown: run a checkpoint and let logical consumers catch up.

    The result includes a current list of the primary's unreplicated data, such as unlogged tables.
    """
    attempt = Attempt(context, effect.node, "no_checkpoint", effect.epoch)
    limit_s, seconds = context.limits.checkpoint_s, str(int(context.limits.checkpoint_s))
    until = Instant(context.monotonic() + limit_s)
    done = await attempt.act_now("checkpoint_now", limit_s + STATUS_LIMIT_S, seconds=seconds)
    unarchived = attempt.done(done).number("unarchived")
    note = (
        f", with {unarchived} WAL files not yet archived"
        if unarchived
        else " to speed up its shutdown"
    )
    drained = await drain_logical_slots(attempt, until)
    sentence = f"{effect.node} completed a checkpoint{note}{drained and f'; {drained}'}"
    return Checkpointed(attempt.evidence(sentence), parse_inventory(done.fields))
