"""Data that the first release stored on disk and in etcd is read and written identically."""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.diagnosis.memory import CommitStall, Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import Epoch, Instant, Now
from failoverd.core.leadership import Term
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.events import Event
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Starting
from failoverd.daemon.leadership.etcd_election import DaemonIdentity, EtcdLeadership
from failoverd.daemon.leadership.etcd_lease import EtcdLease
from failoverd.daemon.leadership.etcd_records import (
    SharedIncidentLog,
    TermRecord,
    peer_report_text,
    read_leader,
    read_peer_report,
    read_shared,
    shared_part,
)
from failoverd.daemon.leadership.terms import Terms
from failoverd.daemon.notifications.spool import Spool
from failoverd.journal.codec import decode, dumps, encode, loads
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from failoverd.observability.history import Incidents
from failoverd.transport.etcd import KeyValue
from tests.compatibility.stored_shape import stored_examples
from tests.support.releases import package_before
from tests.support.scripted_overload import overloaded
from tests.support.written import block

HERE = Path(__file__).parent
IN_ETCD = json.loads((HERE / "etcd.json").read_text())
BELOW = "/failoverd/demo/"


COLUMNS = (
    ("entry", "records", JournalEntry),
    ("machine", "records", Machine),
    ("view", "records", ClusterView),
    ("before", "bases", Machine),
    ("event", "bases", Event),
    ("now", "bases", Now),
    ("policy", "policies", Policy),
)


@pytest.mark.parametrize(("column", "table", "kind"), COLUMNS)
@pytest.mark.long
def test_every_row_of_old_journal_round_trips(journal, column, table, kind):
    with closing(sqlite3.connect(journal.path)) as db:
        rows = db.execute(f"SELECT {column} FROM {table} WHERE {column} IS NOT NULL").fetchall()
    assert rows
    for (text,) in rows:
        assert dumps(loads(kind, text)) == text


def test_every_stored_class_round_trips():
    for kind, text in stored_examples().values():
        assert dumps(loads(kind, text)) == text


def test_machine_is_restored_from_old_journal(journal):
    machine = journal.latest("demo")
    assert isinstance(machine.state, Blocked)
    assert machine.state.reason is BlockReason.COOLDOWN
    assert machine.memory.primary == "pg1"
    assert isinstance(restore_machine(machine, Instant(0.0)).state, Starting)


@pytest.mark.long
def test_old_incidents_are_listed_reported_and_explained(journal):
    incidents = Incidents(journal)
    incidents_by_id = {
        item["id"]: (item["outcome"], item["trigger"]) for item in incidents.listed("demo")
    }
    assert incidents_by_id[1] == ("succeeded", "automatic")
    assert incidents_by_id[2] == ("succeeded", "switchover")
    assert incidents_by_id["s62"] == ("refused", "automatic")
    for number in incidents_by_id:
        assert incidents.text("demo", number, "markdown")
        assert incidents.text("demo", number, "svg")
        decisions = incidents.explained("demo", number)["decisions"]
        assert decisions
        assert all(item["replayed"] for item in decisions)
    done = [item["done"] for item in incidents.document("demo", 1)["procedure"]]
    assert done.count(False) == 1  # No redirect target is configured.


@pytest.mark.parametrize("earlier_numbers", [(), (1,), (2, 9)], ids=str)
@pytest.mark.long
def test_documented_downgrade_restores_the_old_journal(old_journal, tmp_path, earlier_numbers):
    earlier = {f"journal-before-{number}.sqlite3" for number in earlier_numbers}
    for name in earlier:
        (tmp_path / name).write_text("of an earlier upgrade")
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db:
        db.executescript(old_journal)
        was = list(db.iterdump())
    Journal(tmp_path).close()
    (tmp_path / "journal.sqlite3-wal").write_text("of a daemon that was killed")
    paths = {"/var/lib/failoverd": str(tmp_path)}
    commands = block("upgrade.md", "journal-before-", __file__, **paths)
    subprocess.run(["sh", "-ec", commands], check=True)
    assert {file.name for file in tmp_path.glob("journal*")} == {"journal.sqlite3", *earlier}
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db:
        assert db.execute("PRAGMA user_version").fetchone() == (2,)
        assert list(db.iterdump()) == was


