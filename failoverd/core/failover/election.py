"""Choose the standby to promote, explain why the others lost, and judge the data loss.

The standby that has received the most WAL wins, since it holds the most acknowledged commits. Ties
are broken in this order: a standby that the others can follow, a synchronous standby, the same
collations as the old primary, more of its logical slots, less WAL to replay (in steps of 16 MB),
streaming directly from the primary, a higher `priority`, and finally the name. A deliberately
delayed standby ranks after the others, and one that is known to lack table data ranks last. Their
extra WAL is salvaged. So is that of a standby in another site, which therefore wins only if its WAL
cannot be copied.

Only standbys on the primary's history are ranked, on whichever of its timelines they are. One that
has departed from it is a last resort, which needs an operator's command (rule 2c).

PostgreSQL pauses replay on a standby whose settings are lower than the primary's, and a promotion
would shut that server down, so it is excluded. Replay paused by a user is not an obstacle, because
the promotion resumes it. Source: PostgreSQL documentation, "Administrator's Overview" (Hot
Standby).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.restores import (
    has_rebooted,
    highest_flushed,
    is_intact,
    shrunken_wal,
    unwatched_text,
)
from failoverd.core.diagnosis.standby_history import (
    Departure,
    last_fork,
    own_timeline,
    position_on_history,
)
from failoverd.core.diagnosis.starting_standby import is_replaying_own_wal
from failoverd.core.facts.cluster import (
    NO_CANDIDATE_TEXT,
    ClusterView,
    ControlState,
    FenceProof,
    Frozen,
    Lsn,
    NodeName,
    NodeReport,
    Outcome,
    ServerFacts,
    Timeline,
    WalLoss,
)
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.keeper import KEEPER, KeptWal, is_keeper
from failoverd.core.facts.logical_slots import logical, obstacle_to
from failoverd.core.facts.loss_statement import (
    NOT_KNOWN,
    as_unverified,
    unknown_loss_text,
    unproven_loss_text,
)
from failoverd.core.facts.sync_guarantee import SyncGuarantee, parse_setting
from failoverd.core.failover.loss_estimate import size_to_accept, unobserved_writing_s, wal_loss
from failoverd.core.failover.sync_setting import strict_receivers
from failoverd.core.policy import Policy
from failoverd.text import listed, size, span


def eligible_position(
    report: NodeReport,
    memory: Memory,
    frozen: Mapping[NodeName, Frozen] | None,
    *,
    salvaged: bool = False,
    divergence: Divergence | None = None,
) -> Lsn | Departure | str:
    """Return the standby's position on the primary's history, or why it cannot be promoted.

    A `Departure` means that it could be promoted, but has left that history.

    `frozen` holds the position at which the standby was detached. A preview passes None and uses
    the last observed position. `salvaged` means that missing WAL will be copied to the standby, so
    its position need not be known yet, unless that could lie beyond a fork.
    """
    server = report.server or (report.last_server if frozen is not None else None)
    if server is None:
        how = "" if report.fresh.ok else f" ({report.fresh.outcome.words})"
        return f"is not responding{how}"
    if frozen is None and report.is_shutting_down:
        return "is shutting down"
    detached = None if frozen is None else frozen.get(report.name)
    timeline = own_timeline(report, memory, detached)
    unfit = _why_ineligible(server, memory) or _why_timeline_unfit(timeline, report, memory)
    if unfit is None and not (salvaged and timeline == memory.timeline):
        unfit = _why_position_unknown(server, report, memory)
    if unfit is not None:
        return unfit
    if frozen is None and server.received_lsn is None:
        return "does not report its WAL position"
    if frozen is not None and detached is None:
        return memory.forked.get(report.name, "was not disconnected from the old primary")
    return position_on_history(report, memory, detached, divergence)


SUSPENDED = frozenset("Tt")
"""Process states that mean suspended by SIGSTOP or a debugger. Source: proc_pid_stat(5)."""


def postmaster_suspended(report: NodeReport) -> str | None:
    """Return a message that rules out a standby whose postmaster is suspended, or else None.

    Such a standby may still answer on an open session. It cannot be promoted, however, because
    reloads and promotions are signals to the postmaster (SIGHUP, SIGUSR1). Source:
    src/backend/postmaster/postmaster.c.
    """
    facts = report.host.facts if report.host_of_now else None
    if facts is None or report.fresh.outcome is not Outcome.TIMED_OUT:
        return None
    if dict(facts.processes).get(facts.postmaster_pid or 0) not in SUSPENDED:
        return None
    return "is suspended (SIGSTOP) and cannot be promoted until it resumes"


def _why_ineligible(server: ServerFacts, memory: Memory) -> str | None:
    if not server.in_recovery:
        return "is not a standby: it accepts writes"
    if server.system_identifier != memory.system_identifier:
        return f"belongs to another cluster (system identifier {server.system_identifier})"
    if server.version // 10000 != memory.version // 10000:
        return f"runs PostgreSQL {server.version // 10000}, not {memory.version // 10000}"
    return why_it_would_stop(server, memory)


def _why_timeline_unfit(timeline: Timeline, report: NodeReport, memory: Memory) -> str | None:
    """Return why the standby could not be given a timeline above the primary's, or None."""
    facts = report.host.facts
    if not timeline:
        return "has not shown its timeline, because its host does not respond"
    if timeline < memory.timeline and facts is not None and facts.wal_timeline is None:
        return (
            f"is on timeline {timeline}, and its host program is too old to promote it past"
            f" timeline {memory.timeline} (to update that: failoverd setup)"
        )
    return None


