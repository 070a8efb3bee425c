"""What the first release has left on disk and in etcd is read, and written as it was."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from failoverd.core.facts.cluster import FROZEN_SLOT, ClusterView, Instant, Now
from failoverd.core.leadership import Term
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.events import Event
from failoverd.core.state.machine import Machine
from failoverd.core.state.restart import restore_machine
from failoverd.core.state.states import Blocked, BlockReason, Starting
from failoverd.daemon.etcd_records import (
    SharedIncidentLog,
    peer_report_text,
    read_leader,
    read_peer_report,
    read_shared,
)
from failoverd.daemon.leadership import DaemonIdentity, EtcdLeadership, EtcdLease, TermRecord, Terms
from failoverd.daemon.notifications import Spool
from failoverd.journal.codec import dumps, loads
from failoverd.journal.records import Record
from failoverd.journal.store import Journal
from failoverd.observability.incidents import Incidents
from failoverd.transport.etcd import KeyValue
from tests.compatibility.stored_shape import stored_examples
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
def test_every_row_of_an_old_journal_is_read_and_would_be_written_alike(
    journal, column, table, kind
):
    with closing(sqlite3.connect(journal.path)) as db:
        rows = db.execute(f"SELECT {column} FROM {table} WHERE {column} IS NOT NULL").fetchall()
    assert rows
    for (text,) in rows:
        assert dumps(loads(kind, text)) == text


def test_each_class_is_read_and_written_alike():
    for kind, text in stored_examples().values():
        assert dumps(loads(kind, text)) == text


def test_a_daemon_goes_on_from_an_old_journal(journal):
    machine = journal.latest("demo")
    assert isinstance(machine.state, Blocked)
    assert machine.state.reason is BlockReason.COOLDOWN
    assert machine.memory.primary == "pg1"
    assert isinstance(restore_machine(machine, Instant(0.0)).state, Starting)


def test_old_incidents_are_listed_reported_and_explained(journal):
    incidents = Incidents(journal)
    found = {one["id"]: (one["outcome"], one["trigger"]) for one in incidents.listed("demo")}
    assert found[1] == ("succeeded", "automatic")
    assert found[2] == ("succeeded", "switchover")
    assert found["s62"] == ("refused", "automatic")
    for number in found:
        assert incidents.text("demo", number, "markdown")
        assert incidents.text("demo", number, "svg")
        decisions = incidents.explained("demo", number)["decisions"]
        assert decisions
        assert all(one["replayed"] for one in decisions)
    done = [one["done"] for one in incidents.document("demo", 1)["procedure"]]
    assert done.count(False) == 1  # no way of the applications is configured


def test_the_release_before_has_its_journal_back_as_it_left_it(old_journal, tmp_path):
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db:
        db.executescript(old_journal)
        was = list(db.iterdump())
    Journal(tmp_path).close()
    (tmp_path / "journal.sqlite3-wal").write_text("of a daemon that was killed")
    way_back = {"/var/lib/failoverd": str(tmp_path)}
    commands = block("operation.md", "journal-before-1.sqlite3", __file__, **way_back)
    subprocess.run(["sh", "-ec", commands], check=True)
    assert {file.name for file in tmp_path.glob("journal*")} == {"journal.sqlite3"}
    with closing(sqlite3.connect(tmp_path / "journal.sqlite3")) as db:
        assert db.execute("PRAGMA user_version").fetchone() == (2,)
        assert list(db.iterdump()) == was


def kept(key):
    return KeyValue(IN_ETCD[key], 7, 7, 7)


def test_what_daemons_tell_each_other_in_etcd_is_understood_and_written_alike():
    assert read_leader(kept(f"{BELOW}leader")) == ("monitor1", "http://monitor1.example:9187/")
    shared = read_shared(kept(f"{BELOW}machine"))
    assert shared.machine.memory.primary == "pg2"
    assert dumps(shared.machine) == json.loads(shared.text)["machine"]
    (key,) = (key for key in IN_ETCD if key.startswith(f"{BELOW}daemons/"))
    said = read_peer_report(IN_ETCD[key], Instant(100.0))
    assert (said.name, said.primary, said.heard, said.blind) == ("monitor1", "pg1", False, False)
    assert peer_report_text(said, Instant(100.0)) == IN_ETCD[key]


def test_the_next_leader_takes_up_what_was_told_of_the_incident_and_tells_it_alike():
    steps = {key: kept(key) for key in IN_ETCD if key.startswith(f"{BELOW}told/")}
    taken = SharedIncidentLog(BELOW).take_up(steps)
    assert len(taken) == len(steps) == 11
    machine = Machine()
    telling = SharedIncidentLog(BELOW)
    for (key, there), one in zip(sorted(steps.items()), taken, strict=True):
        record = Record("demo", one.at, one.epoch, one.entry, machine)
        assert telling.beside(record, Term(2)).puts == ((key, there.value),)
        telling.written()


def test_etcd_has_the_keys_of_always(journal):
    named, lease = DaemonIdentity("a", ""), EtcdLease(None, 5.0)
    mine = EtcdLeadership("demo", "/failoverd/", named, lease, journal)
    assert {mine._leader_key, mine._machine_key} == {f"{BELOW}leader", f"{BELOW}machine"}
    assert mine._daemons == f"{BELOW}daemons/"


def test_small_files_of_the_state_directory_are_read_and_written_alike(tmp_path):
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


def test_a_freeze_of_the_first_release_is_known_again():
    """By the slot in the settings of the standby."""
    assert FROZEN_SLOT == "failoverd_frozen_"
