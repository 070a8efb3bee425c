"""Describe the size of a data loss in the same words for status, reports and notifications."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import WalLoss
from failoverd.text import size

NOT_KNOWN = "the amount of data lost is unknown"


def unproven_loss_text(lost_bytes: int) -> str:
    """Describe an estimated data loss.

    The real loss may be larger, even if the estimate is zero.
    """
    return f"an estimated {size(lost_bytes)} of WAL may be lost" if lost_bytes else NOT_KNOWN


def as_unverified(loss: WalLoss, why: str) -> WalLoss:
    """Return the loss with the reason why it may be too low, unless `why` is empty.

    Decisions still use the figure. `stated_loss` withdraws the claim that it is proven.
    """
    if not why:
        return loss
    known = "no commit is known to be lost"
    if loss.lost_bytes:
        at_least = f"at least {size(loss.lost_bytes)} of WAL are lost"
        known = at_least if loss.proven else unproven_loss_text(loss.lost_bytes)
    return replace(loss, sentence=f"{known}, but the loss is not verified: {why}", unverified=why)


def without_unverified_claims(loss: WalLoss) -> WalLoss:
    return replace(loss, proven=False, synchronous_only=False) if loss.unverified else loss
