"""The ratio of two tools' seconds without a write, with its confidence interval."""

import math
import random
from collections.abc import Sequence
from typing import NamedTuple

RESAMPLES = 10_000
TAIL = 0.025
"""The share of the resamples on each side of the 95 % interval."""


class Ratio(NamedTuple):
    value: float
    low: float
    high: float


def ratio_of_totals(pairs: Sequence[tuple[int, int]]) -> Ratio:
    """Return the ratio of the first tool's total to the second's, given each storm's two figures.

    The interval is a percentile bootstrap. It resamples whole storms, because a storm that is hard
    for one tool tends to be hard for the other. The same pairs always give the same interval.
    """
    generator, pairs = random.Random(0), sorted(pairs)
    ratios = sorted(_ratio(generator.choices(pairs, k=len(pairs))) for _ in range(RESAMPLES))
    tail = round(RESAMPLES * TAIL)
    return Ratio(_ratio(pairs), ratios[tail], ratios[-1 - tail])


def _ratio(pairs: Sequence[tuple[int, int]]) -> float:
    first, second = map(sum, zip(*pairs, strict=True))
    if second == 0:
        return math.inf if first else 1.0
    return first / second
