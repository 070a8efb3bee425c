"""Describe the size of a data loss in the same words for status, reports and notifications."""

from __future__ import annotations

from failoverd.text import size

NOT_KNOWN = "the amount of data lost is unknown"


def unproven_loss_text(lost_bytes: int) -> str:
    """Describe an estimated data loss.

    The real loss may be larger, even if the estimate is zero.
    """
    return f"an estimated {size(lost_bytes)} of WAL may be lost" if lost_bytes else NOT_KNOWN
