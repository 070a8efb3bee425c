"""The raw facts of a storm, from which bench/storm_causes.py explains its outages.

Times are seconds since the storm began. Hosts are named after their role at that time.
"""

import contextlib
import enum
import json
import sqlite3
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.journal.codec import loads
from tests.lab.unattended.storms import Fault, Kind


class Milestone(enum.StrEnum):
    POWER_LOST = "power lost"
    KILLED = "killed"
    REQUESTED = "requested"
    """systemd is starting the server's unit, which begins with the start gate."""
    STARTING = "starting"
    PROMOTING = "promoting"
    READY = "ready"


@dataclass(frozen=True, slots=True)
class Decision:
    """A record of failoverd's journal."""

    at_s: float
    from_state: StateName
    state: StateName
    is_armed: bool
    """Whether the dead-man switch could prove a fence."""


@dataclass(frozen=True, slots=True)
class Facts:
    faults: Sequence[Fault]
    servers: Mapping[str, Sequence[tuple[float, Milestone]]]
    """The milestones that each database host has logged."""
    commits: Mapping[str, Sequence[float]]
    """When each server acknowledged a commit to either client."""
    promotions: Sequence[tuple[float, str]]
    decisions: Sequence[Decision]
    """These begin with the last one before the storm. Patroni has none."""

    def save(self, file: Path) -> None:
        file.write_text(json.dumps(asdict(self)) + "\n")

    @classmethod
    def load(cls, file: Path) -> Facts:
        data = json.loads(file.read_text())
        return cls(
            faults=[
                Fault(**fault | {"kind": Kind(fault["kind"]), "hosts": tuple(fault["hosts"])})
                for fault in data["faults"]
            ],
            servers={
                role: [(at_s, Milestone(name)) for at_s, name in milestones]
                for role, milestones in data["servers"].items()
            },
            commits=data["commits"],
            promotions=[(at_s, role) for at_s, role in data["promotions"]],
            decisions=[Decision(**decision) for decision in data["decisions"]],
        )


def read_decisions(journal: Path, began: float) -> list[Decision]:
    """Return the journal's records from the last one before the wall-clock time `began`."""
    query = """
    select at, entry, machine from records
     where id >= (select max(id) from records where at < ?) order by id
    """
    with contextlib.closing(sqlite3.connect(f"{journal.as_uri()}?mode=ro", uri=True)) as db:
        rows = db.execute(query, (began,)).fetchall()
    decisions = []
    for at, entry_text, machine_text in rows:
        entry, arming = loads(JournalEntry, entry_text), loads(Machine, machine_text).dead_man
        is_armed = arming is not None and arming.can_prove
        decisions.append(Decision(at - began, entry.from_state, entry.to_state, is_armed))
    return decisions
