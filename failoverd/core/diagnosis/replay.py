"""Track how fast each standby replays WAL, and how much it has left to replay."""

from collections.abc import Mapping

from failoverd.core.diagnosis.memory import Replay
from failoverd.core.facts.cluster import NodeReport, ServerFacts
from failoverd.core.facts.values import NodeName
from failoverd.fast_replace import replace
from failoverd.text import size, span

MIB = 1024 * 1024


def update_replays(
    replays: Mapping[NodeName, Replay], report: NodeReport
) -> Mapping[NodeName, Replay]:
    """Return the replay progress of all standbys, updated with one report."""
    server = report.server
    if server is None or not server.in_recovery or server.replayed_lsn is None:
        return replays
    at, before, rate = server.seen_at, replays.get(report.name), 0.0
    if before is not None:
        if at <= before.seen_at:
            return replays
        if (server.replayed_lsn, server.position_unknown) == (before.position, before.restarted):
            replay = replace(before, seen_at=at, confirmed_at=before.confirmed_at or at)
            return {**replays, report.name: replay}
        rate = max(0, server.replayed_lsn - before.position) / (at - before.seen_at)
    replay = Replay(server.replayed_lsn, at, at, server.position_unknown, rate)
    return {**replays, report.name: replay}


def backlog_bytes(server: ServerFacts | None) -> int:
    """Return the bytes of WAL received but not replayed, which a promotion must replay first."""
    if server is None or server.received_lsn is None or server.replayed_lsn is None:
        return 0
    return max(0, server.received_lsn - server.replayed_lsn)


def backlog_sentence(server: ServerFacts | None, replay: Replay | None) -> str:
    """Describe the replay backlog and its estimated duration. Return an empty string below 1 MB."""
    backlog = backlog_bytes(server)
    if backlog < MIB:
        return ""
    if replay is None or replay.rate <= 0:
        return f"{size(backlog)} of WAL left to replay"
    seconds = backlog / replay.rate
    return f"{size(backlog)} of WAL left to replay (about {span(seconds)})"
