"""Describe the keeper's report in the same words for status, checks and notifications."""

from failoverd.core.facts.keeper import KEEPER, KeeperReport, KeeperState
from failoverd.text import listed

SET_ASIDE_FIX = "inspect that WAL for lost commits with pg_waldump, then delete it"

_STATE_WORDS = {
    KeeperState.DETACHED: "is disconnected",
    KeeperState.CONNECTING: "is not connected",
    KeeperState.GAP: "has a gap",
}


def keeper_state_text(report: KeeperReport) -> str:
    words = _STATE_WORDS.get(report.state, f"is {report.state}")
    return f"{KEEPER} {words}{f' ({report.detail})' if report.detail else ''}"


def set_aside_text(directories: tuple[str, ...]) -> str:
    return f"{KEEPER} has moved WAL that the primary lacks to {listed(directories)}"
