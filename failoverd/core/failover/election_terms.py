"""The terms under which an election is held."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import FenceProof, Frozen
from failoverd.core.facts.keeper import KeptWal
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.eligibility import stays_read_only, why_unfit
from failoverd.core.policy import Policy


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
    needs_guarantee: bool = False
    """Whether the loss limits are off, because failoverd manages synchronous replication."""
    keeper: KeptWal | None = None
    """The keeper's WAL on the old primary's history, or None if it is not available."""
    from_keeper: bool = False
    """Whether the WAL that the chosen standby lacks can still be copied from the keeper."""
    salvaged: NodeName | None = None
    """A standby whose WAL was read to its end after a copy, so that its position is known."""
    may_leave_site: bool = True
    wal_sources: frozenset[NodeName] = frozenset()
    """The standbys whose WAL can still be copied to a standby that is preferred to them."""
    passed_over: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Like `kept_out`, but the WAL positions of these standbys still count for rule 5."""
    slots_copied_to: NodeName | None = None
    divergences: Mapping[NodeName, Divergence] = field(default_factory=dict[NodeName, Divergence])
    """The WAL that former primaries were found to have written on their own."""
    is_primary_gone: bool = False
    """Whether no standby can receive more WAL, even before it is frozen."""


def wal_sources(view: ClusterView, memory: Memory, policy: Policy) -> frozenset[NodeName]:
    """Return the standbys that should hand over their WAL instead of winning with it.

    They are in another site than the primary, are unfit, or would stay read-only.
    """
    site = policy.site_of(memory.primary)
    return frozenset(
        name
        for name, node in policy.nodes.items()
        if policy.salvage and name != memory.primary
        if node.site != site or why_unfit(name, memory) or stays_read_only(name, view, memory)
    )
