"""Free a standby whose restore_command is slow or hangs (archive_bypass.sh).

PostgreSQL runs that command several times, without a timeout, before it completes a promotion or
connects to a new upstream.
"""

import math

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.logical_slots import REPLAY_BYTES_S
from failoverd.core.facts.values import Lsn
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.rolling_restart import longest_restart_s
from failoverd.transport.host import HostAnswer

BRIEF_WAIT_S = 5.0

UNANSWERED = {
    "wal": "it may hold later commits",
    "timelines": "it may already have a timeline of the same number",
}


async def bypass_archive(
    attempt: Attempt,
    may_lack_from: Lsn | None = None,
    *,
    is_guaranteed: bool = False,
    only_if_truncated: bool = False,
) -> HostAnswer:
    """Bypass the archive if the standby is waiting for it. This may restart the standby.

    If the archive has WAL after `may_lack_from`, it stays in use. Like any other source of missing
    WAL, it gets `limits.salvage` to answer. Under the synchronous guarantee it gets only a moment,
    because it can add nothing but commits whose sessions chose to risk them.

    With `only_if_truncated`, the reason is instead a truncated copy of the standby's last segment.
    """
    context = attempt.context
    wait_s = min(context.limits.salvage_s, BRIEF_WAIT_S if is_guaranteed else math.inf)
    return await attempt.act_now(
        "bypass_truncated" if only_if_truncated else "bypass_archive",
        context.limits.salvage_s + longest_restart_s(attempt.name, context),
        timeline=str(context.memory.timeline),
        start="" if may_lack_from is None else str(may_lack_from),
        seconds=str(max(1, math.ceil(wait_s))),
        rate=str(REPLAY_BYTES_S),
        stall=str(int(context.limits.stall_s)),
    )


def bypass_note(answer: HostAnswer) -> str:
    """Return a clause to append to an effect's result, or "" if the archive was left alone."""
    if answer.field("verdict") == "bypassed":
        segment = answer.field("truncated")
        fault = f"returned a truncated {segment}" if segment else "was too slow"
        note = f"; its restore_command {fault} and was bypassed"
        note += " with a restart" if answer.field("restarted") else ""
    elif answer.outcome is Outcome.OK and not answer.done:
        note = f"; bypassing its restore_command failed ({failure_text(answer)})"
    else:
        return ""
    unanswered = answer.fields.get("unanswered", ())
    risks = " and ".join(text for code, text in UNANSWERED.items() if code in unanswered)
    return note + (risks and f"; the archive did not answer, so {risks}")