def key_value(key):
    return KeyValue(IN_ETCD[key], 7, 7, 7)


def test_etcd_records_round_trip():
    assert read_leader(key_value(f"{BELOW}leader")) == ("monitor1", "http://monitor1.example:9187/")
    shared = read_shared(key_value(f"{BELOW}machine"))
    assert shared.machine.memory.primary == "pg2"
    assert dumps(shared.machine) == json.loads(shared.text)["machine"]
    (key,) = (key for key in IN_ETCD if key.startswith(f"{BELOW}daemons/"))
    report = read_peer_report(IN_ETCD[key], Instant(100.0))
    assert (report.name, report.primary, report.heard, report.blind) == (
        "monitor1",
        "pg1",
        False,
        False,
    )
    assert peer_report_text(report, Instant(100.0)) == IN_ETCD[key]


READ_MACHINE = """
import sys
from failoverd.core.state.machine import Machine
from failoverd.journal.codec import loads
print(loads(Machine, sys.stdin.read()).memory.primary)
"""


@pytest.mark.long
def test_earlier_follower_reads_the_state_of_an_overloaded_primary(tmp_path):
    """Otherwise it could not take over, if leadership moved during a rolling upgrade."""
    machine = overloaded().machine
    assert machine.memory.doubt.is_writing
    machine = replace(machine, memory=replace(machine.memory, commit_stall=CommitStall(1.0, 2.0)))
    result = subprocess.run(
        [sys.executable, "-c", READ_MACHINE], input=dumps(shared_part(machine)), cwd=tmp_path,
        env={"PYTHONPATH": str(package_before())}, capture_output=True, text=True,
        check=False,
    )  # fmt: skip
    assert result.stdout == "pg1\n", result.stderr


def test_shared_incident_log_round_trips():
    steps = {key: key_value(key) for key in IN_ETCD if key.startswith(f"{BELOW}told/")}
    taken = SharedIncidentLog(BELOW).take_up(steps)
    assert len(taken) == len(steps) == 11
    machine = Machine()
    incident_log = SharedIncidentLog(BELOW)
    for (key, stored), item in zip(sorted(steps.items()), taken, strict=True):
        record = Record("demo", item.at, item.epoch, item.entry, machine)
        assert incident_log.beside(record, Term(2)).puts == ((key, stored.value),)
        incident_log.written()


def test_etcd_key_names_are_unchanged(journal):
    identity, lease = DaemonIdentity("a", ""), EtcdLease(None, 5.0)
    leadership = EtcdLeadership("demo", "/failoverd/", identity, lease, journal)
    assert {leadership._leader_key, leadership._machine_key} == {
        f"{BELOW}leader",
        f"{BELOW}machine",
    }
    assert leadership._daemons == f"{BELOW}daemons/"


def test_term_and_notification_files_round_trip(tmp_path):
    terms, notice = tmp_path / "terms.json", tmp_path / "notifications/webhook" / f"{7:020d}.json"
    texts = {
        terms: '{"demo": ["3ce039c783c726e7", 12]}',
        notice: '{"noted_at": 5.0, "document": {"kind": "blocked"}}',
    }
    Terms(tmp_path).keep("demo", TermRecord("3ce039c783c726e7", Term(12)))
    Spool(tmp_path / "notifications").add("webhook", 7, 5.0, {"kind": "blocked"})
    assert {file: file.read_text() for file in texts} == texts
    assert Terms(tmp_path).of("demo") == TermRecord("3ce039c783c726e7", Term(12))
    assert Spool(tmp_path / "notifications").first("webhook").document == {"kind": "blocked"}


def test_frozen_slot_prefix_is_unchanged():
    """The slot name identifies a standby that the first release froze."""
    assert FROZEN_SLOT == "failoverd_frozen_"


@pytest.mark.parametrize(
    ("value", "change", "stored"),
    [
        (Memory(), {"is_presumed": True}, True),
        (NodeJob(Job.REJOINING, Epoch(1)), {"returns_to": Job.QUARANTINED}, "quarantined"),
    ],
)
def test_field_for_ending_an_outage_is_stored_only_when_it_is_set(value, change, stored):
    (name,), changed = change, replace(value, **change)
    assert name not in encode(value)
    assert encode(changed) == {**encode(value), name: stored}
    assert decode(type(value), encode(changed)) == changed
