"""Explain why a running standby accepts no connections, from what its host reports.

Such a standby cannot be queried, and its log may be in any language. Only the name of a WAL file is
therefore recognized in an error. The result is advice, and never starts a copy.
"""

import re
from dataclasses import dataclass

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.diagnosis.standby_history import own_timeline
from failoverd.core.facts.cluster import Guard, Installation, NodeReport, Outcome, ServerFacts
from failoverd.text import shell_word

_WAL_FILE = re.compile(r"(?<![0-9A-F])[0-9A-F]{24}(?![0-9A-F])")
_TIMELINE_DIGITS = 8

REPLAY_IDLE_S = 2.0
"""How long a restarted standby's replay must stand still to show that it has no more WAL."""

REPLAY_STALL_S = 30.0
"""The same period for a busy replay on an earlier timeline, where more WAL may be a divergence."""

STUCK_REPLAY_S = 10.0
"""How long a busy replay must stand still before its restore_command is suspected."""


@dataclass(frozen=True, slots=True)
class StartObstacle:
    problem: str
    """The cause, phrased to follow the node's name."""
    condition: str
    """When or why to run the command."""
    command: str
    lacks_wal: bool = False
    """Whether it cannot become consistent with the WAL that it has."""


def is_starting(report: NodeReport) -> bool:
    return report.server is None and report.fresh.outcome is Outcome.STARTING_UP


def is_replaying_own_wal(server: ServerFacts, report: NodeReport, memory: Memory) -> bool:
    """Return whether a restarted standby may still have more WAL on its disk than it reports."""
    if not server.position_unknown or server.holds_back_replay:
        return False
    replay = memory.replay_stands.get(report.name)
    may_pass_fork = server.is_replaying and own_timeline(report, memory) < memory.timeline
    patience_s = REPLAY_STALL_S if may_pass_fork else REPLAY_IDLE_S
    return replay is None or server.seen_at - replay.since < patience_s


def is_replay_stuck(report: NodeReport, memory: Memory) -> bool:
    """Return whether a standby neither replays WAL nor tries to stream."""
    server, replay = report.server, memory.replay_stands.get(report.name)
    if server is None or replay is None or server.holds_back_replay:
        return False
    is_waiting = server.is_replaying and server.receiver is None
    return is_waiting and server.seen_at - replay.since >= STUCK_REPLAY_S


def start_obstacle(report: NodeReport, installation: Installation | None) -> StartObstacle | None:
    """Return what a standby that is starting up waits for, or None for any other server."""
    facts, name = report.host.facts, shell_word(report.name)
    if not is_starting(report) or not facts or not facts.processes or facts.guard is Guard.NONE:
        return None
    if facts.postmaster_status == "standby":
        problem = "accepts no connections, because hot_standby is off"
        return StartObstacle(problem, "after turning it on", f"failoverd rejoin {name}")
    rebuild, wal_file = f"failoverd rebuild {name}", _WAL_FILE.search(facts.last_error)
    # An archive may have supplied the file since the error was logged.
    if wal_file and wal_file[0][_TIMELINE_DIGITS:] >= facts.recovering[_TIMELINE_DIGITS:]:
        problem = f"needs the WAL file {wal_file[0]} to become consistent{facts.log_quote}"
        return StartObstacle(problem, "unless an archive can supply that file", rebuild, True)
    problem = "is not consistent yet"
    if facts.last_error and not wal_file:
        return StartObstacle(problem + facts.log_quote, "if you cannot fix that error", rebuild)
    position = f", and its replay is at the WAL file {facts.recovering}" if facts.recovering else ""
    if installation and installation.service and not facts.last_error:
        journal = f"journalctl -e -u {shell_word(installation.service)}"
        position += f". If it logs only to journald, run `{journal}` on its host as root"
    return StartObstacle(problem + position, "only if its log shows no progress", rebuild)
