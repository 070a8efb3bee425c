"""Handle a promotion that was requested but did not complete.

The request cannot be canceled and may still take effect a minute later. The candidate is therefore
stopped, and proved stopped, before another standby is promoted or the old primary is restarted.
"""

from dataclasses import replace

from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.fence_proof import fence_again
from failoverd.core.failover.incident_elections import final_election
from failoverd.core.failover.kept_wal import successor_wal
from failoverd.core.failover.preconditions import block
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import REPLAYING, Confirmed, EffectFailed, Result, Retired
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Promoting, Settling

MAX_PROMOTION_ATTEMPTS = 2
"""How many times promoting one standby may fail before another standby is tried."""


def after_failed_promotion(
    state: Promoting, failed: EffectFailed, machine: Machine, now: Now, policy: Policy
) -> Blocked:
    """Return the blocked state in which a failover waits after a promotion attempt has failed.

    The state records whether the next retry tries the same standby again or abandons it. If the
    standby was in fact promoted and has stopped since, the operator is advised to start it.
    """
    why = f"the promotion of {state.candidate} has not completed: {failed.evidence.sentence}"
    advice = "wait for the next attempt" if failed.reason == REPLAYING else failed.advice
    if _was_promoted(machine, state.candidate):
        why = f"{state.candidate} was promoted but has since stopped"
        advice = start_advice(state.candidate)
    retry = fence_again(state.proof.node, machine, policy, why, state.attempt + 1)
    retry = replace(retry, retires=_candidate_to_give_up(state, failed.reason, machine, policy))
    return block(BlockReason.PROMOTION_PENDING, why, now, advice, retry, state.attempt)


def start_advice(node: NodeName) -> str:
    """Return the message that tells an operator to start a promoted server that is down."""
    return f"start {node}; it may hold commits that no other node has"


def _candidate_to_give_up(
    state: Promoting, reason: str, machine: Machine, policy: Policy
) -> NodeName | None:
    """Return the standby whose promotion should be abandoned, or None to keep trying.

    It is abandoned if it is down or another standby could be promoted. A standby that is still
    replaying WAL is given more time. One whose promotion is recorded on disk is never abandoned,
    because it may have acknowledged commits.
    """
    if (
        state.candidate not in machine.promotion_requested
        or reason == REPLAYING
        or state.attempt + 1 < MAX_PROMOTION_ATTEMPTS
    ):
        return None
    restart = machine.restarts.get(state.candidate)
    if has_new_timeline(machine, state.candidate) or (restart is not None and restart.as_primary):
        return None
    if _is_down(machine, state.candidate):
        return state.candidate
    assert machine.incident is not None
    incident = replace(machine.incident, given_up=(*machine.incident.given_up, state.candidate))
    others = {n: f for n, f in machine.frozen.items() if n != state.candidate}
    election = final_election(incident, machine, policy, state.proof, others)
    return None if election.candidate is None else state.candidate


def has_new_timeline(machine: Machine, node: NodeName) -> bool:
    """Return whether the disk of a node that was asked to promote shows a new timeline.

    The history file appears before the promotion ends, for example before `recovery_end_command`
    runs. The control file follows only at the next checkpoint.
    """
    facts, timeline = machine.view.report(node).host.facts, machine.memory.timeline
    if facts is None:
        return False
    has_history = bool(facts.wal_history) and (facts.wal_timeline or 0) > timeline
    return has_history or facts.control_timeline > timeline


def _was_promoted(machine: Machine, node: NodeName) -> bool:
    """Return whether the node is down and its disk shows that it was promoted."""
    return has_new_timeline(machine, node) and _is_down(machine, node)


def _is_down(machine: Machine, node: NodeName) -> bool:
    facts = machine.view.report(node).current_host_facts
    return facts is not None and not facts.processes


def confirmed_by_keeper(machine: Machine, now: Now, policy: Policy) -> Settling | None:
    """Complete the failover to a node that was lost after the keeper had begun to follow it.

    It may have acknowledged commits. As the primary, it is replaced by an ordinary failover, which
    gets those commits from the keeper.
    """
    wal, node = successor_wal(machine), min(machine.promotion_requested, default=None)
    if wal is None or node is None or node not in policy.nodes or machine.writers:
        return None
    report = machine.view.report(node)
    if report.heard or report.host.look.ok:
        return None
    evidence = Evidence(f"the keeper has WAL that {node} wrote on timeline {wal.timeline}")
    fork = None if node in machine.memory.forked else dict(wal.history).get(machine.memory.timeline)
    confirmed = Confirmed(
        wal.timeline, wal.end, False, (), "its host is lost", evidence, fork, history=wal.history
    )
    return Settling(node, confirmed, until=now.monotonic)


def blocked_by_removed_node(
    state: Fencing, machine: Machine, now: Now, policy: Policy
) -> Blocked | None:
    """Return a blocked state if the node being promoted was removed from the configuration."""
    removed = sorted(machine.promotion_requested - policy.nodes.keys())
    if not removed:
        return None
    why = (
        f"the promotion of {removed[0]} was requested, but that node is no longer in the"
        " configuration"
    )
    advice = f"add {removed[0]} back to the configuration, then run: failoverd reload"
    retry = replace(state, retires=None, attempt=state.attempt + 1)
    return block(BlockReason.PROMOTION_PENDING, why, now, advice, retry, state.attempt)


def after_retirement(state: Fencing, node: NodeName, result: Result, now: Now) -> Fencing | Blocked:
    """Return the failover's next state after trying to stop a standby that failed to promote.

    If the standby was stopped, the old primary is fenced again and another standby is chosen.
    Otherwise the failover is blocked until the next retry.
    """
    retry = replace(state, retires=None, attempt=state.attempt + 1)
    match result:
        case Retired():
            incident = replace(state.incident, given_up=(*state.incident.given_up, node))
            return replace(retry, incident=incident)
        case EffectFailed(evidence=evidence, advice=advice):
            why, reason = evidence.sentence, BlockReason.PROMOTION_PENDING
            return block(reason, why, now, advice, retry, state.attempt)
        case _:
            return state
