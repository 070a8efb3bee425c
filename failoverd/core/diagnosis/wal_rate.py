"""Estimate how fast the primary writes WAL.

The peak rate causes a journal write only when it crosses a power of two, because a busy primary
would otherwise cause several records a minute.
"""

import math

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.values import Lsn
from failoverd.core.policy import Policy

RATE_HALVES_S = 60.0
"""The half-life with which the remembered peak WAL rate decays.

The peak is measured over about a second but applied to much longer periods, so without decay a
short burst would overstate the possible data loss.
"""


def peak_wal_rate(memory: Memory, server: ServerFacts, written: Lsn, policy: Policy) -> float:
    """Return the higher of the current WAL rate and the decayed peak, in bytes per second.

    The peak does not decay while the primary is unobserved, because it bounds what the primary may
    write during that time.
    """
    rate = memory.peak_wal_rate
    if memory.primary_lsn is not None and memory.primary_lsn_at is not None:
        seconds = server.seen_at - memory.primary_lsn_at
        if seconds >= policy.interval_s / 2:
            faded = rate * 0.5 ** (seconds / RATE_HALVES_S)
            rate = max(faded, (written - memory.primary_lsn) / seconds)
    return rate


MEAN_RATE_WINDOW_S = 300.0
"""The time constant of the mean WAL rate. Over this period, a burst counts at most as its size."""


def mean_wal_rate(memory: Memory, server: ServerFacts, written: Lsn) -> float:
    if memory.primary_lsn is None or memory.primary_lsn_at is None:
        return memory.mean_wal_rate
    seconds = server.seen_at - memory.primary_lsn_at
    if seconds <= 0:
        return memory.mean_wal_rate
    weight = math.exp(-seconds / MEAN_RATE_WINDOW_S)
    current = max(0, written - memory.primary_lsn) / seconds
    return weight * memory.mean_wal_rate + (1 - weight) * current


RECENT_RATES = 31
"""How many WAL rates are kept. A burst that spans fewer than half of them leaves their median."""


def recent_wal_rates(
    memory: Memory, server: ServerFacts, written: Lsn, policy: Policy
) -> tuple[float, ...]:
    rates, seen_at = memory.recent_wal_rates, memory.primary_lsn_at
    seconds = 0.0 if seen_at is None else server.seen_at - seen_at
    if memory.primary_lsn is None or seconds < policy.interval_s / 2:
        return rates
    return (*rates[1 - RECENT_RATES :], max(0, written - memory.primary_lsn) / seconds)


NO_MATTER = 16_384.0
"""A WAL rate, in bytes per second, that is too low to affect a failover decision.

At this rate, ten minutes of writes stay under the default `max_data_loss`.
"""


def capped_wal_rate(rate: float) -> float:
    """Return the WAL write rate rounded up to a power of two, which is how it is journaled."""
    return 2.0 ** (math.ceil(rate) - 1).bit_length() if rate > 0 else 0.0
