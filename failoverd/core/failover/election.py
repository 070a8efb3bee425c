"""Choose the standby to promote, and explain why the others lost.

The eligible standbys (eligibility.py) are ranked (ranking.py). The first one wins if the data that
its promotion would lose is acceptable (acceptable_loss.py).

Only standbys on the primary's history are ranked, on whichever of its timelines they are. One that
has departed from it is a last resort, which needs an operator's command (rule 2c). One that gives
wrong results needs a command that names it (rule 38).
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.restores import (
    has_rebooted,
    highest_flushed,
    is_intact,
    shrunken_wal,
    unwatched_text,
)
from failoverd.core.diagnosis.standby_history import Departure, own_timeline, position_on_history
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.evidence import Frozen, WalLoss
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.facts.loss_statement import as_unverified
from failoverd.core.facts.values import Lsn, NodeName, Timeline
from failoverd.core.failover.acceptable_loss import judge_departure, judge_loss
from failoverd.core.failover.election_terms import ElectionTerms
from failoverd.core.failover.eligibility import (
    eligible_position,
    logins_locked,
    postmaster_suspended,
    ssh_refused,
    stays_read_only,
    why_ineligible,
    why_unfit,
)
from failoverd.core.failover.guarantee_holders import (
    GuaranteeHolders,
    configured_holders,
    guarantee_holders,
    guarantees_to_honor,
)
from failoverd.core.failover.ranking import CandidateRank, rank_candidate, why_ranked_lower
from failoverd.core.policy import Policy
from failoverd.text import listed


@dataclass(frozen=True, slots=True)
class Election:
    """The standby chosen for promotion, and why each of the others was not chosen."""

    candidate: NodeName | None
    position: Lsn | None
    loss: WalLoss | None
    refused: Mapping[NodeName, str]

    @property
    def sentence(self) -> str:
        """Return a message that names the standby to promote, or says why none can be promoted."""
        if self.candidate is not None:
            return f"{self.candidate} can take over"
        return f"{NO_CANDIDATE_TEXT}: {self.what_is_lacking}"

    @property
    def what_is_lacking(self) -> str:
        """Return a message that says why each standby was not chosen for promotion."""
        reasons = "; ".join(f"{node} {why}" for node, why in sorted(self.refused.items()))
        return reasons or "failoverd knows of no standby"


def elect(view: ClusterView, memory: Memory, policy: Policy, terms: ElectionTerms) -> Election:
    """Choose the best standby to promote, and explain why each of the others was not chosen.

    The chosen standby must stay within `max_data_loss`, and must have every commit that waited for
    synchronous replication. A standby that does not may still be chosen if its missing WAL might be
    copied from the old primary's disk.
    """
    assert memory.primary is not None
    # Before the fence, a reachable host is the best sign that its disk can be read.
    reached = terms.proof is not None or view.report(memory.primary).host.look.ok
    reached = reached and not memory.is_primary_abandoned
    curable = terms.curable and reached
    positions, departures, refused = _sort_standbys(view, memory, policy, terms, curable=curable)
    confirmed = _confirmed_positions(positions, terms.frozen or {})
    guarantees = [
        holders
        for guarantee in guarantees_to_honor(memory)
        if (holders := guarantee_holders(guarantee, view, memory, policy, confirmed, terms.keeper))
    ]
    if policy.synchronous_strict and memory.is_presumed and not guarantees:
        guarantees = [configured_holders(memory, policy, confirmed, terms.keeper)]
    promised = frozenset(name for guarantee in guarantees for name in guarantee.promised)
    ranked: list[CandidateRank] = []
    servers = {n: view.report(n).server or view.report(n).last_server for n in positions}
    unfit = [n for n in positions if why_unfit(n, memory) or stays_read_only(n, view, memory)]
    for name, position in positions.items():
        exclusion = _why_excluded(name, memory, policy, terms)
        if exclusion is not None:
            refused[name] = exclusion
            continue
        rank = rank_candidate(name, position, servers, memory, policy, promised, view)
        reach = _reach(rank, positions, terms, unfit)
        ranked.append(replace(rank, reach=reach, had_slot_copy=name == terms.slots_copied_to))
    ranked.sort(key=lambda rank: rank.key)
    former = _former_positions(confirmed, memory, view, terms)
    for first in ranked:
        loss, reason = judge_loss(first.reach, memory, terms, guarantees, former)
        if reason is None or curable:
            if guarantees and (loss.synchronous_only or (loss.proven and loss.lost_bytes)):
                loss = as_unverified(loss, _why_unverified(first, terms, guarantees, memory, view))
            outranked = {
                other.name: why_ranked_lower(other, first)
                for other in ranked
                if other.name not in refused and other is not first
            }
            return Election(first.name, first.position, loss, {**refused, **outranked})
        refused[first.name] = reason
    if departures and not _has_better_standby(view, memory, policy, terms):
        return _elect_last_resort(departures, refused, view, memory, policy, terms)
    return Election(None, None, None, refused)


def _sort_standbys(
    view: ClusterView, memory: Memory, policy: Policy, terms: ElectionTerms, *, curable: bool
) -> tuple[dict[NodeName, Lsn], dict[NodeName, Departure], dict[NodeName, str]]:
    """Return the positions on the primary's history, the departures from it, and the refusals."""
    assert memory.primary is not None
    positions: dict[NodeName, Lsn] = {}
    departures: dict[NodeName, Departure] = {}
    refused: dict[NodeName, str] = {}
    # A standby that understates its position only makes a copy from the keeper begin earlier.
    is_only_standby = terms.keeper is not None and len(policy.nodes.keys() - {memory.primary}) == 1
    for report in view.others(memory.primary):
        if report.name in terms.kept_out:
            refused[report.name] = terms.kept_out[report.name]
            continue
        trial = terms.frozen is None and terms.proof is None
        suspended = postmaster_suspended(report) if trial else None
        salvaged = curable or is_only_standby or report.name == terms.salvaged
        divergence = terms.divergences.get(report.name)
        locked = logins_locked(report) if trial else None
        # An operator may just have repaired the login, and trying it costs a down primary nothing.
        if trial and (terms.wanted is None or view.server(memory.primary) is not None):
            locked = locked or ssh_refused(report)
        position = (
            suspended
            or locked
            or eligible_position(
                report, memory, terms.frozen, salvaged=salvaged, divergence=divergence
            )
        )
        if isinstance(position, Lsn):
            positions[report.name] = position
        elif isinstance(position, Departure):
            departures[report.name], refused[report.name] = position, position.why
        else:
            prefix = "is in maintenance, and " if report.name in memory.maintenance else ""
            refused[report.name] = f"{prefix}{position}"
    return positions, departures, refused


