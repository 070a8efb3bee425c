"""Decide what a failover must do when the dead-man switch is its fence (rule 21)."""

from dataclasses import replace

from failoverd.core.diagnosis.calibration import same_start
from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Guard, ServerFacts
from failoverd.core.facts.dead_man import FIRED, ServerRun
from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.fence_proof import fence_again
from failoverd.core.policy import Policy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Electing, Fencing, State


def standbys_counted_on(state: Fencing, machine: Machine) -> frozenset[NodeName]:
    """Return the standbys to detach from the primary so that its dead-man switch will fire.

    The switch does not fire while any of these standbys answers it.
    """
    arming = machine.dead_man
    if (
        arming is None
        or not arming.can_prove
        or arming.node != state.primary
        or machine.promotion_requested
        or not arming.standbys.issubset(state.standbys)  # A missing witness rules out the proof.
    ):
        return frozenset()
    # A reachable host is fenced directly. The dead-man switch is the fallback if that fails.
    incident = state.incident
    may_fail = incident.diagnosis is Diagnosis.UNREACHABLE or incident.is_forced or state.attempt
    return arming.standbys if state.mode is StopMode.IMMEDIATE and may_fail else frozenset()


def after_late_thaw(node: NodeName, machine: Machine, policy: Policy) -> State:
    """Return the state that follows when a thaw from an earlier attempt ends (rule 21).

    The node may have vouched for the old primary after the dead-man switch's proof saw it frozen,
    so that proof must start over. The node's next freeze is queued behind the thaw, so no standby
    has been chosen yet.
    """
    state, arming = machine.state, machine.dead_man
    if arming is None or node not in arming.standbys:
        return state
    match state:
        case Fencing(confirmed=None) if node in standbys_counted_on(state, machine):
            return replace(state, attempt=state.attempt + 1)
        case Electing(proof=proof) if proof.kind is ProofKind.DEAD_MAN_EXPIRED:
            why = (
                f"{node} was reconnected to {proof.node}, which may have kept the dead-man switch"
                f" from stopping {proof.node}"
            )
            return fence_again(proof.node, machine, policy, why, attempt=1)
        case _:
            return state


def fired_without_successor(machine: Machine, policy: Policy) -> bool:
    """Return whether the switch has guarded a primary without a gate, and no node took over.

    Such a primary should be restarted. Every other node must be seen as a standby, because an
    unreachable node may have been promoted.
    """
    node = machine.memory.primary
    facts = machine.primary_report.host.facts if node is not None else None
    if facts is None or not machine.primary_report.host_of_now:
        return False
    standbys = all(machine.view.report(name).is_standby for name in policy.nodes if name != node)
    return facts.dead_man == FIRED and facts.guard is Guard.OURS and standbys


def is_same_server_run(armed_for: ServerRun, server: ServerFacts | None) -> bool:
    """Return whether the running postmaster is the one that the dead-man switch was armed for."""
    return server is None or same_start(server.postmaster_started, armed_for.postmaster_started)
