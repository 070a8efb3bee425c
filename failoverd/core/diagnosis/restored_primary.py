"""Detect a restored server, and the nodes that have commits which it lacks (rules 23 and 31).

A primary was restored if its timeline or its timeline history changes without a promotion by
failoverd, or if it loses WAL that it had flushed. What was known until then is kept as a `Restore`,
and each node is compared with the point at which the two histories branch. Timeline numbers prove
nothing, because a restore that sees no later history file uses a number again.

A snapshot keeps even its history, so neither PostgreSQL nor pg_rewind can find the branch point.
But a primary sends only WAL that it has flushed, so a standby that is ahead of it shows a restore,
unless an unbroken monitoring session proves that the standby got that WAL elsewhere.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from failoverd.core.diagnosis.memory import Memory, Restore
from failoverd.core.diagnosis.restores import SMALLEST_PAGE_BYTES
from failoverd.core.facts.cluster import ClusterView, NodeReport, ServerFacts
from failoverd.core.facts.divergence import fork_point, lineage
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.core.policy import Policy

UNFLUSHED_BYTES = 16 << 20
"""The most WAL that a power cut can lose, because PostgreSQL flushes every full segment."""


@dataclass(frozen=True, slots=True)
class Jobs:
    """The nodes that have pending work, by what that says about their WAL."""

    busy: Collection[NodeName]
    replaced: Collection[NodeName]
    quarantined: Collection[NodeName]
    stranded: Collection[NodeName]


def rewound_bytes(before: Memory, after: Memory) -> int:
    """Return how many bytes the primary's WAL position moved backwards, as after a restore.

    Return 0 if the distance may be unflushed WAL that was lost in a crash.
    """
    if before.primary_lsn is None or after.primary_lsn is None:
        return 0
    distance = before.primary_lsn - after.primary_lsn
    is_same = before.primary == after.primary and not after.is_primary_abandoned
    flushed = None if before.primary is None else before.flushed.get(before.primary)
    was_flushed = bool(flushed and after.primary_lsn < flushed)
    return distance if is_same and (was_flushed or distance > UNFLUSHED_BYTES) else 0


def detect_forks(
    before: Memory, memory: Memory, view: ClusterView, policy: Policy, jobs: Jobs, *, is_held: bool
) -> Memory:
    """Record a restore, and each node whose WAL conflicts with the primary's since then.

    `before` is the memory without this view. A restore is forgotten once every node is known to
    follow it, except during a hold.
    """
    if memory.primary is None or memory.is_primary_abandoned:
        return memory
    primary = view.report(memory.primary)
    server = primary.server if primary.began_at > memory.primary_since else None
    if server is None or server.written_lsn is None or memory.is_of_another_cluster(server):
        return memory
    is_news = server.history is not None or memory.timeline != before.timeline
    if is_news and server.timeline == memory.timeline and server.history != memory.history:
        memory = replace(memory, history=server.history)
    ahead = dict(_standbys_ahead(memory, view, jobs))
    memory = _with_followers(memory, server, view)
    strays = {
        node: f"has replayed WAL that {primary.name} did not write, perhaps from its archive"
        for node in ahead
        if memory.followed_sessions.get(node) == server.session_since
    }
    memory, restore = _with_forks(memory, strays), memory.restore
    if restore is None and (ahead.keys() - strays or _has_other_history(before, server)):
        restore = replace(_former_state(before, server.written_lsn, policy), was_announced=is_held)
    if restore is None:
        return _with_forks(memory, dict(_stranded_beyond_branch(memory, view, jobs)))
    restore = _with_branch(restore, server, server.written_lsn)
    memory, restore = _compare_nodes(_with_forks(memory, ahead), restore, server, view, jobs)
    is_open = restore.unchecked.union(memory.forked) & policy.nodes.keys()
    is_kept = is_held or is_open or server.timeline < memory.timeline
    return replace(memory, restore=restore if is_kept else None)


def _with_followers(memory: Memory, primary: ServerFacts, view: ClusterView) -> Memory:
    """Record the standbys that stream without being ahead during the primary's present session."""
    since, written = primary.session_since, primary.written_lsn
    followers = {
        node: since
        for node, report in view.nodes.items()
        if since and memory.followed_sessions.get(node) != since
        if (standby := report.server) and standby.streams and standby.seen_at > since
        if standby.received_lsn and written and standby.received_lsn <= written
    }
    if not followers:
        return memory
    return replace(memory, followed_sessions={**memory.followed_sessions, **followers})


def _with_forks(memory: Memory, forks: Mapping[NodeName, str]) -> Memory:
    return replace(memory, forked={**forks, **memory.forked}) if forks else memory