def why_it_would_stop(server: ServerFacts, memory: Memory) -> str | None:
    """Return why promoting this standby would shut it down, or None if it would not.

    A promotion shuts a standby down if a setting such as `max_connections` is lower than on the
    primary, or if its recovery target has not been reached. Source:
    src/backend/access/transam/xlogrecovery.c, "recovery ended before configured recovery target was
    reached".
    """
    if server.recovery_target:
        return (
            "has a recovery target and would shut down if promoted (remove the target with ALTER"
            " SYSTEM RESET)"
        )
    required = dict(memory.required)
    if below := _limits_below(server, required):
        return f"would shut down if promoted ({below[0]})"
    if server.replay_paused and not (required and server.limits):
        return "has paused WAL replay for an unknown reason"
    return None


def _limits_below(server: ServerFacts, required: Mapping[str, int]) -> list[str]:
    """Describe each setting that is too low for a standby to follow a primary with these values."""
    return [
        f"{name} is {value} on this standby, but {required[name]} on the primary"
        for name, value in server.limits
        if value < required.get(name, value)
    ]


def _why_position_unknown(server: ServerFacts, report: NodeReport, memory: Memory) -> str | None:
    """Return why a restarted standby cannot be promoted yet: its WAL position is unknown.

    After a restart, a standby reports less WAL than it has until it has replayed all of it.
    """
    is_replaying = is_replaying_own_wal(server, report, memory)
    return "was restarted and is still replaying its local WAL" if is_replaying else None


BACKLOG_STEP_BYTES = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class CandidateRank:
    name: NodeName
    position: Lsn
    lacks_data: bool
    delayed: bool
    stranded: int
    """How many standbys could not follow this one, because of a lower `max_connections` or such."""
    promised: bool
    """Whether `synchronous_standby_names` covers this standby.

    If that setting covers no standby at all, this is true for every standby.
    """
    sorts_alike: bool
    """Whether the standby has the same collation versions as the old primary.

    If they differ, text indexes must be rebuilt after a promotion.
    """
    backlog_bytes: int
    """WAL received but not yet replayed. A promotion must replay it first."""
    cascades: bool
    priority: int
    lost_slots: int = 0
    """How many of the old primary's logical slots the standby would lack."""
    reach: Lsn = field(default_factory=lambda: Lsn(0))
    """How far its WAL would reach after a copy from the keeper or from another site."""
    is_remote: bool = False
    had_slot_copy: bool = False
    """Whether a copy of logical slots was tried. Choosing another standby would repeat it."""

    @property
    def backlog_steps(self) -> int:
        return self.backlog_bytes // BACKLOG_STEP_BYTES

    @property
    def key(self) -> tuple[int | NodeName, ...]:
        return (
            2 if self.lacks_data else int(self.delayed),
            -self.reach.bytes,
            self.is_remote,
            -self.position.bytes,
            self.stranded,
            not self.promised,
            not self.sorts_alike,
            not self.had_slot_copy,
            self.lost_slots,
            self.backlog_steps,
            self.cascades,
            -self.priority,
            self.name,
        )


