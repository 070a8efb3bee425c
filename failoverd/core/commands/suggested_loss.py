"""Choose the size to suggest for `--accept-loss`."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import WalLoss
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine

MIN_SUGGESTED_BYTES = 16 << 20
OPERATOR_REACTION_S = 300.0
"""The time allowed for an operator to run a suggested `failoverd failover --accept-loss`.

The suggested size includes what an unreachable primary could write during this time.
"""


def size_to_accept(loss: WalLoss | None) -> int | None:
    """Return the size to suggest for `--accept-loss`, or None if no data would be lost.

    The size is the estimated loss, rounded up to a power of two of at least 16 MB.
    """
    if loss is None or loss.nothing:
        return None
    size = MIN_SUGGESTED_BYTES
    while size < loss.lost_bytes:
        size *= 2
    return size


def with_reading_time(loss: WalLoss | None, machine: Machine, policy: Policy) -> WalLoss | None:
    """Increase a data loss estimate to allow for the time the operator needs to react.

    An unreachable primary may keep writing while the operator reads the suggested command.
    """
    is_growing = machine.diagnosis is Diagnosis.UNREACHABLE and policy.max_unseen_writes_s is None
    if loss is None or loss.proven or not is_growing:
        return loss
    return replace(
        loss, lost_bytes=loss.lost_bytes + int(machine.memory.peak_wal_rate * OPERATOR_REACTION_S)
    )
