"""The records that a cluster's daemons share in etcd: state machine, reports and incident log.

A record may come from another version, so everything read is validated. This module does no I/O, so
that both the etcd client and the simulator's store (tests/sim) can use it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, Field, StrictBool, StrictStr, ValidationError

from failoverd.core.facts.cluster import (
    SPOKE,
    DaemonReport,
    Epoch,
    Instant,
    NodeName,
    NodeReport,
    WallTime,
)
from failoverd.core.leadership import Term
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.journal.codec import VERSION, RecordError, decode, dumps, encode, loads
from failoverd.journal.records import ForeignEntry, Record
from failoverd.transport.etcd import ExtraWrites, KeyValue

LONGEST_NAME = 200
HIGHEST = 2**53
"""Upper bound for epochs, visits and terms. No daemon writes a value this large."""

Count = Annotated[int, Field(strict=True, ge=0, lt=HIGHEST)]
Number = Annotated[float, Field(strict=True, ge=0, allow_inf_nan=False)]
DisplayName = Annotated[
    StrictStr,
    AfterValidator(lambda told: "".join(one for one in told[:LONGEST_NAME] if one.isprintable())),
]
"""Another daemon's name, truncated and filtered so that it is safe to display."""


class _Versioned(BaseModel):
    version: Count


class _Shared(_Versioned):
    machine: StrictStr
    group: Annotated[StrictStr, Field(pattern="^[0-9A-Za-z]{1,64}$")]
    terms_from: Count


class _Leader(BaseModel):
    name: DisplayName = ""
    address: DisplayName = ""


class _PeerReport(BaseModel):
    name: DisplayName
    primary: StrictStr
    heard: StrictBool
    blind: StrictBool
    age_s: Annotated[Number, Field(lt=1e6)]


class _Entry(_Versioned):
    at: Annotated[Number, Field(lt=253_402_300_800.0)]
    """Unix time. It must be before the year 10000, which cannot be formatted."""
    epoch: Count
    entry: Any


@dataclass(frozen=True, slots=True)
class TermRecord:
    group: str
    term: Term


@dataclass(frozen=True, slots=True)
class SharedMachine:
    """The state machine that the daemons share in etcd, with its group and base term."""

    changed: int = 0
    """The etcd revision of the last write, or 0 if it was never written."""
    held: TermRecord | None = None
    """The daemon group, and the base from which its terms are counted."""
    machine: Machine | None = None
    text: str = ""


def read_shared(there: KeyValue | None) -> SharedMachine:
    """Parse the shared machine. Raises RecordError if a newer version or other program wrote it.

    Records are not signed: anyone who could forge one already has the daemons' etcd password.
    """
    if there is None:
        return SharedMachine()
    try:
        if _Versioned.model_validate_json(there.value).version > VERSION:
            raise RecordError("the machine in etcd is of a newer version of failoverd")
        document = _Shared.model_validate_json(there.value)
    except ValidationError as error:
        why = error.errors(include_url=False, include_input=False)[0]
        told = f"{'.'.join(map(str, why['loc']))}: {why['msg']}"
        raise RecordError(f"the machine in etcd is not understood: {told}") from None
    machine = loads(Machine, document.machine)
    counted = (
        machine.epoch,
        machine.memory.highest_epoch,
        machine.visit,
        machine.freezes_from,
        machine.split_brain,
    )
    if not all(0 <= one < HIGHEST for one in counted):
        raise RecordError("the machine in etcd has numbers that no daemon has written")
    held = TermRecord(document.group, Term(document.terms_from))
    return SharedMachine(there.changed, held, machine, there.value)


def read_leader(leader: KeyValue | None) -> tuple[str, str]:
    """Return the leader's name and address, or empty strings if they are unavailable."""
    try:
        said = _Leader() if leader is None else _Leader.model_validate_json(leader.value)
    except ValidationError:
        return "", ""
    return said.name, said.address


def read_peer_report(value: str, after: Instant) -> DaemonReport | None:
    """Parse another daemon's report on the primary, or return None if it is invalid.

    `after` is the earliest time, on our clock, at which the report can have been written.
    """
    try:
        said = _PeerReport.model_validate_json(value)
    except ValidationError:
        return None
    looked_at = Instant(after - said.age_s)
    return DaemonReport(said.name, NodeName(said.primary), said.heard, looked_at, said.blind)


SAY_EVERY_S = 10.0
"""Interval for repeating an unchanged report.

If any daemon is in doubt, every probe is reported.
"""


class PeerReports:
    """The latest reports of the other daemons."""

    def __init__(self, identity: str, below: str) -> None:
        self._identity = identity
        self._below = below
        self.reports: Mapping[str, DaemonReport] = {}
        self._seen: dict[str, int] = {}
        self._asked_before_at = Instant(0.0)

    @property
    def doubt(self) -> bool:
        return any(one.blind or not one.heard for one in self.reports.values())

    def note(self, found: Mapping[str, KeyValue], asked_at: Instant) -> None:
        """Update the reports from an etcd read.

        A changed report was written after our previous read, which dates it on our own clock.
        """
        reports: dict[str, DaemonReport] = {}
        for key, kept in found.items():
            identity = key.removeprefix(self._below)
            if identity in (key, self._identity):
                continue
            known = self.reports.get(identity)
            if known is not None and self._seen.get(identity) == kept.changed:
                reports[identity] = known
                continue
            self._seen[identity] = kept.changed
            report = read_peer_report(kept.value, self._asked_before_at)
            if report is not None:
                reports[identity] = report
        self.reports = reports
        self._asked_before_at = asked_at


