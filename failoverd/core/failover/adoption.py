"""Adopt a node that someone else has promoted, by an ordinary failover (rule 37).

The old primary is fenced, and the other receivers are frozen. The node is then the only candidate
of the election, as if it were a standby whose WAL ends where its timeline forked. Nothing can be
copied to it any more, so it must have every acknowledged commit already. Otherwise the failover is
undone, and an operator chooses between the two histories.
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import SEEN_DEAD, Diagnosis, describe
from failoverd.core.diagnosis.restores import highest_flushed
from failoverd.core.facts.cluster import ControlState, Guard, NodeReport
from failoverd.core.facts.divergence import DivergenceCount, fork_point, lineage
from failoverd.core.facts.evidence import FenceProof, Frozen, SavedSettings, WalEnd, WalLoss
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import Instant, Lsn, NodeName, Now
from failoverd.core.failover.election import Election, elect
from failoverd.core.failover.incident_elections import (
    election_terms,
    final_terms,
    is_disk_readable,
    stops_within_s,
)
from failoverd.core.failover.kept_wal import observed_keeper
from failoverd.core.failover.preconditions import block, stop_mode
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.effects import MeasureDivergence
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Electing,
    Fencing,
    Incident,
    Promoting,
    Reverting,
)

HISTORY_S = 5.0
"""How long to wait for the timeline history of a promoted node, which is read on its host."""


def promoted_node(machine: Machine) -> NodeName | None:
    """Return the only writable node, if someone else has promoted it."""
    return machine.only_writer if machine.promoted_by_others else None


def fork_of(machine: Machine, node: NodeName) -> Lsn | None:
    """Return where a promoted node has left the primary's timeline, if it ever was on it."""
    server, memory = machine.view.report(node).last_server, machine.memory
    if server is None or memory.timeline not in dict(server.history or ()):
        return None
    history = server.history or ()
    parents = memory.history or tuple(entry for entry in history if entry[0] < memory.timeline)
    fork = fork_point(lineage(memory.timeline, parents), lineage(server.timeline, history))
    return fork and min(fork, *(end for timeline, end in history if timeline >= memory.timeline))


def had_recovery_target(machine: Machine, node: NodeName) -> bool:
    """Return whether a promoted node may have forked before the end of the WAL that it received."""
    server = machine.view.report(node).last_server
    return server is not None and server.recovery_target


# The cases that need no failover.


def needs_no_fence(machine: Machine, policy: Policy) -> bool:
    """Return whether a promoted node is the primary without any action by this daemon."""
    node = promoted_node(machine)
    if node is None:
        return False
    is_observed = mode_of(machine, policy) is Mode.OBSERVE
    return is_observed or is_promoted_by_daemon(machine, node) or _is_demoted_whole(machine, node)


def is_promoted_by_daemon(machine: Machine, node: NodeName) -> bool:
    """Return whether the hosts show that another daemon, or a lost journal, made this failover.

    The node's own freeze does not show that, nor does a guard without a newer epoch, since this
    daemon or its watcher may have left them.
    """
    report, state = machine.view.report(node), machine.state
    retry = state.returns_to if isinstance(state, Blocked) else None
    if isinstance(retry, Fencing) and retry.refused_by_epoch:
        return True
    server, facts, old = report.server, report.host.facts, machine.primary_report.host.facts
    if server is None or machine.kept_out(node) or node in machine.memory.forked:
        return False
    is_frozen = server.primary_slot_name.startswith(FROZEN_SLOT) and bool(machine.frozen_elsewhere)
    is_recorded = facts is not None and facts.recorded_timeline == server.timeline
    is_newer = facts is not None and facts.epoch > machine.epoch
    is_guard_newer = old is not None and (old.guard_epoch or 0) > machine.epoch
    return is_frozen or is_recorded or is_newer or is_guard_newer


def _is_demoted_whole(machine: Machine, node: NodeName) -> bool:
    """Return whether the old primary was made a standby, and has nothing that the node lacks."""
    old, new, fork = machine.primary_report, machine.view.server(node), fork_of(machine, node)
    if machine.diagnosis is not Diagnosis.DEMOTED or new is None:
        return False
    server, facts = old.server, old.host.facts
    if server is not None and server.streams and server.timeline == new.timeline:
        return True
    if fork is None or fork < max(machine.memory.flushed.values(), default=fork):
        return False
    if server is not None:
        is_final = not (server.is_replaying or server.holds_back_replay)
        return is_final and server.received_lsn is not None and server.received_lsn <= fork
    if facts is None or facts.guard is not Guard.FOREIGN or facts.checkpoint_lsn is None:
        return False
    return facts.control_state is ControlState.SHUT_DOWN and facts.checkpoint_lsn < fork


