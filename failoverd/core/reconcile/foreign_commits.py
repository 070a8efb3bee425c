"""Keep track of the nodes that have accepted writes in the primary's place, or beside it.

A node that someone else has promoted may be a primary until it is fenced, so no other node is
promoted or restarted meanwhile (rule 37). Any such node may also hold acknowledged commits that the
primary lacks, so it rejoins only on a command, or if its WAL shows that it has none (rule 24).
"""

from dataclasses import replace

from failoverd.core.diagnosis.memory import writable_servers
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.facts.cluster import ServerFacts
from failoverd.core.facts.values import NodeName
from failoverd.core.policy import Policy
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine


def update_foreign_commits(machine: Machine, policy: Policy) -> Machine:
    """Update `promoted_nodes` and `unaccounted_nodes` from the latest poll."""
    memory = machine.memory
    if memory.primary is None:
        return machine
    own = {memory.primary, *machine.promotion_requested}
    writers = {n: s for n, s in writable_servers(machine.view, memory).items() if n not in own}
    # A standby that has followed such a node may have acknowledged its commits.
    followers = machine.on_later_timeline if memory.promoted_nodes else ()
    if not (writers or memory.promoted_nodes or memory.unaccounted_nodes):
        return machine
    # A node that has missed the last failover takes the primary's own timeline number.
    promoted = {node for node, server in writers.items() if server.timeline >= memory.timeline}
    promoted |= {node for node in memory.promoted_nodes if _may_be_primary(machine, node, policy)}
    unaccounted = {n for n, s in writers.items() if _begins_to_commit(machine, n, s, policy)}
    unaccounted |= {
        n for n in (*memory.unaccounted_nodes, *followers) if not _is_returning(machine, n)
    }
    memory = replace(
        memory,
        promoted_nodes=frozenset(promoted - own),
        unaccounted_nodes=frozenset(unaccounted - {memory.primary}),
    )
    return replace(machine, memory=memory)


def _may_be_primary(machine: Machine, node: NodeName, policy: Policy) -> bool:
    is_ruled_out = machine.kept_out(node) or machine.view.report(node).is_standby
    return node in policy.nodes and not is_ruled_out


def _begins_to_commit(
    machine: Machine, node: NodeName, server: ServerFacts, policy: Policy
) -> bool:
    """Return whether this probe is the first to show the node writable, and no decision covers it.

    A fenced primary that runs again has no receiver, so its synchronous commits only wait. Its
    asynchronous ones count toward its failover's loss, which only `unmanaged` permits.
    """
    job, memory = machine.jobs.get(node), machine.memory
    if memory.writable_since.get(node) != server.seen_at or (job and job.job is Job.OWED_FENCE):
        return False
    if job is None or not machine.kept_out(node):
        return True
    if server.timeline > memory.timeline and job.job is not Job.OWED_GUARD:
        return True
    return policy.synchronous_managed and not server.synchronous_standby_names


def _is_returning(machine: Machine, node: NodeName) -> bool:
    """Return whether the node follows the primary, or its data is being replaced anyway."""
    job = machine.jobs.get(node)
    is_rejoining = job is not None and job.job is Job.REJOINING and job.returns_to is None
    return is_rejoining or streams_on(machine.view.server(node), machine.memory)


def may_hold_unaccounted_commits(machine: Machine, node: NodeName) -> bool:
    """Return whether overwriting the node could lose commits whose loss nobody has accepted."""
    job, memory = machine.jobs.get(node), machine.memory
    if node not in memory.unaccounted_nodes or (job is not None and job.is_stranded):
        return False
    divergence = machine.divergence_of(node, memory.primary)
    return divergence is None or bool(divergence.commits) or not divergence.is_final
