"""Measure the WAL that exists only on the old primary or a diverged node. This is read-only."""

import contextlib

from failoverd.core.diagnosis.restores import rebooted_text
from failoverd.core.facts.cluster import HostFacts
from failoverd.core.facts.divergence import (
    Branch,
    Divergence,
    Lineage,
    branches,
    fork_point,
    lineage,
)
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.loss_statement import as_unverified, without_unverified_claims
from failoverd.core.facts.values import Lsn, NodeName, Timeline
from failoverd.core.failover.salvage import GONE, exact_loss
from failoverd.core.reconcile.split_brain import may_write
from failoverd.core.state.effects import MeasureDivergence, MeasureLoss
from failoverd.core.state.results import DivergenceMeasured, LossMeasured
from failoverd.effects.attempt import Attempt, failure_text
from failoverd.effects.context import EffectContext
from failoverd.effects.wal_on_disk import wal_on_disk
from failoverd.transport.host import HostAnswer
from failoverd.transport.host_facts import timeline_history

READ_S = 5.0
COUNT_S = 20.0
"""Timeout for pg_waldump on one timeline. A partial count is reported as a lower bound."""

ROUND_TRIP_S = 3.0


async def measure_divergence(
    effect: MeasureDivergence, context: EffectContext
) -> DivergenceMeasured:
    """Find where two nodes' timelines forked, and count what the stale node wrote after that."""
    attempt = Attempt(context, effect.node, "not_counted")
    facts = await attempt.look()
    own = await _lineage(attempt, effect.timeline)
    other = await _lineage(attempt.at(effect.against), effect.against_timeline)
    fork = fork_point(own, other)
    if fork is None:
        raise attempt.not_done(f"{effect.node} and {effect.against} have no timeline in common")
    counts = [(branch, await _count_commits(attempt, branch)) for branch in branches(own, fork)]
    divergence = _total_divergence(effect, facts, fork, counts)
    return DivergenceMeasured(divergence, attempt.evidence(divergence.sentence))


async def _lineage(attempt: Attempt, own: Timeline) -> Lineage:
    answer = await attempt.ask("history", READ_S, timeline=str(own))
    if not answer.done:
        why = failure_text(answer)
        raise attempt.not_done(f"the timeline history of {attempt.name} could not be read ({why})")
    if (parents := timeline_history(answer)) is not None:
        return lineage(own, parents)
    raise attempt.not_done(f"the timeline history of {attempt.name} could not be parsed")


async def _count_commits(attempt: Attempt, branch: Branch) -> HostAnswer:
    answer = await attempt.ask(
        "diverged",
        COUNT_S + ROUND_TRIP_S,
        timeline=str(branch.timeline),
        start=str(branch.start),
        until="" if branch.until is None else str(branch.until),
        seconds=f"{COUNT_S:.0f}",
    )
    if not answer.done:
        raise attempt.not_done(f"the node's WAL could not be read ({failure_text(answer)})")
    return answer


def _total_divergence(
    effect: MeasureDivergence, facts: HostFacts, fork: Lsn, counts: list[tuple[Branch, HostAnswer]]
) -> Divergence:
    answers = [answer for _, answer in counts]
    firsts = [commit for answer in answers if (commit := answer.field("first_commit"))]
    lasts = [commit for answer in answers if (commit := answer.field("last_commit"))]
    return Divergence(
        node=NodeName(effect.node),
        against=effect.against,
        timeline=effect.timeline,
        fork=fork,
        commits=sum(answer.number("commits") or 0 for answer in answers),
        wal_bytes=sum(_branch_bytes(branch, answer) for branch, answer in counts),
        complete=all(answer.field("complete") == "yes" for answer in answers),
        running=may_write(facts),
        commands=tuple(answer.field("command") for answer in answers),
        first_commit=firsts[0] if firsts else "",
        last_commit=lasts[-1] if lasts else "",
    )


def _branch_bytes(branch: Branch, answer: HostAnswer) -> int:
    """Return the size in bytes of a range of WAL, or 0 if the end of the range was not found."""
    with contextlib.suppress(ValueError):
        return max(0, Lsn.parse(answer.field("end")) - branch.start)
    return 0


LIMIT_S = 30.0
_NO_LOSS = WalLoss(0, True, "no data is lost")
ANOTHER_TIMELINE = "gone"
"""The result code with which a host reports that its WAL is now on a later timeline."""


async def measure(effect: MeasureLoss, context: EffectContext) -> LossMeasured:
    """Read the old primary's end of WAL and compute how much was lost.

    The figure is exact unless the disk may have been restored from an image (rule 23).
    """
    attempt = Attempt(context, effect.node, "unread")
    answer = await attempt.ask(
        "wal_end",
        LIMIT_S,
        start=str(effect.switch_point),
        timeline=str(effect.timeline),
        seconds=str(round(LIMIT_S)),
    )
    wal = wal_on_disk(answer, effect.incident)
    has_moved_on = answer.field("verdict") == ANOTHER_TIMELINE
    if wal is not None:
        end = wal.end.end
    elif has_moved_on and await _ends_at_switch_point(attempt, effect):
        end = effect.switch_point
    else:
        raise attempt.not_done(failure_text(answer), GONE if answer.done or has_moved_on else "")
    loss = _NO_LOSS if wal is None else exact_loss(_NO_LOSS, wal.end, effect.switch_point)
    if effect.flushed is not None and end < effect.flushed:
        why = (
            f"the WAL of {effect.node} had reached {effect.flushed}, but now ends at {end}, as"
            " after a restore from an image"
        )
        least = WalLoss(max(0, effect.flushed - effect.switch_point), True, "", is_restored=True)
        loss = as_unverified(least, why)
    elif effect.boot_id is not None and (await attempt.look()).boot_id != effect.boot_id:
        loss = as_unverified(loss, rebooted_text(effect.node))
    loss = without_unverified_claims(loss)
    lost = "no WAL is lost" if loss.nothing else loss.sentence
    return LossMeasured(loss, attempt.evidence(f"Read the WAL on {effect.node}'s disk: {lost}"))


async def _ends_at_switch_point(attempt: Attempt, effect: MeasureLoss) -> bool:
    """Return whether an old primary that already follows the new one wrote nothing more.

    It may have booted as a standby. Its last segment of the old timeline is then still in place,
    but any later ones are removed, so a loss above zero cannot be measured.
    """
    branch = Branch(effect.timeline, effect.switch_point, None)
    answer = await _count_commits(attempt, branch)
    return answer.field("own_wal") == "yes" and not _branch_bytes(branch, answer)
