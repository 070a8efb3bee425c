"""The record: an append-only file with one line of JSON for each result."""

import contextlib
import json
import os
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path

from tests.qualify.fingerprint import Revision, git
from tests.qualify.units import Unit


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Result:
    unit: str
    outcome: Outcome
    commit: str
    time: str
    """When the unit ended, in UTC. These texts sort in order of time."""
    duration_s: float
    was_retried: bool
    reason: str
    """Why the unit failed or was skipped, or why its first attempt failed."""
    log: str
    """The path of the output, relative to the record's directory."""
    fingerprint: str = ""
    """A hash of what the result depends on. Without one, the result counts only on its commit."""


@dataclass(frozen=True, slots=True)
class Tree:
    """The state of the checkout in the working directory."""

    commit: str
    changes: str

    @classmethod
    def read(cls) -> Tree:
        return cls(git("rev-parse", "HEAD"), git("status", "--porcelain", "--untracked-files"))


def default_directory() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state"
    return Path(os.environ.get("QUALIFY_DIRECTORY") or Path(state, "failoverd/qualification"))


class Record:
    def __init__(self, directory: Path) -> None:
        self.directory = directory.resolve()
        self._file = self.directory / "results.jsonl"
        self._by_unit: dict[str, list[Result]] = {}
        for line in self._file.read_bytes().splitlines() if self._file.exists() else ():
            # A crash can leave a part of a line. That unit counts as not run.
            with contextlib.suppress(ValueError):
                fields = json.loads(line)
                self._remember(Result(**fields | {"outcome": Outcome(fields["outcome"])}))

    def append(self, result: Result) -> None:
        line = json.dumps(asdict(result)).encode() + b"\n"
        with self._file.open("a+b") as file:
            size = file.tell()
            is_torn = size > 0 and os.pread(file.fileno(), 1, size - 1) != b"\n"
            file.write(b"\n" + line if is_torn else line)
            file.flush()
            os.fsync(file.fileno())
        self._remember(result)

    def _remember(self, result: Result) -> None:
        self._by_unit.setdefault(result.unit, []).append(result)

    def is_empty(self) -> bool:
        return not self._by_unit

    def results(self, unit: Unit, commit: str | None = None) -> list[Result]:
        """Return the unit's results on that commit, or on any, with the latest last."""
        results = self._by_unit.get(unit.name, [])
        return [result for result in results if commit in (None, result.commit)]

    def latest(self, unit: Unit, commit: str | None = None) -> Result | None:
        results = self.results(unit, commit)
        return results[-1] if results else None

    def standing(self, unit: Unit, revision: Revision) -> Result | None:
        """Return the unit's latest result that is valid on that revision."""
        results = self.equivalent(unit, revision.commit, revision.fingerprint(unit))
        return results[-1] if results else None

    def open_failure(self, unit: Unit, revision: Revision) -> Result | None:
        """Return the failure that the unit last had, on this revision or on any, ignoring skips."""
        standing = self.equivalent(unit, revision.commit, revision.fingerprint(unit))
        for results in (standing, self.results(unit)):
            verdicts = [result for result in results if result.outcome is not Outcome.SKIPPED]
            if verdicts and verdicts[-1].outcome is Outcome.FAILED:
                return verdicts[-1]
        return None

    def equivalent(self, unit: Unit, commit: str, fingerprint: str) -> list[Result]:
        """Return the unit's results that have either that commit or that fingerprint."""
        return [
            result
            for result in self.results(unit)
            if result.commit == commit or (fingerprint and result.fingerprint == fingerprint)
        ]

    def measured_s(self, unit: Unit) -> float | None:
        """Return the duration of the latest pass. A failure may end early or wait for a timeout."""
        passes = [result for result in self.results(unit) if result.outcome is Outcome.PASSED]
        return passes[-1].duration_s if passes else None

    def expected_s(self, unit: Unit) -> float:
        measured_s = self.measured_s(unit)
        return unit.estimate_s if measured_s is None else measured_s
