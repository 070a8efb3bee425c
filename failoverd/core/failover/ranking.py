"""Rank the eligible standbys, and explain why one ranks below another.

The standby that has received the most WAL wins, since it holds the most acknowledged commits. Ties
are broken in this order: a standby that the others can follow, a synchronous standby, the same
collations as the old primary, more of its logical slots, less WAL to replay (in steps of 16 MB),
streaming directly from the primary, a higher `priority`, and finally the name. A deliberately
delayed standby ranks after the others, and one that would stay read-only ranks last. Their
extra WAL is salvaged. So is that of a standby in another site, which therefore wins only if its WAL
cannot be copied.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, ServerFacts
from failoverd.core.facts.logical_slots import logical, obstacle_to
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.eligibility import READ_ONLY, limits_below, stays_read_only
from failoverd.core.policy import Policy

BACKLOG_STEP_BYTES = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class CandidateRank:
    name: NodeName
    position: Lsn
    is_read_only: bool
    delayed: bool
    stranded: int
    """How many standbys could not follow this one, because of a lower `max_connections` or such."""
    promised: bool
    """Whether `synchronous_standby_names` covers this standby.

    If that setting covers no standby at all, this is true for every standby.
    """
    sorts_alike: bool
    """Whether the standby has the same collation versions as the old primary.

    This matters until the next comparison has shown whether those collations are in use.
    """
    backlog_bytes: int
    """WAL received but not yet replayed. A promotion must replay it first."""
    cascades: bool
    priority: int
    lost_slots: int = 0
    """How many of the old primary's logical slots the standby would lack."""
    reach: Lsn = field(default_factory=lambda: Lsn(0))
    """How far its WAL would reach after a copy from the keeper or from another standby."""
    is_remote: bool = False
    had_slot_copy: bool = False
    """Whether a copy of logical slots was tried. Choosing another standby would repeat it."""

    @property
    def backlog_steps(self) -> int:
        return self.backlog_bytes // BACKLOG_STEP_BYTES

    @property
    def key(self) -> tuple[int | NodeName, ...]:
        return (
            2 if self.is_read_only else int(self.delayed),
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
        is_read_only=stays_read_only(name, view, memory),
        delayed=server is not None and server.apply_delay_ms > 0,
        stranded=sum(bool(other and limits_below(other, required)) for other in standbys.values()),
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
    if other.is_read_only and not first.is_read_only:
        return READ_ONLY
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