def peer_report(name: str, look: NodeReport, *, blind: bool) -> DaemonReport:
    """Build this daemon's report from its latest probe of the primary."""
    fresh = look.fresh
    return DaemonReport(name, look.name, fresh.outcome in SPOKE, fresh.began_at, blind)


def peer_report_text(own: DaemonReport, now: Instant) -> str:
    """Serialize a report with an age, not a time, so that hosts' clocks are never compared."""
    said = {"name": own.name, "primary": own.primary, "heard": own.heard, "blind": own.blind}
    return json.dumps({**said, "age_s": round(max(0.0, now - own.looked_at), 3)})


class ReportSchedule:
    """Decides when to publish a report, so that a healthy cluster is not reported every second."""

    def __init__(self) -> None:
        self._said: tuple[str, bool, bool, int] | None = None
        self._said_at = Instant(0.0)

    def is_due(self, word: DaemonReport, lease: int, now: Instant, *, others_doubt: bool) -> bool:
        doubted = word.blind or not word.heard or others_doubt
        news = (word.primary, word.heard, word.blind, lease)
        return doubted or news != self._said or now - self._said_at >= SAY_EVERY_S

    def said(self, word: DaemonReport, lease: int, now: Instant) -> None:
        self._said, self._said_at = (word.primary, word.heard, word.blind, lease), now


LONGEST = 200_000
"""Maximum length of one step's record. A longer one is stored without command output and logs."""

MOST = 1000
"""Maximum number of records in one series of the incident log."""


@dataclass(frozen=True, slots=True)
class RecordPosition:
    """The position in the incident log of the last step written."""

    series: str
    number: int
    epoch: Epoch


class SharedIncidentLog:
    """The log of the current incident, which the leader writes to etcd for its successor."""

    def __init__(self, below: str) -> None:
        self.below = f"{below}told/"
        self._last: RecordPosition | None = None
        self._next: RecordPosition | None = None
        self._series = 0

    def beside(self, record: Record, term: Term) -> ExtraWrites:
        """Return the incident log writes that belong in the same transaction as this record."""
        self._next = None
        suspected = record.entry.to_state is StateName.SUSPECT
        if not (record.epoch or suspected):
            return ExtraWrites()
        self._next = self._continued(record)
        gone = None
        if self._next is None:
            self._series += 1
            series = f"{term:016d}-{self._series:06d}"
            self._next = RecordPosition(series, 1, record.epoch)
            gone = (self.below, f"{self.below}{series}/")
        key = f"{self.below}{self._next.series}/{self._next.number:06d}"
        return ExtraWrites(((key, _record_text(record)),), gone)

    def _continued(self, record: Record) -> RecordPosition | None:
        """Return the record's position in the current series, or None if it starts a new one.

        A series covers one suspicion and the incident that follows from it.
        """
        last = self._last
        if last is None or last.number >= MOST:
            return None
        doubted = last.epoch == 0 and record.entry.from_state is StateName.SUSPECT
        if not doubted and (record.epoch == 0 or record.epoch != last.epoch):
            return None
        return RecordPosition(last.series, last.number + 1, record.epoch)

    def written(self) -> None:
        """Note that the writes last returned by `beside` were committed to etcd."""
        self._last = self._next or self._last

    def take_up(self, found: Mapping[str, KeyValue]) -> Sequence[ForeignEntry]:
        """Continue the former leader's log, and return its entries, oldest first."""
        self._last = None
        places = sorted(key.removeprefix(self.below) for key in found)
        series = places[-1].rpartition("/")[0] if places else ""
        told = []
        for place in places:
            of, _, number = place.rpartition("/")
            if of != series:
                continue
            taken = _read(found[f"{self.below}{place}"].value)
            if taken is None or not number.isdecimal() or len(number) > len(str(MOST)) + 2:
                return ()
            told.append(taken)
            self._last = RecordPosition(series, int(number), taken.epoch)
        return told if any(one.epoch for one in told) else ()


def _record_text(record: Record) -> str:
    text = _document(record.at, record.epoch, record.entry)
    if len(text) <= LONGEST:
        return text
    return _document(record.at, record.epoch, replace(record.entry, runs=(), server_log=()))


def _document(at: WallTime, epoch: Epoch, entry: JournalEntry) -> str:
    said = {"version": VERSION, "at": at, "epoch": epoch, "entry": encode(entry, secrets=False)}
    return json.dumps(said, separators=(",", ":"), allow_nan=False)


def _read(text: str) -> ForeignEntry | None:
    """Parse an entry, or return None if it is invalid or from a newer version."""
    try:
        said = _Entry.model_validate_json(text)
        if said.version > VERSION:
            return None
        entry = decode(JournalEntry, said.entry)
        dumps(entry)  # what cannot be journaled is not taken up
        return ForeignEntry(WallTime(said.at), Epoch(said.epoch), entry)
    except (ValueError, RecordError):
        return None
