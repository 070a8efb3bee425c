"""Compare a standby's WAL with the primary's timeline history (rule 2c).

A standby is *on* that history if its timeline is the primary's, or an ancestor that it has not
followed beyond the fork. It then merely lags, and its position can be compared with any other on
that history. Otherwise it has *departed*, and its position says nothing about the primary's WAL.

A standby takes the timeline after the newest one whose history file it has, and names the timeline
that it was heading for as the parent, even if its WAL ends before that one begins. A history is
therefore not always in order. Source: src/backend/access/transam/xlog.c (writeTimeLineHistory).
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.restored_primary import forks_after_adopting
from failoverd.core.diagnosis.restores import SMALLEST_PAGE_BYTES
from failoverd.core.facts.cluster import NodeReport, ServerFacts
from failoverd.core.facts.divergence import Divergence, fork_point, lineage
from failoverd.core.facts.evidence import Frozen
from failoverd.core.facts.values import Lsn, NodeName, Timeline, TimelineHistory


@dataclass(frozen=True, slots=True)
class Departure:
    """The evidence that a standby has left the primary's history, or may have."""

    why: str
    """A phrase that follows the standby's name."""
    shared: Lsn | None = None
    """The last position that both have in common, or None if that is unknown."""


def own_timeline(report: NodeReport, memory: Memory, frozen: Frozen | None = None) -> Timeline:
    """Return the timeline on which a standby's WAL ends, or 0 if nothing shows it.

    A server reports it only while it has a WAL receiver, and a control file lags, so the names of
    the WAL files decide. What was seen earlier only stands in for an outdated probe of the host.
    """
    if frozen is not None and frozen.timeline:
        return frozen.timeline
    server, facts = report.server, report.host.facts
    timelines = [Timeline(0) if server is None else server.timeline]
    if facts is not None:
        timelines += [facts.control_timeline, facts.wal_timeline or Timeline(0)]
    if facts is None or not (facts.wal_timeline and report.host_of_now):
        timelines.append(memory.standby_timelines.get(report.name, Timeline(0)))
    return max(timelines)


def end_of_ancestor(timeline: Timeline, memory: Memory) -> Lsn | None:
    """Return where the primary's history leaves an earlier timeline, if that is an ancestor."""
    history = memory.history or ()
    if timeline not in dict(history):
        return None
    return min(end for ancestor, end in history if ancestor >= timeline)


def last_fork(memory: Memory) -> Lsn | None:
    """Return where the primary's timeline begins, if it has a known parent."""
    return memory.history[-1][1] if memory.history else None


def position_on_history(
    report: NodeReport,
    memory: Memory,
    frozen: Frozen | None = None,
    divergence: Divergence | None = None,
) -> Lsn | Departure:
    """Return how much of the primary's history a standby has, or why it is not on that history.

    `divergence` is a measurement of WAL that the node wrote as a primary. Nothing else exposes a
    node that wrote under the same timeline number and from the same fork as the primary.
    """
    if report.name in memory.forked:
        return Departure(memory.forked[report.name])
    server = report.server or report.last_server
    timeline = own_timeline(report, memory, frozen)
    position = (frozen.position if frozen else server and server.received_lsn) or Lsn(0)
    if departure := _other_lineage(report, timeline, position, memory):
        return departure
    fork = end_of_ancestor(timeline, memory)
    is_following = server is not None and server.streams and timeline == memory.timeline
    is_measured = divergence is not None and divergence.timeline == timeline and not is_following
    if divergence and is_measured and divergence.fork < min(position, fork or position):
        return Departure(f"wrote WAL of its own after {divergence.fork}", divergence.fork)
    if timeline == memory.timeline:
        return position
    if fork is None:
        return Departure(
            f"is on timeline {timeline}, which is not known to lead to the primary's timeline"
            f" {memory.timeline}"
        )
    if position > fork and not _ends_in_partial_record(server, position, fork):
        return Departure(f"has WAL beyond {fork}, where the primary left timeline {timeline}", fork)
    if server and server.position_unknown and server.holds_back_replay:
        return Departure(
            f"may have WAL beyond {fork} that it has not replayed", min(position, fork)
        )
    return min(position, fork)


def _other_lineage(
    report: NodeReport, timeline: Timeline, position: Lsn, memory: Memory
) -> Departure | None:
    """Compare the standby's history file with the primary's, because numbers can be used twice."""
    facts = report.host.facts
    own = facts.wal_history if facts is not None and facts.wal_timeline == timeline else ()
    if not own or memory.history is None:
        return None
    theirs = lineage(memory.timeline, memory.history)
    if theirs[: len(own)] == own and timeline in dict(theirs):
        return None
    shared = fork_point(lineage(timeline, own), theirs)
    why = f"is on a timeline {timeline} that is not part of the primary's history"
    return Departure(why, shared and min(shared, position))


def _ends_in_partial_record(server: ServerFacts | None, position: Lsn, fork: Lsn) -> bool:
    """Return whether all that a standby has beyond the fork is a record that it cannot replay."""
    if server is None or server.is_replaying or position.bytes % SMALLEST_PAGE_BYTES:
        return False
    return server.replayed_lsn is not None and server.replayed_lsn <= fork


def forks_after_promotion(
    memory: Memory,
    primary: NodeName,
    history: TimelineHistory | None,
    frozen: Mapping[NodeName, Frozen],
    nodes: Collection[NodeName],
) -> Mapping[NodeName, str]:
    """Return the nodes that only an operator may overwrite, now that `primary` was promoted.

    `history` is that of its new timeline. If it is out of order, pg_rewind would miss what a
    standby has between the two switch points. The old primary is beyond both.
    """
    if primary in memory.forked:
        why = f"may have the history that was given up when {primary} was promoted"
        return {node: memory.forked.get(node, why) for node in nodes if node != primary}
    forked = forks_after_adopting(memory, primary, nodes)
    switches = [end for _, end in history or ()][-2:]
    if switches == sorted(switches):
        return forked
    behind = {node for node, standby in frozen.items() if standby.position <= switches[-1]}
    doubtful = sorted(set(nodes) - behind - {primary, memory.primary})
    why = f"may have WAL beyond {switches[-1]} that {primary} lacked when it was promoted"
    return {**dict.fromkeys(doubtful, why), **forked}
