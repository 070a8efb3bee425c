"""Words the size of a data loss, so that the status, reports and notifications agree."""

from __future__ import annotations

from failoverd.text import size

NOT_KNOWN = "the amount of data lost is unknown"


def unproven_loss_text(lost_bytes: int) -> str:
    """Describe a loss that was estimated. An estimate is no upper bound, and zero is no proof."""
    return f"an estimated {size(lost_bytes)} of WAL may be lost" if lost_bytes else NOT_KNOWN
