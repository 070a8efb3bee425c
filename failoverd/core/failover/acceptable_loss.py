"""Judge whether the data that a promotion would lose is within the limits."""

from collections.abc import Mapping
from dataclasses import replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.standby_history import Departure, last_fork
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.loss_statement import NOT_KNOWN, unknown_loss_text, unproven_loss_text
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.election_terms import ElectionTerms
from failoverd.core.failover.guarantee_holders import GuaranteeHolders, guarantees_to_honor
from failoverd.core.failover.loss_estimate import size_to_accept, unobserved_writing_s, wal_loss
from failoverd.text import listed, size, span


def judge_departure(
    name: NodeName, departure: Departure, memory: Memory, terms: ElectionTerms
) -> tuple[WalLoss, str | None]:
    """Return the loss from promoting a standby that has departed, and why that is unacceptable."""
    counted, amount = WalLoss(0, False, ""), NOT_KNOWN
    if departure.shared is not None:
        counted = wal_loss(departure.shared, memory, terms.proof, terms)
        lost_bytes, least_bytes = counted.lost_bytes, counted.least_bytes
        is_known = least_bytes is None
        amount = unproven_loss_text(lost_bytes) if is_known else unknown_loss_text(least_bytes or 0)
    sentence = f"{amount}: {name} {departure.why}, so the old primary's history is given up"
    loss = replace(counted, proven=False, sentence=sentence, departure=departure.why)
    # The keeper may hold acknowledged commits before the new primary's guarantee is in force.
    if guarantees_to_honor(memory) or terms.keeper is not None:
        if not terms.synchronous_overruled:
            return loss, "may lack acknowledged commits"
        loss = replace(loss, sentence=f"{sentence}; {OVERRULED_CAVEAT}")
    if not terms.loss_accepted:
        return loss, "is promoted only if an operator accepts the loss"
    is_covered = not counted.proven and terms.accepted_bytes >= (size_to_accept(loss) or 0)
    if loss.lost_bytes > terms.max_loss_bytes and not is_covered:
        return loss, f"would lose more than {size(terms.max_loss_bytes)}: {amount}"
    return loss, None


def judge_loss(
    position: Lsn,
    memory: Memory,
    terms: ElectionTerms,
    guarantees: list[GuaranteeHolders],
    former: Mapping[NodeName, Lsn],
) -> tuple[WalLoss, str | None]:
    """Return the WAL lost by promoting a standby at `position`, and why that is unacceptable.

    The second value is None if the loss is acceptable.
    """
    loss = wal_loss(position, memory, terms.proof, terms)
    reason = _why_loss_too_large(loss, position, memory, terms)
    if loss.nothing:
        return loss, reason
    # Any missing WAL, whether measured or estimated, may contain guaranteed commits.
    is_final = terms.frozen is not None or terms.is_primary_gone
    refusals = [guarantee.refusal(position, is_final=is_final) for guarantee in guarantees]
    shrunken = [
        f"lacks {size(flushed - position)} of WAL up to {flushed}, which {node} once had, as after"
        " a restore from an image"
        for node, flushed in sorted(former.items())
        if position < flushed
    ]
    if (fork := last_fork(memory)) is not None and position < fork:
        # No guarantee of this primary covers the commits that its predecessor acknowledged.
        shrunken.append(f"lacks {size(fork - position)} of WAL from before the last promotion")
    if guarantees:
        refusals = [*shrunken, *refusals]
    elif shrunken and not terms.loss_accepted:
        reason = shrunken[0]
    refusal = next((refusal for refusal in refusals if refusal is not None), None)
    promise = memory.promise
    if terms.needs_guarantee and not (promise is not None and promise.is_dependable):
        reason = _why_not_accepted(loss, position, memory, terms)
    if refusal is not None and terms.synchronous_overruled:
        return replace(loss, sentence=f"{loss.sentence}; {OVERRULED_CAVEAT}"), reason
    if promise is not None and (promise.void or promise.impostor is not None):
        caveat = WEAKENED_CAVEAT if promise.impostor is None else promise.impostor.sentence
        loss = replace(loss, sentence=f"{loss.sentence}; {caveat}")
        is_repeated = terms.needs_guarantee and promise.impostor is None
        reason = reason if reason is None or is_repeated else f"{reason}; {caveat}"
    elif promise is not None and promise.kept is not None and refusal is None and promise.bypasses:
        # Those sessions chose to risk their commits, but a server-wide setting leaves no guarantee.
        bypasses = listed(map(str, promise.bypasses))
        sentence = (
            f"{ACKNOWLEDGED_ARE_SAFE}, but commits of {bypasses} did not wait; {loss.sentence}"
        )
        is_server_wide = any(not (bypass.role or bypass.database) for bypass in promise.bypasses)
        loss = replace(
            loss, sentence=sentence, synchronous_only=not (loss.proven or is_server_wide)
        )
        reason = reason if is_server_wide else None
    elif promise is not None and promise.kept is not None and refusal is None:
        # This needs `refusal is None`: salvage may fail to recover a missing guaranteed commit.
        more = f"; {loss.sentence}" if loss.proven else ""
        lost_bytes = loss.lost_bytes if loss.proven else 0
        sentence = f"{ACKNOWLEDGED_ARE_SAFE}{more}"
        reason, loss = None, WalLoss(lost_bytes, True, sentence, synchronous_only=not loss.proven)
    return loss, refusal or reason


