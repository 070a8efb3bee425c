"""Detect a primary that was restored from a snapshot, by comparing it with its standbys (rule 23).

A primary sends only WAL that it has flushed, so no standby can be ahead of it on its own timeline.
If one is, the primary has lost part of its history and is now writing another. Both histories have
the same timeline number, so neither PostgreSQL nor pg_rewind can tell them apart.

Each node may then hold the only copy of some commits. To rule out a mere difference in timing, the
probe of the standby must have ended before the probe of the primary began.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView, NodeName
from failoverd.core.policy import Policy

UNFLUSHED_BYTES = 16 << 20
"""The most WAL that a power cut can lose, because PostgreSQL flushes every full segment."""


def rewound_bytes(before: Memory, after: Memory) -> int:
    """Return how many bytes the primary's WAL position moved backwards, as after a restore.

    Return 0 if the distance may be unflushed WAL that was lost in a crash.
    """
    if before.primary_lsn is None or after.primary_lsn is None:
        return 0
    distance = before.primary_lsn - after.primary_lsn
    is_same = (before.primary, before.timeline) == (after.primary, after.timeline)
    flushed = None if before.primary is None else before.flushed.get(before.primary)
    was_flushed = bool(flushed and after.primary_lsn < flushed)
    return distance if is_same and (was_flushed or distance > UNFLUSHED_BYTES) else 0


def detect_forks(
    memory: Memory, view: ClusterView, policy: Policy, busy: Collection[NodeName]
) -> Memory:
    """Record each standby that has replayed WAL which the primary no longer has.

    That shows that the primary was restored to an earlier state. The nodes in `busy` are skipped:
    they are still being repointed or rejoined, and may hold WAL of an earlier primary.
    """
    primary = None if memory.primary is None else view.report(memory.primary)
    server = None if primary is None else primary.server
    if primary is None or server is None or server.written_lsn is None:
        return memory
    if server.timeline != memory.timeline or memory.is_of_another_cluster(server):
        return memory
    forks = {
        node: (
            f"has replayed WAL up to {replay.position}, but the WAL of {primary.name} later ended"
            f" at {server.written_lsn}, so {primary.name} was restored to an earlier state"
        )
        for node, replay in memory.replay_stands.items()
        if replay.position > server.written_lsn
        # The standby's probe must have ended before the primary's began.
        and replay.since + policy.timeout_s < primary.began_at
        and memory.standby_timelines.get(node) == memory.timeline
        and (standby := view.server(node)) is not None
        and standby.in_recovery
        and not memory.is_of_another_cluster(standby)
        and node not in busy
        and node not in memory.forked
    }
    return replace(memory, forked={**memory.forked, **forks}) if forks else memory


def forks_after_adopting(
    memory: Memory, primary: NodeName, nodes: Collection[NodeName]
) -> Mapping[NodeName, str]:
    """Return the nodes whose WAL conflicts with that of a newly adopted primary.

    Usually these are the nodes that conflicted with the previous primary. If the adopted node was
    one of them, its history is now the valid one. The sides then swap: the nodes that agreed with
    the previous primary are returned.
    """
    if primary not in memory.forked:
        return memory.forked
    why = (
        f"may have WAL that {primary} lacks, because their WAL histories diverged when a server was"
        " restored to an earlier state"
    )
    return {node: why for node in nodes if node not in memory.forked}


def fork_advice(node: NodeName) -> str:
    """Return advice on choosing between a restored primary's data and its standbys' data."""
    return (
        "choose which server's data to keep (docs/data-loss.md). To discard the commits that only"
        f" {node} has: failoverd rejoin {node}"
    )