def rank_candidate(
    name: NodeName,
    position: Lsn,
    standbys: Mapping[NodeName, ServerFacts | None],
    memory: Memory,
    policy: Policy,
    promised: frozenset[NodeName],
    view: ClusterView,
) -> CandidateRank:
    """Return the values by which a standby is ranked. Unknown collations count as matching."""
    assert memory.primary is not None
    old_primary = view.report(memory.primary).last_server
    collations = "" if old_primary is None else old_primary.collations
    server = standbys[name]
    replayed = None if server is None else server.replayed_lsn
    own = "" if server is None else server.collations
    required = {} if server is None else dict(server.limits)
    return CandidateRank(
        name=name,
        position=position,
        lacks_data=name in memory.lacking_data,
        delayed=server is not None and server.apply_delay_ms > 0,
        stranded=sum(bool(other and _limits_below(other, required)) for other in standbys.values()),
        promised=not promised or name in promised,
        sorts_alike=not (collations and own) or own == collations,
        backlog_bytes=0 if replayed is None else max(0, position - replayed),
        cascades=name in memory.upstreams,
        priority=policy.nodes[name].priority,
        lost_slots=sum(
            obstacle_to(slot, server, memory.version, salvages=policy.salvages_slots) is not None
            or slot.name in view.slot_obstacles.get(name, ())
            for slot in logical(memory.slots)
        ),
        is_remote=policy.site_of(name) != policy.site_of(memory.primary),
    )


def why_ranked_lower(other: CandidateRank, first: CandidateRank) -> str:
    """Return why `other` ranks below the chosen standby, `first`."""
    if other.lacks_data and not first.lacks_data:
        return "lacks table data that the primary had"
    if other.delayed and not first.delayed:
        return "is a delayed standby (recovery_min_apply_delay)"
    if other.is_remote and not first.is_remote:
        return "is in another site than the primary"
    if other.position < first.position:
        return f"is behind {first.name}"
    reasons = {
        "has settings that more standbys can follow": first.stranded < other.stranded,
        "is a synchronous standby": first.promised and not other.promised,
        "has the same collations as the old primary": first.sorts_alike and not other.sorts_alike,
        "was chosen for the copy of the logical slots": first.had_slot_copy,
        "keeps more logical slots": first.lost_slots < other.lost_slots,
        "has less WAL to replay": first.backlog_steps < other.backlog_steps,
        "streamed directly from the primary": other.cascades and not first.cascades,
        "has the higher priority": first.priority > other.priority,
    }
    why = next(
        (reason for reason, holds in reasons.items() if holds), "comes first in alphabetical order"
    )
    return f"is also eligible, but {first.name} {why}"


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