def _has_better_standby(
    view: ClusterView, memory: Memory, policy: Policy, terms: ElectionTerms
) -> bool:
    """Return whether a standby on the primary's history could be promoted, now or after a step.

    Such a step is to wait for its replay, to end its maintenance or to accept a larger loss.
    """
    assert memory.primary is not None
    for report in view.others(memory.primary):
        name, server, node = report.name, report.server, policy.nodes.get(report.name)
        is_ruled_out = name in terms.given_up or terms.wanted not in (None, name)
        if server is None or node is None or node.never or is_ruled_out:
            continue
        frozen, divergence = (terms.frozen or {}).get(name), terms.divergences.get(name)
        position = position_on_history(report, memory, frozen, divergence)
        if isinstance(position, Lsn) and why_ineligible(server, memory) is None:
            return True
    return False


def _elect_last_resort(
    departures: Mapping[NodeName, Departure],
    reasons: Mapping[NodeName, str],
    view: ClusterView,
    memory: Memory,
    policy: Policy,
    terms: ElectionTerms,
) -> Election:
    """Choose among the standbys that have left the primary's history, if an operator accepts that.

    The one that shares the most with the primary wins, and then the one that has got furthest.
    """
    refused, ranked = dict(reasons), list[tuple[Lsn, Timeline, Lsn, NodeName]]()
    for name, departure in departures.items():
        report, frozen = view.report(name), (terms.frozen or {}).get(name)
        received = None if report.server is None else report.server.received_lsn
        position = frozen.position if frozen else received
        timeline = own_timeline(report, memory, frozen)
        obstacle = _why_excluded(name, memory, policy, terms)
        if obstacle := obstacle or _why_successor_may_exist(name, timeline, view, memory):
            refused[name] = f"{departure.why}, and {obstacle}"
        elif position is not None and not memory.is_primary_abandoned:
            ranked.append((departure.shared or Lsn(0), timeline, position, name))
    for _, _, position, name in sorted(ranked, reverse=True):
        loss, reason = judge_departure(name, departures[name], memory, terms)
        if reason is None:
            return Election(name, position, loss, {n: w for n, w in refused.items() if n != name})
        refused[name] = f"{departures[name].why}, and {reason}"
    return Election(None, None, None, refused)


