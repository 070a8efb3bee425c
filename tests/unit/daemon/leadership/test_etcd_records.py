"""Daemons share the incident log and their probe results through etcd."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import DaemonReport
from failoverd.core.facts.values import Instant
from failoverd.core.leadership import Term
from failoverd.core.state.states import StateName
from failoverd.daemon.leadership.etcd_records import (
    LONGEST,
    REPORT_EVERY_S,
    PeerReports,
    ReportSchedule,
    SharedIncidentLog,
    peer_report_text,
)
from failoverd.journal.store import Journal
from failoverd.observability import incident_report as report
from failoverd.transport.etcd import KeyValue
from tests.support.decisions import decisions

BELOW = "/t/main/"


class Keys:
    """The keys that a leader writes to etcd in the same transaction as the machine."""

    def __init__(self) -> None:
        self.there: dict[str, str] = {}

    def write(self, incident_log: SharedIncidentLog, record, term=1):
        beside = incident_log.beside(record, Term(term))
        if beside.gone is not None:
            first, last = beside.gone
            self.there = {k: v for k, v in self.there.items() if not first <= k < last}
        assert not set(self.there) & {key for key, _ in beside.puts}
        self.there.update(beside.puts)
        incident_log.written()

    def found(self):
        return {key: KeyValue(value, 1, 1, 0) for key, value in self.there.items()}


def failover_records():
    """Return the journal records of a failover, starting at the first suspicion."""
    records = list(decisions())
    first = next(n for n, row in enumerate(records) if row.entry.to_state is StateName.SUSPECT)
    return records[first:]


async def journal_of(directory, records=()):
    journal = Journal(directory)
    for record in records:
        await journal.append(replace(record, basis=None))
    return journal


async def test_next_leaders_report_starts_at_the_beginning_of_the_incident(tmp_path):
    keys, records = Keys(), failover_records()
    first = SharedIncidentLog(BELOW)
    for record in records[:5]:
        keys.write(first, record)
    second = SharedIncidentLog(BELOW)
    taken = second.take_up(keys.found())
    journal = await journal_of(tmp_path)
    await journal.take_up("main", taken, records[4].machine)
    for record in records[5:]:
        await journal.append(record)
    entries = [(row.at, row.entry) for row in journal.entries("main", 1)]
    assert entries == [(row.at, row.entry) for row in records if row.epoch or row in records[:5]]
    assert entries[0][1].to_state is StateName.SUSPECT
    shown = report.markdown("main", 1, entries)
    assert "suspect -> fencing" in shown
    assert report.summary("main", 1, entries)["outcome"] == "succeeded"
    assert journal.failovers("main") == {("automatic", "succeeded"): 1}
    journal.close()


async def test_returning_leader_does_not_duplicate_entries(tmp_path):
    keys, records = Keys(), failover_records()
    first, second, again = (
        SharedIncidentLog(BELOW),
        SharedIncidentLog(BELOW),
        SharedIncidentLog(BELOW),
    )
    for record in records[:4]:
        keys.write(first, record)
    assert second.take_up(keys.found())
    for record in records[4:6]:
        keys.write(second, record, term=2)
    journal = await journal_of(tmp_path, records[:4])
    await journal.take_up("main", again.take_up(keys.found()), records[5].machine)
    await journal.take_up("main", again.take_up(keys.found()), records[5].machine)
    entries = journal.entries("main", 1)
    assert [row.entry for row in entries] == [row.entry for row in records[:6]]
    assert journal.latest("main") is not None
    journal.close()


def test_next_suspicion_deletes_entries_of_previous_incident():
    keys, records = Keys(), failover_records()
    incident_log = SharedIncidentLog(BELOW)
    for record in records:
        keys.write(incident_log, record)
    assert len(keys.there) == len([row for row in records if row.epoch]) + 1
    keys.write(incident_log, records[0])
    assert len(keys.there) == 1
    # A suspicion alone is not an incident.
    assert SharedIncidentLog(BELOW).take_up(keys.found()) == ()


def test_leader_that_could_not_read_the_log_starts_a_new_one():
    keys, records = Keys(), failover_records()
    first = SharedIncidentLog(BELOW)
    for record in records[:4]:
        keys.write(first, record, term=3)
    blind = SharedIncidentLog(BELOW)
    blind.take_up({})
    keys.write(blind, records[4], term=4)
    assert [row.entry for row in SharedIncidentLog(BELOW).take_up(keys.found())] == [
        records[4].entry
    ]


def test_key_of_rejected_write_is_reused():
    keys, records = Keys(), failover_records()
    incident_log = SharedIncidentLog(BELOW)
    keys.write(incident_log, records[0])
    (lost,) = incident_log.beside(records[1], Term(1)).puts
    (again,) = incident_log.beside(records[1], Term(1)).puts
    assert lost[0] == again[0]


def test_nothing_is_shared_outside_an_incident():
    record = next(row for row in decisions() if not row.epoch)
    well = replace(record, entry=replace(record.entry, to_state=StateName.WATCHING))
    beside = SharedIncidentLog(BELOW).beside(well, Term(1))
    assert beside.puts == ()
    assert beside.gone is None


def test_oversized_command_output_is_omitted_from_shared_entry():
    record = next(row for row in decisions() if row.entry.runs)
    run = replace(record.entry.runs[0], output="x" * LONGEST)
    long = replace(record, entry=replace(record.entry, runs=(run,)))
    ((_, text),) = SharedIncidentLog(BELOW).beside(long, Term(1)).puts
    assert len(text) < LONGEST
    assert long.entry.sentence in text


@pytest.mark.parametrize(
    "malformed",
    ["", "[]", "{}", "[" * 100_000, '{"version": 1, "at": 1e999, "epoch": 1, "entry": {}}',
     '{"version": 99, "at": 1, "epoch": 1, "entry": {}}'],
)  # fmt: skip
def test_malformed_entry_discards_the_shared_log(malformed):
    keys = Keys()
    incident_log = SharedIncidentLog(BELOW)
    for record in failover_records()[:3]:
        keys.write(incident_log, record)
    keys.there[max(keys.there)] = malformed
    assert SharedIncidentLog(BELOW).take_up(keys.found()) == ()


# Peer reports about the primary: when they are sent, and how the reader dates them.


CALM = DaemonReport("d2", "pg1", heard=True, looked_at=Instant(100.0))
DAEMONS_PREFIX = "/c/daemons/"


def after_report(peer_report=CALM, lease=7, at=100.0):
    schedule = ReportSchedule()
    schedule.note_published(peer_report, lease, Instant(at))
    return schedule


def due(schedule, peer_report=CALM, lease=7, at=101.0, *, others_doubt=False):
    return schedule.is_due(peer_report, lease, Instant(at), others_doubt=others_doubt)


def test_healthy_primary_is_reported_every_ten_seconds():
    assert due(ReportSchedule())
    assert not due(after_report())
    assert not due(after_report(), at=100.0 + REPORT_EVERY_S - 0.1)
    assert due(after_report(), at=100.0 + REPORT_EVERY_S)


def test_report_is_due_after_every_probe_while_any_daemon_suspects_primary():
    silent, blind = replace(CALM, heard=False), replace(CALM, blind=True)
    assert due(after_report(silent), silent)
    assert due(after_report(blind), blind)
    assert due(after_report(), others_doubt=True)


def test_report_is_due_when_primary_or_lease_changes():
    assert due(after_report(), replace(CALM, primary="pg2"))
    assert due(after_report(), lease=8)


def peer_keys(age_s, changed, *, heard=True):
    text = peer_report_text(replace(CALM, heard=heard), Instant(100.0 + age_s))
    return {f"{DAEMONS_PREFIX}d2": KeyValue(text, changed, changed, 7)}


def test_peer_report_is_dated_from_the_previous_read():
    others = PeerReports("d1", DAEMONS_PREFIX)
    others.note({}, Instant(50.0))
    others.note(peer_keys(0.4, 3), Instant(51.0))
    assert others.reports["d2"].looked_at == 49.6
    assert others.reports["d2"].name == "d2"


def test_peer_report_from_before_a_boot_is_not_dated_at_the_boot():
    others = PeerReports("d1", DAEMONS_PREFIX)
    others.note(peer_keys(0.0, 3), Instant(5.0))
    assert others.reports["d2"].looked_at < -60


def test_rereading_a_peer_report_does_not_refresh_its_date():
    others = PeerReports("d1", DAEMONS_PREFIX)
    for at in (50.0, 51.0, 60.0):
        others.note(peer_keys(0.0, 3), Instant(at))
    first = others.reports["d2"].looked_at
    others.note(peer_keys(0.0, 3), Instant(70.0))
    assert others.reports["d2"].looked_at == first
    others.note(peer_keys(0.0, 4), Instant(71.0))
    assert others.reports["d2"].looked_at == 70.0


def test_deleted_peer_report_is_forgotten():
    others = PeerReports("d1", DAEMONS_PREFIX)
    others.note(peer_keys(0.0, 3, heard=False), Instant(50.0))
    assert others.doubt
    others.note({}, Instant(51.0))
    assert others.reports == {}
    assert not others.doubt


def test_own_report_and_unrelated_keys_are_ignored():
    others = PeerReports("d2", DAEMONS_PREFIX)
    others.note({**peer_keys(0.0, 3), "/c/leader": KeyValue("{}", 1, 1, 7)}, Instant(50.0))
    assert others.reports == {}
