"""Describe the size of a data loss in the same words for status, reports and notifications."""

from dataclasses import replace

from failoverd.core.facts.evidence import WalLoss
from failoverd.text import size

NOT_KNOWN = "the amount of data lost is unknown"


def unproven_loss_text(lost_bytes: int) -> str:
    """Describe an estimated data loss.

    The real loss may be larger, even if the estimate is zero.
    """
    return f"an estimated {size(lost_bytes)} of WAL may be lost" if lost_bytes else NOT_KNOWN


def unknown_loss_text(least_bytes: int) -> str:
    """Describe a data loss of which only a lower bound is known."""
    return f"at least {size(least_bytes)} of WAL are lost" if least_bytes else NOT_KNOWN


def stated_bytes(loss: WalLoss) -> int:
    """Return the figure to show. It is only a lower bound if the loss is called unknown."""
    return loss.lost_bytes if loss.least_bytes is None else loss.least_bytes


def as_unverified(loss: WalLoss, why: str) -> WalLoss:
    """Return the loss with the reason why it may be too low, unless `why` is empty.

    Decisions still use the figure. `stated_loss` withdraws the claim that it is proven.
    """
    if not why:
        return loss
    known = "no commit is known to be lost"
    if loss.lost_bytes:
        is_estimate = not loss.proven and loss.least_bytes is None
        known = (unproven_loss_text if is_estimate else unknown_loss_text)(stated_bytes(loss))
    return replace(loss, sentence=f"{known}, but the loss is not verified: {why}", unverified=why)


def without_unverified_claims(loss: WalLoss) -> WalLoss:
    return replace(loss, proven=False, synchronous_only=False) if loss.unverified else loss