ACKNOWLEDGED_ARE_SAFE = "no commit that waited for synchronous replication is lost"
PEAK_RATE_CAVEAT = " (without max_unseen_writes, failoverd must assume the recent peak WAL rate)"
OVERRULED_CAVEAT = (
    "acknowledged commits may be missing, since an operator passed --overrule-synchronous"
)
WEAKENED_CAVEAT = (
    "acknowledged commits may be missing, since commits did not wait for enough standbys"
)


def _why_not_accepted(
    loss: WalLoss, position: Lsn, memory: Memory, terms: ElectionTerms
) -> str | None:
    """Return why no command covers a loss that synchronous replication does not rule out."""
    if terms.loss_accepted:
        terms = replace(terms, max_loss_bytes=terms.accepted_bytes)
    elif not terms.synchronous_overruled:
        return f"may lack acknowledged commits that only {memory.primary} has"
    return _why_loss_too_large(loss, position, memory, terms)


def _why_loss_too_large(
    loss: WalLoss, position: Lsn, memory: Memory, terms: ElectionTerms
) -> str | None:
    limits_apart = terms.max_unseen_s is not None or terms.unseen_accepted
    was_shut_down = terms.proof is not None and terms.proof.control_state is ControlState.SHUT_DOWN
    is_estimate = not loss.proven and not was_shut_down
    if limits_apart and is_estimate and terms.max_loss_bytes and memory.primary_lsn is not None:
        return _why_lag_or_time_too_large(max(0, memory.primary_lsn - position), memory, terms)
    if is_estimate and terms.accepted_bytes >= (size_to_accept(loss) or 0):
        return None
    if loss.lost_bytes > terms.max_loss_bytes:
        lag_bytes = max(0, (memory.primary_lsn or position) - position)
        is_from_rate = is_estimate and lag_bytes < terms.max_loss_bytes
        would = "may" if is_from_rate else "would"
        return (
            f"{would} lose too much data: {loss.sentence}; the limit set by max_data_loss is"
            f" {size(terms.max_loss_bytes)}{PEAK_RATE_CAVEAT if is_from_rate else ''}"
        )
    if loss.proven or terms.loss_accepted:
        return None
    if terms.max_loss_bytes == 0:
        return f"may lose data, and max_data_loss is 0, which allows no loss: {loss.sentence}"
    return f"may lose any amount of data: {loss.sentence}" if memory.primary_lsn is None else None


def _why_lag_or_time_too_large(lag_bytes: int, memory: Memory, terms: ElectionTerms) -> str | None:
    """Return why promoting a standby could lose too much data, or None if it could not.

    Its lag at the last contact with the primary must be within `max_data_loss`. The time for which
    the primary may have written since then must be within `max_unseen_writes`.
    """
    if lag_bytes > terms.max_loss_bytes:
        return (
            f"would lose too much data: it was {size(lag_bytes)} behind the primary at the last"
            f" contact; the limit set by max_data_loss is {size(terms.max_loss_bytes)}"
        )
    if terms.max_unseen_s is None or terms.unseen_accepted or terms.loss_accepted:
        return None
    unseen_s = unobserved_writing_s(memory, terms.proof, terms)
    if unseen_s is not None and unseen_s <= terms.max_unseen_s:
        return None
    period = "an unknown time" if unseen_s is None else span(unseen_s)
    because = f", because {terms.why_unlimited}" if terms.why_unlimited else ""
    return (
        f"may lose what the primary wrote unseen for {period}"
        f" (max_unseen_writes is {span(terms.max_unseen_s)}){because}"
    )
