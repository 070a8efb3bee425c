"""Calculate how much WAL is lost if a standby is promoted.

If the end of the old primary's WAL cannot be read, there are three figures:

- **Decisions** assume that the primary wrote at its recent peak rate for as long as it could have.
- **People** are told that figure only if the usual rate leads to a similar one. A short burst or a
  WAL switch can raise the peak a thousandfold, and the loss is then called unknown.
- **`--accept-loss`** must cover the standby's lag and a fixed period of writes at the usual rate.
  The suggested size therefore stays the same, and valid, however long the operator takes.
"""

import statistics
from dataclasses import replace
from typing import Protocol

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.dead_man import MARGIN_BYTES_S
from failoverd.core.facts.evidence import FenceProof, ProofKind, WalLoss
from failoverd.core.facts.loss_statement import NOT_KNOWN, unknown_loss_text, unproven_loss_text
from failoverd.core.facts.values import Instant, Lsn
from failoverd.text import size, span

MAX_ESTIMATE_RATIO = 4
"""The largest factor by which a stated estimate may differ from the loss at the usual WAL rate."""

MIN_RATES = 3
"""The fewest WAL rates whose median is not decided by a single burst."""

ACCEPTED_WRITING_S = 10.0
"""The period of unseen writes that `--accept-loss` must cover. Later writes are accepted too."""

MIN_SUGGESTED_BYTES = 16 << 20


class WritingLimits(Protocol):
    """The terms of an election that determine how long the old primary can write unobserved."""

    @property
    def stops_within_s(self) -> float | None: ...

    @property
    def fence_takes_s(self) -> float: ...


def wal_loss(
    position: Lsn, memory: Memory, proof: FenceProof | None, terms: WritingLimits | None = None
) -> WalLoss:
    """Return the WAL that is lost if a standby at `position` is promoted.

    The result is exact if the end of the old primary's WAL was read. It is proven to be zero after
    a clean shutdown whose checkpoint record the standby has received. Otherwise it is an estimate:
    the last observed position plus what the peak WAL rate could have added since. If the time of
    that observation is unknown, the result is a lower bound, and its sentence says so.
    """
    end = None if proof is None else proof.wal_end
    if end is not None and end.timeline == memory.timeline:
        lost = max(0, end.end - position)
        sentence = (
            f"no data is lost: the standby has all of the old primary's WAL (up to {end.end})"
        )
        if lost:
            sentence = f"{size(lost)} of WAL are lost: the old primary's WAL ends at {end.end}"
        return WalLoss(lost, True, sentence)
    if proof is not None and proof.control_state is ControlState.SHUT_DOWN:
        checkpoint = proof.shutdown_checkpoint
        if checkpoint is not None and position > checkpoint:
            sentence = (
                "no data is lost: the standby has all the WAL that was written before the primary's"
                " shutdown"
            )
            return WalLoss(0, True, sentence)
        lost = 0 if checkpoint is None else max(1, checkpoint - position)
        sentence = (
            "the standby lacks the last WAL that the old primary wrote before its shutdown (from"
            f" {position} to {checkpoint})"
        )
        return WalLoss(lost, False, sentence)
    if memory.primary_lsn is None:
        return WalLoss(0, False, f"{NOT_KNOWN}: the primary's WAL position was never seen")
    if memory.is_primary_abandoned:
        lost = max(0, memory.primary_lsn - position)
        known = f", including {size(lost)} of WAL that failoverd has seen" if lost else ""
        sentence = f"whatever only {memory.primary} has is given up{known}"
        return WalLoss(lost, False, sentence)
    unseen_s = unobserved_writing_s(memory, proof, terms)
    if unseen_s is None:
        lost = max(0, memory.primary_lsn - position)
        since = "failoverd has not seen the primary's WAL position since it started"
        return WalLoss(lost, False, f"{unknown_loss_text(lost)}: {since}", least_bytes=lost)
    return _estimate(memory.primary_lsn - position, unseen_s, memory, proof)


