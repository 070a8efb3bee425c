"""Kill the daemon at each call and journal write of a rebuild, and verify that it ends well."""

from __future__ import annotations

import signal
import sys

import pytest

from tests.lab.harness.dying import AFTER, BEFORE, Fate, Stage, Way, attach, dead_or_over, stage
from tests.lab.harness.host import signal_all
from tests.lab.harness.planned import all_stream, wait_until_all_stream
from tests.lab.harness.rebuilding import WORK, rebuild, rebuilt, shell

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(3600)]

STATEMENTS = {Way.NEW_SQL: "received_tli from pg_stat_wal_receiver", Way.OLD_SQL: "as sends"}
"""The queries with which both ends confirm streaming."""
MOST_WRITES = 60


def begin(s: Stage) -> bool:
    """Request a rebuild of pg2, and return whether the daemon confirmed that."""
    return rebuild(s.w, "pg2", "--no-wait").returncode == 0


def assert_rebuilt_once(s: Stage, *, was_accepted: bool) -> None:
    w = s.w
    if w.daemon.exit_status is not None:
        w.restart()
        w.lab.monitor.wait_ready(60)
    wait_until_all_stream(w, 180)
    left = shell(w.pg2, f"ls {WORK} || :").split()
    # A command whose answer was lost may not have been journaled.
    assert left == ["old-0"] or (left == [] and not was_accepted)
    assert not left or w.status()["nodes"]["pg2"]["last_rebuild"]["succeeded"]
    assert [file.name for file in w.pg2.data.glob("failoverd*")] == []
    assert (w.status()["primary"], w.pg1.timeline, w.pg2.in_recovery) == ("pg1", 1, True)
    newest = w.pg1.sql("select max(id) from ledger")
    w.pg2.wait_for_sql(f"select count(*) from ledger where id = {newest}", "1")
    shell(w.pg2, f"rm -rf {WORK}")


@pytest.mark.parametrize("fate", [Fate.BEFORE, Fate.ALONE, Fate.AFTER], ids=lambda fate: fate.name)
def test_daemon_killed_at_each_call_finishes_the_rebuild(lab, fate):
    s = stage(lab)
    rebuilt(s.w, "pg2")
    assert_rebuilt_once(s, was_accepted=True)
    verbs = {(node, verb) for node, gate in s.ssh.items() for verb in gate.seen}
    points = [(s.ssh[node], [verb]) for node, verb in sorted(verbs) if verb.startswith("rejoin")]
    assert len(points) == 4
    if fate is Fate.AFTER:
        addresses = {Way.OLD_SQL: s.w.pg1.address, Way.NEW_SQL: s.w.pg2.address}
        points += [(s.sql, [addresses[way], text]) for way, text in STATEMENTS.items()]
    for gate, call in points:
        gate.arm("answer" if fate is Fate.AFTER else "request", *call)
        assert begin(s)
        s.w.wait(lambda gate=gate: gate.holds, 120, f"held at {call}")
        s.w.daemon.kill()
        gate.let_go("drop" if fate is Fate.BEFORE else "deliver")
        assert_rebuilt_once(s, was_accepted=True)
        gate.disarm()
    assert s.w.ledger.check(s.w.pg1).lost == ()


@pytest.mark.parametrize("injection", [BEFORE, AFTER], ids=["BEFORE", "AFTER"])
def test_daemon_killed_at_each_journal_write_finishes_the_rebuild(lab, injection):
    s = stage(lab)
    for write in range(1, MOST_WRITES):
        strace = attach(s.w, injection, write)
        was_accepted = begin(s)
        died = dead_or_over(s.w, injection, lambda ok=was_accepted: ok and all_stream(s.w))
        signal_all(lab.monitor, "strace", signal.SIGKILL)
        strace.communicate(timeout=10)
        assert_rebuilt_once(s, was_accepted=was_accepted)
        if not died:
            break
    sys.stdout.write(f"\nThe daemon was killed at {write - 1} journal writes.\n")
    assert 3 < write < MOST_WRITES - 1
    assert s.w.ledger.check(s.w.pg1).lost == ()
