"""Choose the value of `synchronous_standby_names` for `synchronous: managed` and `strict` (rule 5).

The value is ANY k of the receivers that keep up. `managed` lowers k when too few do, and `strict`
never does. A failover must hear from the named receivers, so a standby that is away is left out
where possible. But the keeper is never named without a standby: it can be lost together with the
daemon, which could then not name a standby that has returned. The standbys that went away last
therefore stay named. So does the keeper while its WAL can be read, as it then blocks no failover.

`synchronous_from: other_site` leaves out the receivers in the primary's site. `managed` names them
again while too few others keep up.
"""

import re
from collections.abc import Collection, Sequence

from failoverd.core.facts.keeper import KEEPER, KeeperState, is_keeper
from failoverd.core.facts.sync_guarantee import parse_setting
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.kept_wal import keeper_name, observed_keeper
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.text import sql_identifier

NOBODY = "failoverd_no_standby"
"""A name that no receiver has, for which a strict primary without any receiver waits.

Like a keeper's name, it also marks a value as failoverd's (default_replication.py).
"""


def is_strict(machine: Machine, policy: Policy) -> bool:
    """Return whether commits must wait rather than become asynchronous."""
    return policy.synchronous_strict and machine.relaxed is None


def may_lower_setting(machine: Machine, policy: Policy) -> bool:
    """Return whether failoverd lets commits wait for fewer receivers when too few are left."""
    return policy.synchronous_managed and not is_strict(machine, policy)


def sync_setting(
    machine: Machine, policy: Policy, primary: NodeName, available: Collection[NodeName]
) -> str:
    """Return the setting for `primary`, given the available standbys and possibly KEEPER."""
    promotable = [n for n, node in sorted(policy.nodes.items()) if n != primary and not node.never]
    if not (promotable or policy.synchronous_strict):
        return ""  # No standby could use the keeper's WAL, so waiting for it protects nothing.
    keeper = [name] if policy.keeper and (name := keeper_name(machine)) else []
    remote = remote_receivers(policy, primary)
    is_enough = len(remote.intersection(available)) >= policy.synchronous_count
    if policy.synchronous_from_other_site and (is_enough or is_strict(machine, policy)):
        promotable = [node for node in promotable if node in remote]
        keeper = keeper if KEEPER in remote else []
    standbys = [node for node in promotable if node in available]
    has_keeper = bool(keeper) and KEEPER in available
    count, receivers = policy.synchronous_count, len(standbys) + has_keeper
    if not is_strict(machine, policy):
        count = min(count, receivers)
    if len(standbys) < count:
        recent = [node for node in promotable if node in standbys or _was_in_use(machine, node)]
        standbys = recent if min(len(recent), receivers) >= count else promotable
    names = [machine.memory.name_on_primary(node) for node in standbys]
    names += keeper if has_keeper or receivers < count or observed_keeper(machine) else []
    needs_mark = policy.synchronous_by_default and not any(map(is_keeper, names))
    return format_setting(count, [*names, NOBODY] if needs_mark or not names else names)


def _was_in_use(machine: Machine, node: NodeName) -> bool:
    """Return whether the node is the primary that is being replaced, or its commits wait for it."""
    memory = machine.memory
    required = parse_setting(memory.promise.standby_names) if memory.promise else None
    is_named = required is not None and required.covers(memory.name_on_primary(node))
    return is_named or node == memory.primary


def remote_receivers(policy: Policy, primary: NodeName) -> frozenset[NodeName]:
    """Return the nodes, and possibly KEEPER, that could acknowledge commits in another site."""
    sites = {name: node.site for name, node in policy.nodes.items() if not node.never}
    sites |= {KEEPER: policy.own_site} if policy.keeper else {}
    return frozenset(name for name, site in sites.items() if site != policy.site_of(primary))


def strict_receivers(policy: Policy, primary: NodeName) -> frozenset[NodeName]:
    """Return the nodes, and possibly KEEPER, for which `strict` may let `primary` wait."""
    if policy.synchronous_from_other_site:
        return remote_receivers(policy, primary)
    standbys = [name for name, node in policy.nodes.items() if name != primary and not node.never]
    return frozenset([*standbys, KEEPER] if policy.keeper else standbys)


def would_wait_without(
    machine: Machine,
    policy: Policy,
    successor: NodeName,
    absent: Collection[NodeName],
    *,
    at_once: bool = False,
) -> bool:
    """Return whether `strict` would let commits on a new primary wait for the `absent` nodes.

    With `at_once`, a keeper counts for as long as it has any room.
    """
    others = strict_receivers(policy, successor).difference(absent)
    count = sum(_could_acknowledge(machine, receiver, at_once=at_once) for receiver in others)
    return is_strict(machine, policy) and count < policy.synchronous_count


def _could_acknowledge(machine: Machine, receiver: NodeName, *, at_once: bool) -> bool:
    """Return whether nothing known keeps a standby or the keeper from following a new primary."""
    if receiver != KEEPER:
        return machine.view.report(receiver).is_standby
    if machine.view.is_replication_password_refused:
        return False
    keeper = machine.keeper_seen
    if keeper is None:
        return True
    is_stopped = keeper.state in (KeeperState.FULL, KeeperState.FAILING)
    return not (is_stopped or (keeper.lacks_room and not at_once))


def has_fallen_back(machine: Machine, policy: Policy, setting: str) -> bool:
    """Return whether commits can be acknowledged within the site, despite `synchronous_from`."""
    required, primary = parse_setting(setting), machine.memory.primary
    if not policy.synchronous_from_other_site or required is None or primary is None:
        return False
    names = {
        keeper_name(machine) if node == KEEPER else machine.memory.name_on_primary(node).lower()
        for node in remote_receivers(policy, primary)
    }
    return "*" in required.names or len(set(required.names) - {*names, NOBODY}) >= required.count


def setting_at_promotion(machine: Machine, policy: Policy, candidate: NodeName) -> str | None:
    """Return the setting that a standby must have when it is promoted, or None to leave its own.

    No standby streams from it yet, so the keeper acknowledges its first commit. Without the keeper,
    that commit waits until another frozen standby has been repointed.
    """
    if not policy.synchronous_managed:
        return None
    is_ready = machine.keeper_frozen is not None or not machine.in_procedure
    followers = machine.frozen if machine.in_procedure else machine.standbys(policy)
    available = [*followers] if may_lower_setting(machine, policy) else []
    return sync_setting(machine, policy, candidate, [*available, KEEPER] if is_ready else available)


def first_commit_waits(machine: Machine, policy: Policy, candidate: NodeName) -> bool:
    """Return whether a promoted standby can commit only once another standby follows it."""
    if is_strict(machine, policy):
        return KEEPER not in strict_receivers(policy, candidate)
    required = parse_setting(setting_at_promotion(machine, policy, candidate) or "")
    return required is not None and sum(map(is_keeper, required.names)) < required.count


def format_setting(count: int, names: Sequence[str]) -> str:
    return f"ANY {count} ({', '.join(map(sql_identifier, names))})" if count and names else ""


def is_in_own_format(setting: str) -> bool:
    """Return whether a value is spelled exactly as `format_setting` spells it."""
    return re.fullmatch(r'ANY \d+ \("[^"]+"(, "[^"]+")*\)', setting) is not None