@dataclass(frozen=True, slots=True)
class ElectionTerms:
    """The constraints on choosing a standby to promote.

    They include the allowed data loss, the eligible nodes and the evidence that the old primary is
    fenced.
    """

    max_loss_bytes: int
    wanted: NodeName | None = None
    proof: FenceProof | None = None
    frozen: Mapping[NodeName, Frozen] | None = None
    """The WAL position of each standby that was detached from the old primary.

    Only these standbys may be promoted. A failover preview passes None, and uses the last observed
    positions instead.
    """
    loss_accepted: bool = False
    """Whether an operator explicitly accepted a loss. This also covers a loss of unknown size."""
    accepted_bytes: int = 0
    """The size given with `--accept-loss`. The suggested size covers an estimate as it grows."""
    given_up: tuple[NodeName, ...] = ()
    """Standbys that failed to promote earlier in this failover, and have since been stopped."""
    kept_out: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Nodes that must not be promoted, each with the reason to show to the operator."""
    curable: bool = False
    """Whether the WAL that the chosen standby lacks may be copied from the old primary's disk."""
    max_unseen_s: float | None = None
    """The operator's limit on how long the old primary may have written after it was last seen.

    It comes from the key `max_unseen_writes`. If it is set, those unseen writes are limited by time
    alone, and `max_loss_bytes` limits only the standby's lag at the last contact with the primary.
    """
    stops_within_s: float | None = None
    """The longest time that an isolated primary can write before its dead-man switch kills it."""
    fence_takes_s: float = 0.0
    """How much longer the old primary may keep writing until its host has been powered off."""
    why_unlimited: str = ""
    """Why a configured dead-man switch does not limit the time for which the primary writes."""
    unseen_accepted: bool = False
    """Whether to skip the `max_unseen_writes` check, because it passed before the power-off."""
    synchronous_overruled: bool = False
    """Whether an operator passed `--overrule-synchronous`, which risks synchronous commits."""
    keeper: KeptWal | None = None
    """The keeper's WAL on the old primary's history, or None if it is not available."""
    from_keeper: bool = False
    """Whether the WAL that the chosen standby lacks can still be copied from the keeper."""
    salvaged: NodeName | None = None
    """A standby whose WAL was read to its end after a copy, so that its position is known."""
    may_leave_site: bool = True
    remote_sources: frozenset[NodeName] = frozenset()
    """The standbys in other sites whose WAL can still be copied to one in the primary's site."""
    passed_over: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Like `kept_out`, but the WAL positions of these standbys still count for rule 5."""
    slots_copied_to: NodeName | None = None
    divergences: Mapping[NodeName, Divergence] = field(default_factory=dict[NodeName, Divergence])
    """The WAL that former primaries were found to have written on their own."""
    is_primary_gone: bool = False
    """Whether no standby can receive more WAL, even before it is frozen."""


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
        for guarantee in _guarantees_to_honor(memory)
        if (holders := _guarantee_holders(guarantee, view, memory, confirmed, terms.keeper))
    ]
    if policy.synchronous_strict and memory.is_presumed and not guarantees:
        guarantees = [_configured_holders(memory, policy, confirmed, terms.keeper)]
    promised = frozenset(name for guarantee in guarantees for name in guarantee.promised)
    ranked: list[CandidateRank] = []
    servers = {n: view.report(n).server or view.report(n).last_server for n in positions}
    for name, position in positions.items():
        exclusion = _why_excluded(name, memory, policy, terms)
        if exclusion is not None:
            refused[name] = exclusion
            continue
        rank = rank_candidate(name, position, servers, memory, policy, promised, view)
        reach = _reach(rank, positions, terms)
        ranked.append(replace(rank, reach=reach, had_slot_copy=name == terms.slots_copied_to))
    ranked.sort(key=lambda rank: rank.key)
    former = _former_positions(confirmed, memory, view, terms)
    for first in ranked:
        loss, reason = _judge_loss(first.reach, memory, terms, guarantees, former)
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
        position = suspended or eligible_position(
            report, memory, terms.frozen, salvaged=salvaged, divergence=divergence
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
        if isinstance(position, Lsn) and _why_ineligible(server, memory) is None:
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
        loss, reason = _judge_departure(name, departures[name], memory, terms)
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


def _judge_departure(
    name: NodeName, departure: Departure, memory: Memory, terms: ElectionTerms
) -> tuple[WalLoss, str | None]:
    """Return the loss from promoting a standby that has departed, and why that is unacceptable."""
    lost_bytes, least_bytes, amount = 0, None, NOT_KNOWN
    if departure.shared is not None:
        counted = wal_loss(departure.shared, memory, terms.proof, terms)
        lost_bytes, least_bytes = counted.lost_bytes, counted.least_bytes
        is_known = least_bytes is None
        amount = unproven_loss_text(lost_bytes) if is_known else unknown_loss_text(least_bytes or 0)
    sentence = f"{amount}: {name} {departure.why}, so the old primary's history is given up"
    loss = WalLoss(lost_bytes, False, sentence, least_bytes=least_bytes, departure=departure.why)
    # The keeper may hold acknowledged commits before the new primary's guarantee is in force.
    if _guarantees_to_honor(memory) or terms.keeper is not None:
        if not terms.synchronous_overruled:
            return loss, "may lack acknowledged commits"
        loss = replace(loss, sentence=f"{sentence}; {OVERRULED_CAVEAT}")
    if not terms.loss_accepted:
        return loss, "is promoted only if an operator accepts the loss"
    if lost_bytes > terms.max_loss_bytes:
        return loss, f"would lose more than {size(terms.max_loss_bytes)}: {amount}"
    return loss, None


def _reach(rank: CandidateRank, positions: Mapping[NodeName, Lsn], terms: ElectionTerms) -> Lsn:
    """Return the WAL position that a standby can reach without the old primary's disk."""
    ends = [rank.position]
    if terms.keeper is not None and terms.from_keeper and terms.keeper.continues(rank.position):
        ends.append(terms.keeper.end)
    if not rank.is_remote:
        ends += [positions[node] for node in terms.remote_sources & positions.keys()]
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
    is_guaranteed = bool(_guarantees_to_honor(memory) and memory.promise and memory.promise.kept)
    if proof and proof.lacks_wal and flushed and not is_guaranteed and has_rebooted(memory, view):
        former[proof.node] = flushed
    return former