# Before the fence.


def is_adoption_due(machine: Machine, policy: Policy) -> bool:
    """Return whether the primary is seen to be down beside a promoted node.

    Whoever promoted the node has decided on the failover, so no threshold or setting delays it.
    """
    is_down = machine.diagnosis in SEEN_DEAD and machine.promoted_by_others
    return is_down and mode_of(machine, policy) is not Mode.OBSERVE


def is_news_since(machine: Machine, instant: Instant, policy: Policy) -> bool:
    """Return whether an adoption is due for a node that was first seen promoted after that time."""
    node = promoted_node(machine)
    is_new = node is not None and machine.memory.writable_since.get(node, instant) > instant
    return is_new and is_adoption_due(machine, policy)


def awaits_history(machine: Machine, now: Now) -> bool:
    server = machine.view.server(promoted_node(machine))
    is_recent = now.monotonic - machine.entered_at < HISTORY_S
    return server is not None and server.history is None and is_recent


def start_adoption(
    incident: Incident, machine: Machine, now: Now, policy: Policy
) -> Fencing | Blocked:
    """Start fencing the old primary if the promoted node could be adopted, or else block."""
    node, primary = promoted_node(machine), machine.primary_report.name
    assert node is not None
    if why := why_not_to_adopt(machine, node, policy):
        return block(BlockReason.NO_CANDIDATE, why, now)
    why = f"{describe(primary, incident.diagnosis)}, and someone has promoted {node}"
    mode, fork = stop_mode(incident), fork_of(machine, node)
    return Fencing(incident, primary, mode, machine.standbys(policy), why, wal_from=fork)


def why_not_to_adopt(machine: Machine, node: NodeName, policy: Policy) -> str:
    """Return why the election after a fence would refuse the promoted node, or ""."""
    fork, old = fork_of(machine, node), machine.primary_report
    if obstacle := _obstacle(machine, node, fork, policy):
        return _refusal(node, obstacle)
    assert fork is not None
    count = machine.divergences.get(old.name, DivergenceCount())
    is_unread = count.divergence is None and count.retry_at is None
    if (is_unread or _has_no_commit(machine, node)) and old.host.look.ok:
        return ""
    election = _elect(machine, node, fork, None, policy)
    return "" if election.candidate else _refusal(node, _what_it_lacks(machine, node, election))


def _obstacle(machine: Machine, node: NodeName, fork: Lsn | None, policy: Policy) -> str:
    """Return what rules the node out whatever the old primary has written, or ""."""
    job, memory = machine.jobs.get(node), machine.memory
    if job is not None and job.job is Job.OWED_FENCE:
        return "is being stopped"
    if node in memory.forked:
        return memory.forked[node]
    if rivals := [other for other in machine.unfenced_successors if other != node]:
        return f"is not the only such node: {rivals[0]} is not fenced"
    if fork is None:
        return f"is not known to have forked from timeline {memory.timeline}"
    if node in memory.maintenance:
        return "is in maintenance"
    return "has priority: never" if node not in policy.nodes or policy.nodes[node].never else ""


def _refusal(node: NodeName, why: str) -> str:
    return f"someone has promoted {node}, which {why}"


# After the fence.


def measurement(state: Electing, machine: Machine) -> tuple[MeasureDivergence, ...]:
    """Return the action that counts the fenced primary's commits beyond the fork, until it ends."""
    old, node = state.proof.node, promoted_node(machine)
    server, end = machine.view.server(node), state.proof.wal_end
    if node is None or server is None or old in machine.divergences:
        return ()
    fork = fork_of(machine, node)
    if fork is None or (end and end.end <= fork) or not is_disk_readable(state.proof, machine):
        return ()
    return (MeasureDivergence(old, node, machine.memory.timeline, server.timeline),)


def awaits_evidence(state: Electing, machine: Machine, now: Now) -> bool:
    """Return whether the election of a promoted node still waits for something to be read."""
    return awaits_history(machine, now) or bool(measurement(state, machine))