def _has_other_history(before: Memory, server: ServerFacts) -> bool:
    assert before.primary is not None
    flushed, written = before.flushed.get(before.primary), server.written_lsn
    return (
        before.timeline not in (0, server.timeline)
        or (None not in (before.history, server.history) and before.history != server.history)
        or bool(flushed and written and written < flushed)
    )


def _former_state(before: Memory, written: Lsn, policy: Policy) -> Restore:
    return Restore(
        branch=written,
        is_exact=False,
        unchecked=frozenset(node for node in policy.nodes if node != before.primary),
        timeline=before.timeline,
        history=before.history,
        position=before.primary_lsn,
        flushed=before.flushed,
        promise=before.promise,
        slots=before.slots,
        required=before.required,
        keep_from=before.keep_from,
    )


def _with_branch(restore: Restore, server: ServerFacts, written: Lsn) -> Restore:
    """Find the branch point in the server's history, or else lower the bound on it."""
    if server.history is None:
        is_lower = written < restore.branch
        return replace(restore, branch=written, is_exact=False) if is_lower else restore
    parents = restore.history
    if parents is None:
        parents = tuple(entry for entry in server.history if entry[0] < restore.timeline)
    former, present = lineage(restore.timeline, parents), lineage(server.timeline, server.history)
    fork = written if former == present else fork_point(former, present) or Lsn(0)
    if former != present and fork in dict(server.history).values():
        return replace(restore, branch=fork, is_exact=True)
    return replace(restore, branch=min(restore.branch, written, fork), is_exact=False)


def _compare_nodes(
    memory: Memory, restore: Restore, primary: ServerFacts, view: ClusterView, jobs: Jobs
) -> tuple[Memory, Restore]:
    """Sort the unchecked nodes into those beyond the branch point and those that can follow."""
    assert memory.primary is not None
    forked, cleared = dict(memory.forked), set[NodeName]()
    for report in map(view.report, sorted(restore.unchecked.union(forked))):
        node, server = report.name, report.server
        if server and server.streams and server.timeline == primary.timeline > restore.timeline:
            cleared.add(node)
            forked.pop(node, None)
            continue
        end, is_final = _end_in_former_history(report, memory, restore, jobs)
        if end > restore.branch:
            forked.setdefault(
                node,
                f"has WAL up to {end}, but {memory.primary} was restored to an earlier state",
            )
        elif is_final and primary.history is not None:
            cleared.add(node)
    unchecked = restore.unchecked.difference(cleared, forked)
    return replace(memory, forked=forked), replace(restore, unchecked=unchecked)


def _end_in_former_history(
    report: NodeReport, memory: Memory, restore: Restore, jobs: Jobs
) -> tuple[Lsn, bool]:
    """Return how much of the former history a node has, and whether it can have no more."""
    assert memory.primary is not None
    node, server = report.name, report.server
    flushed = restore.flushed.get(node, Lsn(0))
    is_left_out = node in jobs.replaced
    if is_left_out or memory.standby_timelines.get(node, restore.timeline) < restore.timeline:
        # Whatever it has beyond the last promotion was already given up by that failover.
        return max([flushed, *(end for _, end in restore.history or ())]), True
    if server is None or not server.in_recovery or memory.is_of_another_cluster(server):
        return flushed, False
    is_current = server.seen_at >= memory.writable_since[memory.primary]
    if server.streams and not restore.is_exact:
        return flushed, is_current  # What it receives now is the restored primary's WAL.
    return max(flushed, _last_record_end(server)), is_current and not server.is_replaying


def _last_record_end(standby: ServerFacts) -> Lsn:
    """Return the standby's position, without a record of which it may have only the first part."""
    received = standby.received_lsn
    is_complete = received is not None and received.bytes % SMALLEST_PAGE_BYTES
    return (received if is_complete else standby.replayed_lsn) or Lsn(0)


def _standbys_ahead(
    memory: Memory, view: ClusterView, jobs: Jobs
) -> Iterator[tuple[NodeName, str]]:
    """Yield the standbys that have replayed more of the primary's timeline than it has written."""
    assert memory.primary is not None
    primary = view.report(memory.primary)
    server = primary.server
    if server is None or server.written_lsn is None or server.timeline != memory.timeline:
        return
    for node, replay in memory.replay_stands.items():
        if (
            replay.position > server.written_lsn
            # The standby's probe must have ended before the primary's began.
            and replay.confirmed_at is not None
            and replay.confirmed_at <= primary.began_at
            and memory.standby_timelines.get(node) == memory.timeline
            and (standby := view.server(node)) is not None
            and standby.in_recovery
            and not memory.is_of_another_cluster(standby)
            # After a failover, a node with a job may hold WAL of an earlier primary.
            and (node not in jobs.busy or node in jobs.stranded)
            and node not in memory.forked
        ):
            yield (
                node,
                (
                    f"has replayed WAL up to {replay.position}, but the WAL of {primary.name} later"
                    f" ended at {server.written_lsn}, so {primary.name} was restored to an"
                    " earlier state"
                ),
            )


