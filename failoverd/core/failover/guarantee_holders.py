"""Find the standbys that are known to hold every acknowledged synchronous commit."""

from collections.abc import Mapping
from dataclasses import dataclass

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.keeper import KEEPER, KeptWal, is_keeper
from failoverd.core.facts.sync_guarantee import SyncGuarantee, parse_setting
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.failover.sync_setting import NOBODY, strict_receivers
from failoverd.core.policy import Policy
from failoverd.text import listed


@dataclass(frozen=True, slots=True)
class GuaranteeHolders:
    """The standbys named in `synchronous_standby_names`, which hold the acknowledged commits.

    `needed` is how many of them must respond before a standby may be promoted.
    """

    description: str
    needed: int
    available: Mapping[NodeName, Lsn]
    promised: frozenset[NodeName] = frozenset()
    keeper: KeptWal | None = None
    may_count_twice: frozenset[NodeName] = frozenset()
    """The standbys that may have acknowledged a commit alone, through several WAL senders."""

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
        if silent := self.may_count_twice - self.available.keys():
            return (
                f"{self.description}: {listed(sorted(silent))} must respond, because a standby"
                " without a replication slot can count twice"
            )
        furthest = max(self.available.values())
        if self.keeper is not None and position < self.keeper.start < self.keeper.end:
            return f"{self.description}: the keeper's WAL begins only at {self.keeper.start}"
        if is_final and position < furthest:
            holder = min(node for node, end in self.available.items() if end == furthest)
            return f"{self.description}: {holder} has more WAL, up to {furthest}"
        return None


def guarantees_to_honor(memory: Memory) -> list[SyncGuarantee]:
    """Return each value of `synchronous_standby_names` that a promotion must honor.

    There can be more than one while the setting is changing, because a commit may have been
    acknowledged under the old value or the new one.
    """
    current = memory.promise
    if current is None or current.void:
        return []
    pending = [SyncGuarantee(current.pending, current.synchronous)] if current.pending else []
    return [*reversed(current.history), *pending]


def configured_holders(
    memory: Memory, policy: Policy, positions: Mapping[NodeName, Lsn], keeper: KeptWal | None
) -> GuaranteeHolders:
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
    twice = _may_count_twice(standbys, policy.synchronous_count, memory, policy)
    return GuaranteeHolders(description, needed, available, frozenset(standbys), keeper, twice)


def guarantee_holders(
    promise: SyncGuarantee,
    view: ClusterView,
    memory: Memory,
    policy: Policy,
    positions: Mapping[NodeName, Lsn],
    keeper: KeptWal | None,
) -> GuaranteeHolders | None:
    assert memory.primary is not None
    requirement = parse_setting(promise.standby_names)
    if requirement is None:
        return None
    names = {n: memory.name_on_primary(n).lower() for n in view.nodes if n != memory.primary}
    # Count nodes, not names, because several standbys can share an application name.
    promised = {node for node, name in names.items() if requirement.covers(name)}
    named = promise.synchronous if "*" in requirement.names else requirement.names
    primary_names = {memory.primary.lower(), memory.name_on_primary(memory.primary).lower()}
    unknown = {name.lower() for name in named} - {*names.values(), *primary_names, NOBODY}
    receivers = sorted({*promised, *(KEEPER if is_keeper(name) else name for name in unknown)})
    description = (
        "may lack acknowledged commits, since synchronous_standby_names ="
        f" '{promise.standby_names}' requires each commit to reach only {requirement.count} of"
        f" {listed(receivers, 'none')}"
    )
    available = {node: positions[node] for node in promised if node in positions}
    # A keeper that has lost WAL has another name, so the name in the setting stays unknown.
    keeper = keeper if keeper is not None and keeper.name in unknown else None
    if keeper is not None:
        available[KEEPER] = keeper.end
    total = len(promised) + len(unknown)
    needed = max(1, total - requirement.count + 1)
    twice = _may_count_twice(promised, requirement.count, memory, policy)
    return GuaranteeHolders(description, needed, available, frozenset(promised), keeper, twice)


def _may_count_twice(
    standbys: set[NodeName], count: int, memory: Memory, policy: Policy
) -> frozenset[NodeName]:
    """Return the standbys that may have been a quorum by themselves (rule 5l).

    PostgreSQL counts WAL senders, and only a slot keeps a standby from reconnecting before its
    previous sender has ended. That can happen between two polls. An operator's own setting is
    taken at its word, so that an upgrade of failoverd blocks no failover.
    """
    is_possible = count > 1 and policy.synchronous_managed
    return frozenset(standbys - memory.single_senders if is_possible else ())
