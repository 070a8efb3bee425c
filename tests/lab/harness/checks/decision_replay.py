"""Replay every decision that a lab test's daemons journaled, and verify that it is the same."""

from pathlib import Path

from failoverd.journal.errors import JournalError
from failoverd.journal.records import replay
from failoverd.journal.store import Journal
from failoverd.observability.end_to_end_report import is_result


def every_decision_comes_out_the_same(below: Path) -> int:
    """Replay all journals under `below`, and return the number of decisions replayed."""
    count = 0
    for path in below.rglob("journal.sqlite3"):
        try:
            journal = Journal(path.parent)
        except JournalError:
            continue  # a test damaged this journal on purpose
        alone = len(list(path.parents[2].rglob(path.name))) == 1
        try:
            for cluster in journal._machines:
                count += _replay(journal, cluster, all_of_its_own=alone)
        finally:
            journal.close()
    return count


def _replay(journal: Journal, cluster: str, *, all_of_its_own: bool) -> int:
    """Replay one cluster. Records copied from another daemon may lack the inputs for a replay."""
    count = 0
    doubts = [f"s{doubt.number}" for doubt in journal.doubts(cluster)]
    for number in (*journal.incidents(cluster), *doubts):
        for replayed in map(replay, journal.decided(cluster, number)):
            entry = replayed.record.entry
            if is_result(entry):  # A result belongs to the report and is not a decision.
                continue
            assert not replayed.differs, (
                f"{cluster}, incident {number}: {entry.from_state} -> {entry.to_state}"
                f" ({entry.sentence}) replays differently: {replayed.differs}"
            )
            replayable = replayed.explanation is not None
            assert replayable or not all_of_its_own or not replayed.record.epoch, (
                f"{cluster}, incident {number}: {entry.sentence}: it cannot be replayed"
            )
            count += replayable
    return count