def after_freezes(
    state: Electing, machine: Machine, now: Now, policy: Policy
) -> Electing | Promoting | Reverting:
    """Adopt the promoted node if it has every acknowledged commit, or else undo the failover.

    `Promoting` finds the node promoted, and only prepares it as it would prepare a standby.
    """
    node, proof = promoted_node(machine), state.proof
    assert node is not None
    if awaits_evidence(state, machine, now):
        return state
    fork = fork_of(machine, node)
    why = _obstacle(machine, node, fork, policy)
    if fork is not None and not why:
        is_whole = _has_no_commit(machine, node) and not proof.lacks_wal
        end = WalEnd(machine.memory.timeline, fork, fork) if is_whole else proof.wal_end
        election = _elect(machine, node, fork, replace(proof, wal_end=end), policy)
        if election.loss is not None and is_whole:
            sentence = f"no data is lost: {proof.node} committed nothing that {node} lacks"
            return Promoting(proof, node, fork, WalLoss(0, True, sentence))
        if election.loss is not None:
            return Promoting(proof, node, fork, election.loss, end=end)
        why = _what_it_lacks(machine, node, election)
    return Reverting(proof.node, False, BlockReason.NO_CANDIDATE, _refusal(node, why))


def _has_no_commit(machine: Machine, node: NodeName) -> bool:
    """Return whether the old primary's disk has all its WAL, and no commit beyond the fork."""
    divergence = machine.divergence_of(machine.memory.primary, node)
    if divergence is None or divergence.commits or not divergence.is_final:
        return False
    flushed = max(machine.memory.flushed.values(), default=divergence.fork)
    return flushed - divergence.fork <= divergence.wal_bytes


def _what_it_lacks(machine: Machine, node: NodeName, election: Election) -> str:
    divergence = machine.divergence_of(machine.memory.primary, node)
    if divergence is not None and divergence.commits:
        return f"may lack acknowledged commits: {divergence.sentence}"
    return election.refused[node]


def _elect(
    machine: Machine, node: NodeName, fork: Lsn, proof: FenceProof | None, policy: Policy
) -> Election:
    """Hold the election as if the node had been frozen at the fork. Without a proof, it is a trial.

    The loss limits cover only what the old primary may have written unseen on a lost host.
    """
    memory, end = machine.memory, proof.wal_end if proof else None
    if had_recovery_target(machine, node) and (end is None or end.end > fork):
        why = "may have acknowledged commits beyond its recovery target"
        return Election(None, None, None, {node: why})
    followers = [
        report.name
        for report in machine.view.others(machine.primary_report.name)
        if report.name == node or _follows(report, machine, node)
    ]
    at_fork = {name: _as_standby(machine.view.report(name), fork, machine) for name in followers}
    view = replace(machine.view, nodes={**machine.view.nodes, **at_fork})
    if proof is None:
        terms = replace(election_terms(None, policy, None, None), is_primary_gone=True)
        terms = replace(terms, keeper=observed_keeper(machine))
        has_switch = policy.has_switch(is_gated=memory.primary in machine.gates)
        terms = replace(terms, stops_within_s=stops_within_s(policy) if has_switch else None)
    else:
        frozen = {n: Frozen(n, fork, memory.timeline, SavedSettings(())) for n in followers}
        terms = final_terms(None, machine, policy, proof, {**machine.frozen, **frozen})
    is_readable = is_disk_readable(proof, machine) if proof else machine.primary_report.host.look.ok
    is_unseen = not is_readable and (highest_flushed(memory) or fork) <= fork
    terms = replace(
        terms,
        max_loss_bytes=terms.max_loss_bytes if is_unseen else 0,
        wanted=node,
        curable=False,
        from_keeper=False,
        wal_sources=frozenset(),
        may_leave_site=True,
    )
    timelines = {**memory.standby_timelines, **dict.fromkeys(followers, memory.timeline)}
    return elect(view, replace(memory, standby_timelines=timelines), policy, terms)


def _follows(report: NodeReport, machine: Machine, node: NodeName) -> bool:
    """Return whether a standby has switched to the promoted node's timeline."""
    facts, new = report.host.facts, machine.view.server(node)
    if facts is None or new is None or not report.is_standby:
        return False
    return (facts.wal_timeline, facts.wal_history) == (new.timeline, new.history)


def _as_standby(report: NodeReport, fork: Lsn, machine: Machine) -> NodeReport:
    """Return what a probe of the node would have shown just before it left the old timeline."""
    timeline, facts = machine.memory.timeline, report.host.facts
    assert report.server is not None
    server = replace(
        report.server, in_recovery=True, timeline=timeline, received_lsn=fork, replayed_lsn=fork,
        receiver=None, position_unknown=False, recovery_target=False, limits=(),
    )  # fmt: skip
    facts = facts and replace(facts, control_timeline=timeline, wal_timeline=None, wal_history=())
    return replace(
        report, server=server, last_server=server, host=replace(report.host, facts=facts)
    )