def _estimate(lag_bytes: int, unseen_s: float, memory: Memory, proof: FenceProof | None) -> WalLoss:
    """Return the loss of a standby with this lag, if the primary then wrote for `unseen_s`.

    The lag is negative if the standby received WAL after the primary was last seen.
    """
    by_dead_man = proof is not None and proof.kind is ProofKind.DEAD_MAN_EXPIRED
    margin_rate = MARGIN_BYTES_S if by_dead_man else 0.0
    rate, usual_rate = memory.peak_wal_rate + margin_rate, _usual_wal_rate(memory)
    lost = max(0, lag_bytes + int(rate * unseen_s))
    if proof is None and not lost:
        return WalLoss(0, False, "no data loss is expected")
    unseen = (
        f", since the primary may have kept writing for {span(unseen_s)} after it was last seen"
    )
    detail = unseen if unseen_s >= 1 else ""
    least = max(0, lag_bytes)
    to_accept = least + int(usual_rate * _accepted_writing_s(memory))
    loss = WalLoss(lost, False, f"{unproven_loss_text(lost)}{detail}", bytes_to_accept=to_accept)
    usual = max(0, lag_bytes + int((usual_rate + margin_rate) * unseen_s))
    has_rate = bool(memory.recent_wal_rates or memory.peak_wal_rate) or unseen_s < 1
    if has_rate and max(lost, usual) <= MAX_ESTIMATE_RATIO * min(lost, usual):
        return loss
    known = f", and the standby lacks at least {size(least)} of WAL" if least else ""
    return replace(loss, sentence=f"{NOT_KNOWN}{detail}{known}", least_bytes=least)


def _usual_wal_rate(memory: Memory) -> float:
    """Return the median of the recent WAL rates, or 0 if too few have been measured."""
    rates = memory.recent_wal_rates
    return statistics.median_low(rates) if len(rates) >= MIN_RATES else 0.0


def _accepted_writing_s(memory: Memory) -> float:
    doubt, seen_at = memory.doubt, memory.primary_lsn_at
    if doubt is None or doubt.dead_at is None or seen_at is None:
        return ACCEPTED_WRITING_S
    return min(ACCEPTED_WRITING_S, max(0.0, doubt.dead_at - seen_at))


def size_to_accept(loss: WalLoss | None) -> int | None:
    """Return the size to suggest for `--accept-loss`, or None if no data would be lost.

    The size is rounded up to a power of two of at least 16 MB.
    """
    if loss is None or loss.nothing:
        return None
    needed = loss.lost_bytes if loss.bytes_to_accept is None else loss.bytes_to_accept
    return max(MIN_SUGGESTED_BYTES, 1 << (needed - 1).bit_length())


def unobserved_writing_s(
    memory: Memory, proof: FenceProof | None, terms: WritingLimits | None
) -> float | None:
    """Return how long the old primary may have written after it was last seen, if that is known."""
    seen_at, bound_s = memory.primary_lsn_at, None if terms is None else terms.stops_within_s
    if seen_at is None:
        return bound_s
    unseen_s = max(0.0, _last_possible_write(memory, seen_at, proof) - seen_at)
    unseen_s += 0.0 if terms is None else terms.fence_takes_s
    return unseen_s if bound_s is None else min(unseen_s, bound_s)


def _last_possible_write(memory: Memory, seen_at: Instant, proof: FenceProof | None) -> Instant:
    """Return the latest time at which the old primary may have written.

    A primary that we cannot reach may still be serving applications. It is therefore assumed to
    keep writing until there is proof that it has stopped.
    """
    doubt = memory.doubt
    if proof is not None and proof.off_since is not None:
        return max(seen_at, proof.off_since)
    host_checked = proof is None or proof.kind is ProofKind.STOPPED
    if doubt is not None and doubt.dead_at is not None and host_checked:
        # Without a check on its host, the server could have been restarted since it was seen dead.
        return doubt.dead_at
    latest = seen_at if doubt is None else doubt.began_at
    return latest if proof is None else max(latest, proof.proved_at)
