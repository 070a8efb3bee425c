"""Choose the value of `synchronous_standby_names` for `synchronous: managed` and `strict` (rule 5).

The value is ANY k of the receivers that keep up. `managed` lowers k when too few do, and `strict`
never does. A failover must hear from the named receivers, so one that is away is left out where
possible. But the keeper is never named without the standbys: it disappears with the daemon, which
could then not name a standby that has returned.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from failoverd.core.facts.cluster import NodeName
from failoverd.core.facts.keeper import KEEPER
from failoverd.core.failover.kept_wal import keeper_name
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.text import sql_identifier


def is_strict(machine: Machine, policy: Policy) -> bool:
    """Return whether commits must wait rather than become asynchronous."""
    return policy.synchronous_strict and machine.relaxed is None


def sync_setting(
    machine: Machine, policy: Policy, primary: NodeName, available: Collection[NodeName]
) -> str:
    """Return the setting for `primary`, given the available standbys and possibly KEEPER."""
    promotable = [n for n, node in sorted(policy.nodes.items()) if n != primary and not node.never]
    standbys = [node for node in promotable if node in available]
    keeper = [name] if policy.keeper and (name := keeper_name(machine)) else []
    has_keeper = bool(keeper) and KEEPER in available
    count, receivers = policy.synchronous_count, len(standbys) + has_keeper
    if not is_strict(machine, policy):
        count = min(count, receivers)
    if len(standbys) < count:
        standbys = promotable
    names = [machine.memory.name_on_primary(node) for node in standbys]
    names += keeper if has_keeper or receivers < count else []
    # A strict primary without any receiver waits for a name that nobody uses.
    return format_setting(count, names or ["failoverd_no_standby"])


def setting_at_promotion(machine: Machine, policy: Policy, candidate: NodeName) -> str | None:
    """Return the setting that a standby must have when it is promoted, or None to leave its own.

    No standby streams from it yet. The keeper can acknowledge its first commit.
    """
    if not policy.synchronous_managed:
        return None
    is_ready = machine.keeper_frozen is not None or not machine.in_procedure
    return sync_setting(machine, policy, candidate, [KEEPER] if is_ready else [])


def format_setting(count: int, names: Sequence[str]) -> str:
    return f"ANY {count} ({', '.join(map(sql_identifier, names))})" if count and names else ""
