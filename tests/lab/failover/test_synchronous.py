"""`synchronous: managed` removes and restores standbys, which determines what a crash loses."""

import contextlib
import json
import sqlite3

import pytest

from tests.lab.harness.clusters.several_standbys import (
    new_primary,
    wait_until_all_follow,
    watched_with,
)

pytestmark = pytest.mark.lab
NAMES = "show synchronous_standby_names"


def journaled(lab):
    """Return the sentences of all journal records, oldest first."""
    path = lab.monitor.state / "journal.sqlite3"
    with contextlib.closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as journal:
        entries = journal.execute("select entry from records order by id").fetchall()
    return [json.loads(entry)["sentence"] for (entry,) in entries]


@pytest.mark.campaign
def test_lost_standby_is_removed_and_restored_and_later_crash_loses_nothing(lab):
    pg1, _, (pg3,), ledger = watched_with(
        lab, 2, synchronous_mode="managed", failover={"restart": False}
    )
    pg1.wait_for_sql(NAMES, 'ANY 1 ("pg2", "pg3")', 20)
    pg3.pg_ctl_stop("immediate")
    pg1.wait_for_sql(NAMES, 'ANY 1 ("pg2")', 20)
    decided, done = (
        'Commits will wait for ANY 1 ("pg2").',
        "pg1 now has synchronous_standby_names = 'ANY 1 (\"pg2\")'.",
    )
    lab.monitor.wait_until(lambda: done in journaled(lab), 10, "the answer is journaled")
    written = journaled(lab)
    first = next(n for n, sentence in enumerate(written) if decided in sentence)
    assert first < written.index(done)
    ledger.wait_for(20, 30)
    pg3.start()
    pg1.wait_for_sql(NAMES, 'ANY 1 ("pg2", "pg3")', 30)
    pg1.kill9_postmaster()
    primary = new_primary(lab)
    ledger.wait_for_node(primary.name, 15)
    wait_until_all_follow(lab, primary)
    other = "pg3" if primary.name == "pg2" else "pg2"
    primary.wait_for_sql(NAMES, f'ANY 1 ("{other}")', 20)
    ledger.wait_for(20, 30)
    assert ledger.check(primary, enough=100).lost == ()


def crash_while_asynchronous(lab):
    """Crash the primary after it has committed without its only standby, then start the standby."""
    failover = {"max_data_loss": "1GB", "salvage": False, "restart": False}
    pg1, pg2, _, ledger = watched_with(lab, 1, synchronous_mode="managed", failover=failover)
    pg1.wait_for_sql(NAMES, 'ANY 1 ("pg2")', 20)
    pg2.pg_ctl_stop("fast")
    pg1.wait_for_sql(NAMES, "", 40)
    ledger.wait_for(20, 30)
    pg1.kill9_postmaster()
    pg2.start()
    return pg1, pg2, ledger


@pytest.mark.campaign
def test_crash_while_asynchronous_blocks_until_operator_accepts_loss(lab):
    pg1, pg2, ledger = crash_while_asynchronous(lab)
    lab.monitor.wait_until(
        lambda: (
            (s := lab.monitor.status())["state"] == "blocked"
            and "may lack acknowledged commits" in s["blocked"]["why"]
        ),
        60,
        "the failover is blocked",
    )
    assert pg2.in_recovery
    assert not (pg1.data / "standby.signal").exists()
    lab.monitor.failoverd("failover", "--accept-loss", "1GB", "--yes")
    assert new_primary(lab) is pg2
    ledger.wait_for_node("pg2", 15)
    assert "acknowledged commits may be missing" in lab.monitor.failoverd("report", "--full").stdout
    assert 0 < lab.monitor.metric("failoverd_wal_lost_bytes") < 16 << 20
    assert ledger.check(pg2, enough=40).lost != ()
