"""Restart a server that is down."""

import asyncio

from failoverd.core.facts.cluster import Guard
from failoverd.core.facts.values import Lsn
from failoverd.core.state.effects import Restart
from failoverd.core.state.results import NODE_UNSEEN, NOT_STARTED, Restarted
from failoverd.effects.attempt import LAST_LOOK_S, Attempt, failure_text
from failoverd.effects.context import EffectContext
from failoverd.effects.guard import START_GRACE_S
from failoverd.effects.own_primary import accepts_our_writes
from failoverd.effects.rolling_restart import timeline_to_follow
from failoverd.transport.host import HostAnswer

STANDBY = """
select pg_is_in_recovery() as in_recovery, pg_last_wal_replay_lsn()::text as replayed,
       (select system_identifier::text from pg_control_system()) as system_identifier
"""

HOST_CHECK_S = 2.0
WAL_CHECK_S = 10.0
"""The timeout for finding the end of the primary's WAL."""


async def restart(effect: Restart, context: EffectContext) -> Restarted:
    """Start the server unless it is running.

    Before starting a primary, check once more that no other node has been promoted.
    """
    attempt = Attempt(context, effect.node, "unsafe", effect.epoch)
    arguments = {"mode": "standby", "timeline": str(effect.timeline)}
    if effect.as_primary:
        positions = await attempt.of_others(lambda other: _check_not_promoted(effect, other))
        known = [lsn for lsn in (effect.required_position, *positions.values()) if lsn is not None]
        arguments |= {"mode": "primary", "seconds": f"{WAL_CHECK_S:g}"}
        arguments |= {"until": str(max(known))} if known else {}
    else:
        arguments |= timeline_to_follow(context)
    timeout_s = WAL_CHECK_S + context.limits.start_s + START_GRACE_S
    answer = await attempt.act_now("restart", timeout_s, **arguments)
    if not answer.done:
        was_tried = answer.field("verdict") == NOT_STARTED
        raise attempt.not_done(failure_text(answer), NOT_STARTED if was_tried else "")
    was_running = answer.field("verdict") == "running"
    sentence = f"{effect.node} was already running" if was_running else f"Started {effect.node}"
    return Restarted(attempt.evidence(sentence), answer.field("last_error").strip())


async def _check_not_promoted(effect: Restart, other: Attempt) -> Lsn | None:
    """Check that another node has not been promoted, and return how far it has replayed.

    Raises NotDone if it may have been promoted.
    """
    name = other.name
    if name in effect.fenced | effect.unreachable:
        if await accepts_our_writes(other):
            raise other.not_done(f"{name} accepts writes")
        return None
    timeline = str(effect.timeline)
    # If SQL has just shown that the node is a standby, its disk is only extra evidence, so do not
    # wait long for an unresponsive host.
    is_standby = other.context.view.report(name).is_standby
    host_responds = other.context.view.report(name).host.look.ok
    host_timeout_s = LAST_LOOK_S if is_standby and not host_responds else HOST_CHECK_S
    server, disk = await asyncio.gather(
        other.select(STANDBY), other.ask("standby_status", host_timeout_s, timeline=timeline)
    )
    ours = server.ok and server.row["system_identifier"] == other.context.memory.system_identifier
    if ours and not server.row["in_recovery"]:
        raise other.not_done(f"{name} accepts writes")
    if disk.done:
        _check_disk(effect, other, disk)
    elif not ours:
        if disk.lacks_data_directory and not other.context.memory.has_seen_running(name):
            return None
        raise other.not_done(f"{name} may have been promoted: {failure_text(disk)}", NODE_UNSEEN)
    if name in effect.off_timeline:
        return None
    position = server.row["replayed"] if ours else disk.field("position")
    return Lsn.parse(position) if position else None


def _check_disk(effect: Restart, other: Attempt, disk: HostAnswer) -> None:
    name = other.name
    if disk.field("guard") == Guard.NONE:
        raise other.not_done(f"{name} has no standby.signal, so it may have been promoted")
    if newer := disk.field("newer_timeline"):
        raise other.not_done(
            f"{name} has seen the later timeline {newer}, so a node may have been promoted"
        )
    if disk.field("already_frozen") == "yes" and name not in effect.frozen:
        raise other.not_done(
            f"{name} was detached from the primary by another failoverd, which may promote it"
        )