def _why_successor_may_exist(
    name: NodeName, timeline: Timeline, view: ClusterView, memory: Memory
) -> str | None:
    """Return why a standby's later timeline may be that of an unfenced primary (rule 1a)."""
    if timeline <= memory.timeline:
        return None
    server = view.server(name)
    silent = [node for node, r in view.nodes.items() if node != memory.primary and not r.is_standby]
    if server is not None and server.streams:
        return "follows another primary"
    return f"may have followed {listed(sorted(silent))} as a newer primary" if silent else None


def _reach(
    rank: CandidateRank,
    positions: Mapping[NodeName, Lsn],
    terms: ElectionTerms,
    unfit: Collection[NodeName],
) -> Lsn:
    """Return the WAL position that a standby can reach without the old primary's disk."""
    ends = [rank.position]
    if terms.keeper is not None and terms.from_keeper and terms.keeper.continues(rank.position):
        ends.append(terms.keeper.end)
    sources = terms.wal_sources & positions.keys()
    # A standby in another site gets WAL only from one that cannot win in its place.
    ends += [positions[node] for node in sources if not rank.is_remote or node in unfit]
    return max(ends)


def _confirmed_positions(
    positions: Mapping[NodeName, Lsn], frozen: Mapping[NodeName, Frozen]
) -> Mapping[NodeName, Lsn]:
    """Return how much WAL each standby reported as received, including WAL that is now damaged."""
    damaged = {name: standby.received for name, standby in frozen.items() if standby.received}
    return {name: max(usable, damaged.get(name, usable)) for name, usable in positions.items()}


def _former_positions(
    positions: Mapping[NodeName, Lsn], memory: Memory, view: ClusterView, terms: ElectionTerms
) -> Mapping[NodeName, Lsn]:
    """Return each node whose WAL went back, with the position that it had reached (rule 23)."""
    kept = {} if terms.keeper is None else {KEEPER: terms.keeper.end}
    former = dict(shrunken_wal({**positions, **kept}, memory, view))
    proof, flushed = terms.proof, highest_flushed(memory)
    # Under a guarantee, WAL that only the primary had holds no acknowledged commit.
    is_guaranteed = bool(guarantees_to_honor(memory) and memory.promise and memory.promise.kept)
    if proof and proof.lacks_wal and flushed and not is_guaranteed and has_rebooted(memory, view):
        former[proof.node] = flushed
    return former


def _why_unverified(
    candidate: CandidateRank,
    terms: ElectionTerms,
    guarantees: list[GuaranteeHolders],
    memory: Memory,
    view: ClusterView,
) -> str:
    """Return why the receivers may lack commits that they acknowledged, or "" (rule 23)."""
    reach = None if terms.frozen is None else candidate.reach
    holders = {candidate.name, *(node for guarantee in guarantees for node in guarantee.available)}
    doubtful = {node for node in holders - {KEEPER} if not is_intact(node, reach, memory, view)}
    # A standby's session also vouches for failoverd's host, with its journal and the keeper.
    if doubtful >= holders - {KEEPER}:
        return unwatched_text(doubtful)
    is_enough = all(len(each.available.keys() - doubtful) >= each.needed for each in guarantees)
    return "" if is_enough else unwatched_text(doubtful)


def _why_excluded(
    name: NodeName, memory: Memory, policy: Policy, terms: ElectionTerms
) -> str | None:
    node = policy.nodes.get(name)
    if node is None:
        return "is not in the configuration"
    if name in terms.given_up:
        return "has already failed to promote"
    if node.never:
        return "has priority: never"
    if name in memory.maintenance:
        return f"is in maintenance (to end it: failoverd maintenance off {name})"
    if terms.wanted is not None and name != terms.wanted:
        return f"is not the requested node ({terms.wanted})"
    if terms.wanted is None and (why := why_unfit(name, memory)):
        return why
    if node.site != policy.site_of(memory.primary) and not terms.may_leave_site:
        return f"is in site {node.site}, and failover.across_sites is manual"
    return terms.passed_over.get(name)


NO_CANDIDATE_TEXT = "no standby can take over"
"""The opening of a reason. A summary that has already said as much leaves it out."""