def _why_unverified(
    candidate: CandidateRank,
    terms: ElectionTerms,
    guarantees: list[_GuaranteeHolders],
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


def _judge_loss(
    position: Lsn,
    memory: Memory,
    terms: ElectionTerms,
    guarantees: list[_GuaranteeHolders],
    former: Mapping[NodeName, Lsn],
) -> tuple[WalLoss, str | None]:
    """Return the WAL lost by promoting a standby at `position`, and why that is unacceptable.

    The second value is None if the loss is acceptable.
    """
    loss = wal_loss(position, memory, terms.proof, terms)
    reason = _why_loss_too_large(loss, position, memory, terms)
    if loss.nothing:
        return loss, reason
    # Any missing WAL, whether measured or estimated, may contain guaranteed commits.
    is_final = terms.frozen is not None or terms.is_primary_gone
    refusals = [guarantee.refusal(position, is_final=is_final) for guarantee in guarantees]
    shrunken = [
        f"lacks {size(flushed - position)} of WAL up to {flushed}, which {node} once had, as after"
        " a restore from an image"
        for node, flushed in sorted(former.items())
        if position < flushed
    ]
    if (fork := last_fork(memory)) is not None and position < fork:
        # No guarantee of this primary covers the commits that its predecessor acknowledged.
        shrunken.append(f"lacks {size(fork - position)} of WAL from before the last promotion")
    if guarantees:
        refusals = [*shrunken, *refusals]
    elif shrunken and not terms.loss_accepted:
        reason = shrunken[0]
    refusal = next((refusal for refusal in refusals if refusal is not None), None)
    promise = memory.promise
    if refusal is not None and terms.synchronous_overruled:
        return replace(loss, sentence=f"{loss.sentence}; {OVERRULED_CAVEAT}"), reason
    if promise is not None and (promise.void or promise.impostor is not None):
        caveat = WEAKENED_CAVEAT if promise.impostor is None else promise.impostor.sentence
        loss = replace(loss, sentence=f"{loss.sentence}; {caveat}")
        reason = None if reason is None else f"{reason}; {caveat}"
    elif promise is not None and promise.kept is not None and refusal is None and promise.bypasses:
        # Those sessions chose to risk their commits, but a server-wide setting leaves no guarantee.
        bypasses = listed(map(str, promise.bypasses))
        sentence = (
            f"{ACKNOWLEDGED_ARE_SAFE}, but commits of {bypasses} did not wait; {loss.sentence}"
        )
        is_server_wide = any(not (bypass.role or bypass.database) for bypass in promise.bypasses)
        loss = replace(
            loss, sentence=sentence, synchronous_only=not (loss.proven or is_server_wide)
        )
        reason = reason if is_server_wide else None
    elif promise is not None and promise.kept is not None and refusal is None:
        # This needs `refusal is None`: salvage may fail to recover a missing guaranteed commit.
        more = f"; {loss.sentence}" if loss.proven else ""
        lost_bytes = loss.lost_bytes if loss.proven else 0
        sentence = f"{ACKNOWLEDGED_ARE_SAFE}{more}"
        reason, loss = None, WalLoss(lost_bytes, True, sentence, synchronous_only=not loss.proven)
    return loss, refusal or reason


ACKNOWLEDGED_ARE_SAFE = "no commit that waited for synchronous replication is lost"
PEAK_RATE_CAVEAT = " (without max_unseen_writes, failoverd must assume the recent peak WAL rate)"
OVERRULED_CAVEAT = (
    "acknowledged commits may be missing, since an operator passed --overrule-synchronous"
)
WEAKENED_CAVEAT = (
    "acknowledged commits may be missing, since commits did not wait for enough standbys"
)


def _why_loss_too_large(
    loss: WalLoss, position: Lsn, memory: Memory, terms: ElectionTerms
) -> str | None:
    limits_apart = terms.max_unseen_s is not None or terms.unseen_accepted
    was_shut_down = terms.proof is not None and terms.proof.control_state is ControlState.SHUT_DOWN
    is_estimate = not loss.proven and not was_shut_down
    if limits_apart and is_estimate and terms.max_loss_bytes and memory.primary_lsn is not None:
        return _why_lag_or_time_too_large(max(0, memory.primary_lsn - position), memory, terms)
    if is_estimate and terms.accepted_bytes >= (size_to_accept(loss) or 0):
        return None
    if loss.lost_bytes > terms.max_loss_bytes:
        lag_bytes = max(0, (memory.primary_lsn or position) - position)
        is_from_rate = is_estimate and lag_bytes < terms.max_loss_bytes
        would = "may" if is_from_rate else "would"
        return (
            f"{would} lose too much data: {loss.sentence}; the limit set by max_data_loss is"
            f" {size(terms.max_loss_bytes)}{PEAK_RATE_CAVEAT if is_from_rate else ''}"
        )
    if loss.proven or terms.loss_accepted:
        return None
    if terms.max_loss_bytes == 0:
        return f"may lose data, and max_data_loss is 0, which allows no loss: {loss.sentence}"
    return f"may lose any amount of data: {loss.sentence}" if memory.primary_lsn is None else None


def _why_lag_or_time_too_large(lag_bytes: int, memory: Memory, terms: ElectionTerms) -> str | None:
    """Return why promoting a standby could lose too much data, or None if it could not.

    Its lag at the last contact with the primary must be within `max_data_loss`. The time for which
    the primary may have written since then must be within `max_unseen_writes`.
    """
    if lag_bytes > terms.max_loss_bytes:
        return (
            f"would lose too much data: it was {size(lag_bytes)} behind the primary at the last"
            f" contact; the limit set by max_data_loss is {size(terms.max_loss_bytes)}"
        )
    if terms.max_unseen_s is None or terms.unseen_accepted or terms.loss_accepted:
        return None
    unseen_s = unobserved_writing_s(memory, terms.proof, terms)
    if unseen_s is not None and unseen_s <= terms.max_unseen_s:
        return None
    period = "an unknown time" if unseen_s is None else span(unseen_s)
    because = f", because {terms.why_unlimited}" if terms.why_unlimited else ""
    return (
        f"may lose what the primary wrote unseen for {period}"
        f" (max_unseen_writes is {span(terms.max_unseen_s)}){because}"
    )


def remote_sources(memory: Memory, policy: Policy) -> frozenset[NodeName]:
    """Return the nodes outside the primary's site, if their WAL may be salvaged."""
    site = policy.site_of(memory.primary)
    return frozenset(n for n, node in policy.nodes.items() if policy.salvage and node.site != site)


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
    if node.site != policy.site_of(memory.primary) and not terms.may_leave_site:
        return f"is in site {node.site}, and failover.across_sites is manual"
    return terms.passed_over.get(name)


@dataclass(frozen=True, slots=True)
class _GuaranteeHolders:
    """The standbys named in `synchronous_standby_names`, which hold the acknowledged commits.

    `needed` is how many of them must respond before a standby may be promoted.
    """

    description: str
    needed: int
    available: Mapping[NodeName, Lsn]
    promised: frozenset[NodeName] = frozenset()
    keeper: KeptWal | None = None

    def refusal(self, position: Lsn, *, is_final: bool) -> str | None:
        """Return why a standby at this WAL position might lack a synchronous commit, or None.

        Suppose that k of n named standbys must confirm each commit. Then any n-k+1 of them together
        hold every commit, so that many must respond. The candidate must have at least as much WAL
        as each one that responds. Unless the election `is_final`, the positions are still
        advancing, and only a gap before the keeper's WAL counts.
        """
        if len(self.available) < self.needed:
            available = listed(sorted(self.available), "none")
            return (
                f"{self.description}: {self.needed} of these standbys must respond (available:"
                f" {available})"
            )
        furthest = max(self.available.values())
        if self.keeper is not None and position < self.keeper.start < self.keeper.end:
            return f"{self.description}: the keeper's WAL begins only at {self.keeper.start}"
        if is_final and position < furthest:
            return f"{self.description}: one of these standbys has more WAL, up to {furthest}"
        return None


def _guarantees_to_honor(memory: Memory) -> list[SyncGuarantee]:
    """Return each value of `synchronous_standby_names` that a promotion must honor.

    There can be more than one while the setting is changing, because a commit may have been
    acknowledged under the old value or the new one.
    """
    current = memory.promise
    if current is None or current.void:
        return []
    pending = [SyncGuarantee(current.pending, current.synchronous)] if current.pending else []
    return [*reversed(current.history), *pending]


def _configured_holders(
    memory: Memory, policy: Policy, positions: Mapping[NodeName, Lsn], keeper: KeptWal | None
) -> _GuaranteeHolders:
    """Return the receivers that `strict` could have named on a primary that was never seen."""
    assert memory.primary is not None
    receivers = sorted(strict_receivers(policy, memory.primary))
    standbys, keeper = set(receivers) - {KEEPER}, keeper if KEEPER in receivers else None
    available = {node: positions[node] for node in standbys & positions.keys()}
    available |= {} if keeper is None else {KEEPER: keeper.end}
    description = (
        "may lack acknowledged commits, since each had to reach only"
        f" {policy.synchronous_count} of {listed(receivers)}"
    )
    needed = max(1, len(receivers) - policy.synchronous_count + 1)
    return _GuaranteeHolders(description, needed, available, frozenset(standbys), keeper)


def _guarantee_holders(
    promise: SyncGuarantee,
    view: ClusterView,
    memory: Memory,
    positions: Mapping[NodeName, Lsn],
    keeper: KeptWal | None,
) -> _GuaranteeHolders | None:
    assert memory.primary is not None
    requirement = parse_setting(promise.standby_names)
    if requirement is None:
        return None
    names = {n: memory.name_on_primary(n).lower() for n in view.nodes if n != memory.primary}
    # Count nodes, not names, because several standbys can share an application name.
    promised = {node for node, name in names.items() if requirement.covers(name)}
    named = promise.synchronous if "*" in requirement.names else requirement.names
    primary_names = {memory.primary.lower(), memory.name_on_primary(memory.primary).lower()}
    unknown = {name.lower() for name in named} - set(names.values()) - primary_names
    receivers = sorted({*promised, *(KEEPER if is_keeper(name) else name for name in unknown)})
    description = (
        "may lack acknowledged commits, since synchronous_standby_names ="
        f" '{promise.standby_names}' requires each commit to reach only {requirement.count} of"
        f" {listed(receivers)}"
    )
    available = {node: positions[node] for node in promised if node in positions}
    # A keeper that has lost WAL has another name, so the name in the setting stays unknown.
    keeper = keeper if keeper is not None and keeper.name in unknown else None
    if keeper is not None:
        available[KEEPER] = keeper.end
    total = len(promised) + len(unknown)
    needed = max(1, total - requirement.count + 1)
    return _GuaranteeHolders(description, needed, available, frozenset(promised), keeper)
