"""Decide whether a suggested `failoverd failover` needs `--accept-loss`."""

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine

OPERATOR_REACTION_S = 300.0
"""The time allowed for an operator to run a suggested `failoverd failover`."""


def stays_within_limit(loss: WalLoss, machine: Machine, policy: Policy) -> bool:
    """Return whether the loss will still be within `max_data_loss` when the operator reacts.

    An unreachable primary may keep writing while the operator reads the suggested command.
    """
    guarantee = machine.memory.promise
    if policy.synchronous_managed and not (loss.nothing or (guarantee and guarantee.is_dependable)):
        return False
    is_growing = machine.diagnosis is Diagnosis.UNREACHABLE and policy.max_unseen_writes_s is None
    rate = machine.memory.peak_wal_rate if is_growing and not loss.proven else 0.0
    return loss.lost_bytes + int(rate * OPERATOR_REACTION_S) <= policy.max_data_loss_bytes
