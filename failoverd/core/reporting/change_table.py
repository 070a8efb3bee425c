"""How the table of changes is applied to a step. Its rows are in changes.py."""

import enum
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

from failoverd.core.failover.election import Election
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import EntryKind, IncidentOutcome
from failoverd.core.reporting.message import Message
from failoverd.core.state.events import DeadlinePassed, Event, Observed
from failoverd.core.state.machine import Machine


class LogLevel(enum.IntEnum):
    """The levels of Python's `logging`, which the core may not import."""

    DEBUG = 10
    INFO = 20
    WARNING = 30
    ERROR = 40


@dataclass(frozen=True, slots=True)
class StepFacts:
    """Everything that a row may look at."""

    before: Machine
    event: Event
    after: Machine
    policy: Policy
    election: Election | None
    """The choice of the standby to promote, if this step has made it."""
    outcome: IncidentOutcome | None
    """How a failover ended, if this step has ended or refused it."""

    @property
    def is_probe(self) -> bool:
        return isinstance(self.event, Observed)

    @property
    def is_poll(self) -> bool:
        """Whether the event is a probe or an expired timer."""
        return isinstance(self.event, (Observed, DeadlinePassed))


@dataclass(frozen=True, slots=True)
class Change:
    """One of the things that happened in a step. Each gets its own line in the log."""

    kind: EntryKind
    message: Message
    level: LogLevel
    is_state: bool = False
    """Whether it describes the state that the cluster has entered."""
    is_main: bool = False
    """Whether its log line stands for the whole step. That is true of one change in each step."""

    @property
    def text(self) -> str:
        return str(self.message)


Describe = Callable[[StepFacts], Iterator[str | Message]]
LevelRule = LogLevel | Callable[[StepFacts], LogLevel]
Condition = Callable[[StepFacts], bool]

UNWORDED = ""
"""What a row yields if its change has happened and counts for the rank, but needs no sentence."""


@dataclass(frozen=True, slots=True)
class Row:
    describe: Describe
    """The test and the wording. It yields a message if the change has happened, else nothing."""
    kind: EntryKind
    rank: int | None
    """The lowest rank in a step gives the journal entry its kind. None never does."""
    level: LevelRule
    ranks_if: Condition | None
    """Restricts the steps in which the rank counts."""

    def level_in(self, step: StepFacts) -> LogLevel:
        return self.level if isinstance(self.level, LogLevel) else self.level(step)


@dataclass(slots=True)
class ChangeTable:
    rows: list[Row] = field(default_factory=list[Row])

    def row(
        self,
        kind: EntryKind,
        *,
        rank: int | None,
        level: LevelRule,
        ranks_if: Condition | None = None,
    ) -> Callable[[Describe], Describe]:
        """Return a decorator that appends a function to the table. `Row` explains the arguments."""

        def append(describe: Describe) -> Describe:
            self.rows.append(Row(describe, kind, rank, level, ranks_if))
            return describe

        return append

    def apply(self, step: StepFacts, least_level: LogLevel) -> tuple[EntryKind, tuple[Change, ...]]:
        """Return the kind of a step's journal entry, and its changes in the order of the rows.

        The main change is logged at `least_level` or above.
        """
        matches = [
            (row, Message(text) if isinstance(text, str) else text)
            for row in self.rows
            for text in row.describe(step)
        ]
        ranked = {
            row.rank: row
            for row, _ in matches
            if row.rank is not None and (row.ranks_if is None or row.ranks_if(step))
        }
        winner = ranked[min(ranked)]
        changes: list[Change] = []
        for row, message in matches:
            if str(message):
                # A state that changes only in its details is reported under the entry's kind.
                is_state = row.kind is EntryKind.TRANSITION
                source = winner if is_state else row
                changes.append(Change(source.kind, message, source.level_in(step), is_state))
        if changes:
            main = max(changes, key=lambda change: (change.is_state, change.kind is winner.kind))
            level = max(main.level, least_level)
            changes[changes.index(main)] = replace(main, level=level, is_main=True)
        return winner.kind, tuple(changes)