def _stranded_beyond_branch(
    memory: Memory, view: ClusterView, jobs: Jobs
) -> Iterator[tuple[NodeName, str]]:
    """Yield the standbys that only seem to lag, because the journal has missed a restore."""
    for report in map(view.report, jobs.stranded):
        server, facts, primary = report.server, report.host.facts, view.server(memory.primary)
        if server is None or facts is None or primary is None or primary.written_lsn is None:
            continue
        seen_on = memory.standby_timelines.get(report.name, facts.control_timeline)
        ends = dict(memory.history or ())
        if primary.seen_at > server.seen_at and not server.streams:
            ends[primary.timeline] = primary.written_lsn
        end = ends.get(max(seen_on, facts.control_timeline))
        if end is not None and _last_record_end(server) > end:
            yield report.name, f"has WAL beyond {end} that {memory.primary} lacks"


def detect_other_restores(
    memory: Memory, view: ClusterView, jobs: Jobs, promoted: Collection[NodeName]
) -> Memory:
    """Record the other nodes that were restored. Those that failoverd has `promoted` were not."""
    restored = _restored_others(memory, view, jobs) if memory.primary else ()
    return _with_forks(memory, {node: why for node, why in restored if node not in promoted})


def _restored_others(
    memory: Memory, view: ClusterView, jobs: Jobs
) -> Iterator[tuple[NodeName, str]]:
    """Yield the nodes other than the primary on which someone has restored a backup.

    Unlike a node that was merely promoted, such a node has left WAL behind that it once had.
    """
    for node, report in view.nodes.items():
        if node == memory.primary or node in memory.forked:
            continue
        server, facts = report.server, report.host.facts
        is_fenced = node in jobs.quarantined
        is_restored = is_fenced and facts is not None and facts.is_restoring
        if server is not None and server.history and not memory.is_of_another_cluster(server):
            timeline, branch = server.history[-1]
            ends = dict(memory.history or ())
            if node in memory.flushed:
                ends[memory.timeline] = memory.flushed[node]
            had_that_wal = is_fenced or node in memory.flushed
            is_restored |= had_that_wal and branch < ends.get(timeline, branch)
        if is_restored:
            yield node, "was restored from a backup, and has a history of its own"


def forks_after_adopting(
    memory: Memory, primary: NodeName, nodes: Collection[NodeName]
) -> Mapping[NodeName, str]:
    """Return the nodes whose WAL conflicts with that of a newly adopted primary.

    Usually these are the nodes that conflicted with the previous primary. If the adopted node was
    one of them, its history is now the valid one. The sides then swap: the nodes that agreed with
    the previous primary are returned.
    """
    if primary not in memory.forked:
        restore = None if memory.is_primary_abandoned else memory.restore
        unchecked = sorted(restore.unchecked - {primary}) if restore else []
        return {**dict.fromkeys(unchecked, "may have WAL from before a restore"), **memory.forked}
    why = (
        f"may have WAL that {primary} lacks, because their WAL histories diverged when a server was"
        " restored to an earlier state"
    )
    return {node: why for node in nodes if node not in memory.forked}


def with_former_history(memory: Memory) -> Memory:
    """Return what was known before the restore, with the primary as the node that has forked.

    Outside a hold, the restored primary has had followers and has acknowledged commits, so the
    former synchronous guarantee no longer describes the loss.
    """
    assert memory.primary is not None
    restore, why = memory.restore, "has a history that an operator has given up"
    if restore is None:
        return replace(memory, forked={**memory.forked, memory.primary: why})
    is_held = restore.was_announced
    followers = (
        node
        for node, timeline in memory.standby_timelines.items()
        if not memory.may_have_lost_commits(node) and (timeline > restore.timeline or not is_held)
    )
    return replace(
        memory,
        forked=dict.fromkeys([memory.primary, *followers], why),
        timeline=restore.timeline,
        history=restore.history,
        primary_lsn=restore.position,
        flushed=restore.flushed,
        promise=restore.promise if is_held else None,
        slots=restore.slots,
        required=restore.required,
        keep_from=restore.keep_from if is_held else None,
    )


def with_primary_kept(memory: Memory) -> Memory:
    """Undo `with_former_history` after a failover that did not replace the primary."""
    if memory.primary is None or not memory.is_primary_abandoned:
        return memory
    if memory.restore is None:
        forked = {node: why for node, why in memory.forked.items() if node != memory.primary}
        return replace(memory, forked=forked)
    swapped = forks_after_adopting(memory, memory.primary, memory.standby_timelines)
    return replace(memory, forked=swapped, flushed={}, primary_lsn=None)
