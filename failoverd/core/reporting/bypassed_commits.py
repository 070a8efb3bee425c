"""Qualify a failover's data loss for the commits that did not wait for synchronous replication.

With `synchronous_commit = off`, a commit is acknowledged before it is on the primary's disk. After
a crash, having all of that disk's WAL therefore does not prove that no commit is lost.
"""

from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.facts.cluster import ControlState, SyncBypass
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.loss_statement import stated_bytes, without_unverified_claims
from failoverd.core.state import states
from failoverd.core.state.machine import Machine
from failoverd.text import listed


def bypasses_at_risk(machine: Machine, loss: WalLoss) -> tuple[SyncBypass, ...]:
    """Return the roles and databases whose commits the current failover may lose beyond `loss`."""
    state, guarantee = machine.state, machine.memory.promise
    state = (state.returns_to or state) if isinstance(state, states.Blocked) else state
    if guarantee is None or not isinstance(state, (states.Promoting, states.Confirming)):
        return ()
    if not loss.proven:
        return guarantee.bypasses
    if state.proof.control_state is ControlState.SHUT_DOWN:
        return ()
    return tuple(bypass for bypass in guarantee.bypasses if bypass.skips_flush)


def with_unflushed(loss: WalLoss, bypasses: Sequence[SyncBypass]) -> WalLoss:
    """Return a loss that was read from the old primary's disk as inexact, if commits skip it."""
    unflushed = [str(bypass) for bypass in bypasses if bypass.skips_flush]
    if not unflushed or not loss.proven:
        return loss
    on_disk = (
        loss.sentence if loss.lost_bytes else "none of the WAL on the old primary's disk is lost"
    )
    sentence = f"{on_disk}, but the last commits of {listed(unflushed)} may never have been flushed"
    return WalLoss(loss.lost_bytes, False, sentence, synchronous_only=not loss.lost_bytes)


def stated_loss(machine: Machine, loss: WalLoss) -> WalLoss:
    """Return the loss of the current failover as it may be reported."""
    loss = replace(without_unverified_claims(loss), lost_bytes=stated_bytes(loss))
    return with_unflushed(loss, bypasses_at_risk(machine, loss))
