"""Notice a host that was restored from an image, and tell when none can have been (rule 23).

An image holds a host's disks, and a snapshot of a running host also its boot ID and its processes.
Two things are in neither:

- **WAL that was flushed later.** A node with less WAL than it was seen to have has lost commits.
  That is evidence of a restore, and blocks the promotion of a standby that lacks this WAL.
- **The state of a connection that has been in use since.** A monitoring session therefore ends if
  either of its hosts is restored. While one lasts, the standby has all that it acknowledged in that
  time, and so has the keeper. What they acknowledged earlier lies before the primary's position at
  the start of the session.

A power cut and a daemon restart end sessions too. Without a session, a failover therefore goes
ahead, but its loss is reported as not verified. That is no sign of a restore, so the report names
only the evidence that is missing.
"""

from collections.abc import Collection, Mapping

from failoverd.core.diagnosis.memory import Memory, Session
from failoverd.core.facts.cluster import ClusterView, NodeReport, ServerFacts
from failoverd.core.facts.keeper import KEEPER, KeeperReport
from failoverd.core.facts.values import Lsn, NodeName
from failoverd.fast_replace import replace
from failoverd.text import listed

SMALLEST_PAGE_BYTES = 1024
"""WAL is flushed and sent up to the end of a record or of a page, and a page is a multiple of this.

Recovery discards a record that is incomplete, so only the end of a record is sure to be reached
again. Source: src/backend/replication/walsender.c (XLogSendPhysical).
"""


def track_wal(
    memory: Memory, view: ClusterView, keeper: KeeperReport | None, busy: Collection[NodeName]
) -> Memory:
    """Record how much of the primary's WAL each node has flushed, and since when it is watched.

    The nodes in `busy` are still being repointed or rejoined, and may hold other WAL.
    """
    if memory.primary is None or memory.is_primary_abandoned:
        return memory
    primary = view.server(memory.primary)
    if primary is not None and (primary.in_recovery or not _is_on_timeline(primary, memory)):
        primary = None
    flushed, boot_id = dict(memory.flushed), memory.primary_boot_id
    seen = {
        report.name: _flushed_by_standby(report, primary, memory)
        for report in view.others(memory.primary)
        if report.name not in busy
    }
    wal = None if keeper is None else keeper.wal
    history = (memory.system_identifier, memory.timeline)
    if wal is not None and (wal.system_identifier, wal.timeline) == history:
        seen[KEEPER] = wal.end
    if primary is not None and primary.written_lsn is not None:
        if primary.written_lsn < flushed.get(memory.primary, primary.written_lsn):
            flushed, seen = {}, {}  # It runs on from an earlier state. See restored_primary.py.
        elif (seen.get(KEEPER) or primary.written_lsn) > primary.written_lsn:
            del seen[KEEPER]  # The keeper may not have noticed such a restore yet.
        seen[memory.primary] = primary.flushed_lsn
        facts = view.report(memory.primary).host.facts
        boot_id = boot_id if facts is None else facts.boot_id
    for node, position in seen.items():
        if position is not None and position.bytes % SMALLEST_PAGE_BYTES:
            flushed[node] = max(position, flushed.get(node, position))
    flushed = {node: position for node, position in flushed.items() if node not in memory.forked}
    sessions = _sessions(memory, view, primary)
    if (flushed, boot_id, sessions) == (memory.flushed, memory.primary_boot_id, memory.sessions):
        return memory
    return replace(memory, flushed=flushed, primary_boot_id=boot_id, sessions=sessions)


def _is_on_timeline(server: ServerFacts, memory: Memory) -> bool:
    return server.timeline == memory.timeline and not memory.is_of_another_cluster(server)


def _flushed_by_standby(
    report: NodeReport, primary: ServerFacts | None, memory: Memory
) -> Lsn | None:
    """Return a streaming standby's position by its own report, or else by the primary's."""
    server = report.server
    if server is not None:
        return server.received_lsn if server.streams and _is_on_timeline(server, memory) else None
    is_doubtful = memory.promise is not None and memory.promise.impostor is not None
    if primary is None or is_doubtful or report.name not in memory.application_names:
        return None
    name = memory.name_on_primary(report.name)
    rows = [row for row in primary.senders if row.streams and row.application_name == name]
    is_unique = len(rows) == list(memory.application_names.values()).count(name) == 1
    return rows[0].flush_lsn if is_unique else None


def _sessions(
    memory: Memory, view: ClusterView, primary: ServerFacts | None
) -> Mapping[NodeName, Session]:
    """Add each standby's new session, once the primary has been probed after it was opened."""
    if primary is None or primary.written_lsn is None or primary.may_skip_wait:
        return memory.sessions
    opened = {
        report.name: Session(report.server.session_since, primary.written_lsn)
        for report in view.nodes.values()
        if report.server is not None
        and report.server.in_recovery
        and report.server.session_since <= primary.seen_at
        and _session(report.name, memory, view) is None
    }
    return {**memory.sessions, **opened} if opened else memory.sessions


def _session(node: NodeName, memory: Memory, view: ClusterView) -> Session | None:
    """Return the standby's recorded session if that session has answered the latest probe."""
    session, server = memory.sessions.get(node), view.server(node)
    return session if session and server and session.since == server.session_since else None


def is_intact(node: NodeName, reach: Lsn | None, memory: Memory, view: ClusterView) -> bool:
    """Return whether no restore of this standby or of failoverd's host can have cost a commit.

    `reach` is where the candidate's WAL will end, or None if it is still advancing.
    """
    session = _session(node, memory, view)
    return session is not None and (reach is None or reach >= session.primary_lsn)


def highest_flushed(memory: Memory) -> Lsn | None:
    """Return how much WAL the primary is known to have flushed. It sends no other WAL.

    The keeper is left out, because its WAL is compared with the primary's disk directly.
    """
    return max((lsn for node, lsn in memory.flushed.items() if node != KEEPER), default=None)


def has_rebooted(memory: Memory, view: ClusterView) -> bool:
    """Return whether the primary's host may have booted since its server was last seen running."""
    facts = None if memory.primary is None else view.report(memory.primary).host.facts
    return facts is None or facts.boot_id != memory.primary_boot_id


def may_disk_lack_commits(memory: Memory, view: ClusterView) -> bool:
    """Return whether the primary's disk may be from an image that lacks acknowledged commits.

    An isolated asynchronous primary commits unseen, so nothing exposes an image from that time.
    """
    is_synchronous = memory.promise is not None and memory.promise.kept is not None
    is_watched = any(_session(node, memory, view) for node in memory.sessions)
    return has_rebooted(memory, view) and not (is_synchronous and is_watched)


def shrunken_wal(
    positions: Mapping[NodeName, Lsn], memory: Memory, view: ClusterView
) -> Mapping[NodeName, Lsn]:
    """Return the receivers that have less WAL than they once had, each with its former position."""
    return {
        node: flushed
        for node, position in positions.items()
        if position < (flushed := memory.flushed.get(node, position))
        and not _understates(view.report(node).last_server)
    }


def _understates(server: ServerFacts | None) -> bool:
    """Return whether a restarted standby holds back the replay that would reveal its position."""
    return server is not None and server.position_unknown and server.holds_back_replay


def unwatched_text(standbys: Collection[NodeName]) -> str:
    """Say why the synchronous guarantee is not verified for these standbys."""
    return f"failoverd was not connected to {listed(sorted(standbys))} the whole time"


def rebooted_text(primary: NodeName) -> str:
    """Say why a figure from the old primary's disk is not verified."""
    return f"the disk of {primary} was read only after its host may have rebooted"
