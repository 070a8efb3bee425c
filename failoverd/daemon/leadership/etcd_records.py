"""The records that daemons share in etcd: cluster state, probe reports and incident log.

A record may come from another version, so everything read is validated. This module does no I/O, so
that both the etcd client and the simulator's store (tests/sim) can use it.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, Field, StrictBool, StrictStr, ValidationError

from failoverd.core.facts.cluster import SPOKE, ClusterView, DaemonReport, NodeReport
from failoverd.core.facts.values import Epoch, Instant, NodeName, WallTime
from failoverd.core.leadership import Term
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import StateName
from failoverd.journal.codec import VERSION, RecordError, decode, dumps, encode, loads
from failoverd.journal.records import ForeignEntry, Record
from failoverd.transport.etcd import ExtraWrites, KeyValue

LONGEST_NAME = 200
HIGHEST = 2**53
"""The upper bound for counters read from etcd, such as incident and leadership numbers.

No daemon writes a value this large, so a record that contains one is invalid.
"""

Count = Annotated[int, Field(strict=True, ge=0, lt=HIGHEST)]
Number = Annotated[float, Field(strict=True, ge=0, allow_inf_nan=False)]
DisplayName = Annotated[
    StrictStr,
    AfterValidator(lambda name: "".join(c for c in name[:LONGEST_NAME] if c.isprintable())),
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
    """When the entry was written, in Unix time. Years after 9999 cannot be formatted."""
    epoch: Count
    entry: Any


@dataclass(frozen=True, slots=True)
class TermRecord:
    group: str
    term: Term


@dataclass(frozen=True, slots=True)
class SharedMachine:
    """The cluster state as stored in etcd, with the etcd revision at which it was written."""

    changed: int = 0
    """The etcd revision of the last write, or 0 if it was never written."""
    held: TermRecord | None = None
    """The ID shared by the cooperating daemons, and the offset of their leadership terms.

    A term, which numbers one period of leadership, is this offset plus an etcd revision.
    """
    machine: Machine | None = None
    text: str = ""


def shared_part(machine: Machine) -> Machine:
    """Return the cluster state as the leader stores it in etcd.

    What is left out means nothing to another process, and older daemons reject its fields.
    """
    doubt = machine.memory.doubt
    doubt = doubt and replace(doubt, wal_written=None, is_writing=False)
    memory = replace(machine.memory, outage=None, commit_stall=None, doubt=doubt)
    return replace(machine, view=ClusterView({}), memory=memory)


def read_shared(stored: KeyValue | None) -> SharedMachine:
    """Parse the cluster state that is stored in etcd.

    Raises RecordError if a newer version or another program wrote it. Records are not signed:
    anyone who could forge one already has the daemons' etcd password.
    """
    if stored is None:
        return SharedMachine()
    try:
        if _Versioned.model_validate_json(stored.value).version > VERSION:
            raise RecordError("the cluster state in etcd was written by a newer failoverd")
        document = _Shared.model_validate_json(stored.value)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        detail = f"{'.'.join(map(str, first['loc']))}: {first['msg']}"
        raise RecordError(f"the cluster state in etcd is invalid: {detail}") from None
    machine = loads(Machine, document.machine)
    counters = (
        machine.epoch,
        machine.memory.highest_epoch,
        machine.visit,
        machine.freezes_from,
        machine.split_brain,
    )
    if not all(0 <= counter < HIGHEST for counter in counters):
        raise RecordError(
            "the cluster state in etcd is corrupt: it has a counter that is out of range"
        )
    held = TermRecord(document.group, Term(document.terms_from))
    return SharedMachine(stored.changed, held, machine, stored.value)


def read_leader(leader: KeyValue | None) -> tuple[str, str]:
    """Return the leader's name and address, or empty strings if they are unavailable."""
    try:
        parsed = _Leader() if leader is None else _Leader.model_validate_json(leader.value)
    except ValidationError:
        return "", ""
    return parsed.name, parsed.address


def read_peer_report(value: str, after: Instant) -> DaemonReport | None:
    """Parse another daemon's report on the primary, or return None if it is invalid.

    The parameter `after` is the earliest time, on our clock, at which the report can have been
    written.
    """
    try:
        parsed = _PeerReport.model_validate_json(value)
    except ValidationError:
        return None
    looked_at = Instant(after - parsed.age_s)
    return DaemonReport(
        parsed.name, NodeName(parsed.primary), parsed.heard, looked_at, parsed.blind
    )


REPORT_EVERY_S = 10.0
"""How often a daemon writes its report on the primary to etcd while nothing changes.

If any daemon cannot reach the primary, a report is written after every probe instead.
"""

OLDEST_REPORT_S = 3600.0
"""More than the lifetime of a report, which expires with its daemon's lease."""


class PeerReports:
    """What the other daemons last reported about the primary."""

    def __init__(self, identity: str, prefix: str) -> None:
        self._identity = identity
        self._prefix = prefix
        self.reports: Mapping[str, DaemonReport] = {}
        self._revisions: dict[str, int] = {}
        # The clock starts at boot, and a report that the first read finds may be older than that.
        self._previous_read_at = Instant(-OLDEST_REPORT_S)

    @property
    def doubt(self) -> bool:
        return any(report.blind or not report.heard for report in self.reports.values())

    def note(self, keys: Mapping[str, KeyValue], asked_at: Instant) -> None:
        """Update our copies of the other daemons' reports from the keys just read from etcd.

        If a report has changed, it was written after our previous read. This gives the report's
        maximum age without relying on the other daemon's clock.
        """
        reports: dict[str, DaemonReport] = {}
        for key, stored in keys.items():
            identity = key.removeprefix(self._prefix)
            if identity in (key, self._identity):
                continue
            previous = self.reports.get(identity)
            if previous is not None and self._revisions.get(identity) == stored.changed:
                reports[identity] = previous
                continue
            self._revisions[identity] = stored.changed
            report = read_peer_report(stored.value, self._previous_read_at)
            if report is not None:
                reports[identity] = report
        self.reports = reports
        self._previous_read_at = asked_at


def peer_report(name: str, look: NodeReport, *, blind: bool) -> DaemonReport:
    """Build this daemon's report from its latest probe of the primary."""
    fresh = look.fresh
    return DaemonReport(name, look.name, fresh.outcome in SPOKE, fresh.began_at, blind)


def peer_report_text(own: DaemonReport, now: Instant) -> str:
    """Serialize this daemon's report on the primary.

    It carries an age instead of a timestamp, so that hosts' clocks are never compared.
    """
    fields = {"name": own.name, "primary": own.primary, "heard": own.heard, "blind": own.blind}
    return json.dumps({**fields, "age_s": round(max(0.0, now - own.looked_at), 3)})


class ReportSchedule:
    """Decides when to publish this daemon's report on the primary to etcd.

    It avoids a write every second while the cluster is healthy.
    """

    def __init__(self) -> None:
        self._published: tuple[str, bool, bool, int] | None = None
        self._published_at = Instant(0.0)

    def is_due(self, report: DaemonReport, lease: int, now: Instant, *, others_doubt: bool) -> bool:
        doubted = report.blind or not report.heard or others_doubt
        content = (report.primary, report.heard, report.blind, lease)
        return doubted or content != self._published or now - self._published_at >= REPORT_EVERY_S

    def note_published(self, report: DaemonReport, lease: int, now: Instant) -> None:
        self._published, self._published_at = (
            (report.primary, report.heard, report.blind, lease),
            now,
        )


LONGEST = 200_000
"""The maximum length of one entry in the incident log that the leader keeps in etcd.

A longer entry is stored without its command output and server log lines.
"""

MAX_ENTRIES = 1000
"""The maximum number of entries in etcd's incident log. After that, a new log replaces it."""


@dataclass(frozen=True, slots=True)
class RecordPosition:
    """The position of the last entry written to the incident log in etcd."""

    series: str
    number: int
    epoch: Epoch


class SharedIncidentLog:
    """The log of the current incident, which the leader writes to etcd for its successor."""

    def __init__(self, prefix: str) -> None:
        self.below = f"{prefix}told/"
        self._last: RecordPosition | None = None
        self._next: RecordPosition | None = None
        self._series = 0

    def beside(self, record: Record, term: Term) -> ExtraWrites:
        """Return the etcd writes that add this journal record to the shared incident log.

        They belong in the same transaction that stores the cluster state.
        """
        self._next = None
        suspected = record.entry.to_state is StateName.SUSPECT
        if not (record.epoch or suspected):
            return ExtraWrites()
        self._next = self._next_position(record)
        obsolete = None
        if self._next is None:
            self._series += 1
            series = f"{term:016d}-{self._series:06d}"
            self._next = RecordPosition(series, 1, record.epoch)
            obsolete = (self.below, f"{self.below}{series}/")
        key = f"{self.below}{self._next.series}/{self._next.number:06d}"
        return ExtraWrites(((key, _record_text(record)),), obsolete)

    def _next_position(self, record: Record) -> RecordPosition | None:
        """Return the position at which a journal record continues the incident log in etcd.

        Return None if the record must start a new log. One log covers a suspected failure and the
        incident that follows from it.
        """
        last = self._last
        if last is None or last.number >= MAX_ENTRIES:
            return None
        was_suspected = last.epoch == 0 and record.entry.from_state is StateName.SUSPECT
        if not was_suspected and (record.epoch == 0 or record.epoch != last.epoch):
            return None
        return RecordPosition(last.series, last.number + 1, record.epoch)

    def written(self) -> None:
        """Advance the position in the shared incident log, after etcd has stored the last entry."""
        self._last = self._next or self._last

    def take_up(self, keys: Mapping[str, KeyValue]) -> Sequence[ForeignEntry]:
        """Take over the former leader's incident log, and return its entries, oldest first."""
        self._last = None
        suffixes = sorted(key.removeprefix(self.below) for key in keys)
        series = suffixes[-1].rpartition("/")[0] if suffixes else ""
        entries = []
        for suffix in suffixes:
            key_series, _, number = suffix.rpartition("/")
            if key_series != series:
                continue
            entry = _parse_entry(keys[f"{self.below}{suffix}"].value)
            if entry is None or not number.isdecimal() or len(number) > len(str(MAX_ENTRIES)) + 2:
                return ()
            entries.append(entry)
            self._last = RecordPosition(series, int(number), entry.epoch)
        return entries if any(entry.epoch for entry in entries) else ()


def _record_text(record: Record) -> str:
    text = _document(record.at, record.epoch, record.entry)
    if len(text) <= LONGEST:
        return text
    return _document(record.at, record.epoch, replace(record.entry, runs=(), server_log=()))


def _document(at: WallTime, epoch: Epoch, entry: JournalEntry) -> str:
    document = {"version": VERSION, "at": at, "epoch": epoch, "entry": encode(entry, secrets=False)}
    return json.dumps(document, separators=(",", ":"), allow_nan=False)


def _parse_entry(text: str) -> ForeignEntry | None:
    """Parse an incident log entry, or return None if it is invalid or from a newer version."""
    try:
        document = _Entry.model_validate_json(text)
        if document.version > VERSION:
            return None
        entry = decode(JournalEntry, document.entry)
        dumps(entry)  # Reject an entry that could not be journaled.
        return ForeignEntry(WallTime(document.at), Epoch(document.epoch), entry)
    except ValueError, RecordError:
        return None
