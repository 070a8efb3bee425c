"""After a restore that nobody announced, both histories are kept until an operator chooses one.

RUNS in the environment is the number of restores in the repeated test.
"""

import time

import pytest

from tests.lab.harness.clusters.keeper import WITH_KEEPER
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import HOME
from tests.lab.harness.operators.restore import (
    HAS_ORDERS,
    RUNS,
    make_mistake,
    restore_base_backup,
    take_base_backup,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(200 + 60 * RUNS)]

REBUILD_S = 8
"""Long enough for an automatic rebuild to begin."""
STARTED = "select pg_postmaster_start_time()"


def idle_pair(lab, **sections):
    cluster = planned(lab, rate=20, rebuild={"automatic": True}, **sections)
    cluster.ledger.stop()
    return cluster


def status_text(lab):
    return lab.monitor.failoverd("status", check=False).stdout


def restore_during_pause(cluster, kind):
    """Restore pg1, and return the seconds until the status shows that."""
    take_base_backup(cluster.pg1)
    before = make_mistake(cluster.pg1, cluster.pg2)
    cluster.monitor.failoverd("pause")
    cluster.pg1.pg_ctl_stop()
    restore_base_backup(cluster.pg1, before)
    if kind == "snapshot":  # Without recovery, the server continues on its old timeline.
        (cluster.pg1.data / "recovery.signal").unlink()
    cluster.pg1.start()
    cluster.pg1.wait_for_sql("select pg_is_in_recovery()", "f")
    began = time.monotonic()
    cluster.wait_until(
        lambda: "pg2 has" in cluster.status()["restore"]["sentence"],
        30,
        "the restore is recognized",
    )
    took_s = time.monotonic() - began
    cluster.monitor.failoverd("resume", "--no-wait")
    return took_s


@pytest.mark.parametrize("kind", ["backup", "snapshot"])
def test_standby_is_unchanged_until_adopt(lab, kind):
    cluster = idle_pair(lab)
    for _ in range(RUNS):
        started = cluster.pg2.sql(STARTED)
        took_s = restore_during_pause(cluster, kind)
        print(f"recognized after {took_s:.1f} s")  # noqa: T201
        assert took_s < 3
        time.sleep(REBUILD_S)
        text = status_text(lab)
        for words in ("pg1 was restored", "failoverd adopt pg1", "failoverd failover --to pg2"):
            assert words in text, text
        advice = text + lab.monitor.failoverd("check", check=False).stdout
        assert "failoverd rebuild" not in advice
        assert "reset primary_slot_name" not in advice
        assert cluster.status()["nodes"]["pg2"]["lag_bytes"] is None
        assert lab.monitor.failoverd("rebuild", "pg2", "--yes", check=False).returncode == 1
        assert (cluster.pg2.sql(STARTED), cluster.pg2.sql(HAS_ORDERS)) == (started, "f")
        lab.monitor.failoverd("adopt", "pg1", "--yes", timeout_s=120)
        wait_until_all_stream(cluster)
        labels = cluster.pg2.run(["find", HOME, "-name", "pg_control"]).stdout.split()
        (kept,) = {label.removesuffix("/global/pg_control") for label in labels} - {
            cluster.pg2.data_dir
        }
        cluster.pg2.run(["rm", "-r", kept])
    print(text)  # noqa: T201


@pytest.mark.parametrize(("kind", "sections"), [("backup", WITH_KEEPER), ("snapshot", {})])
def test_one_command_returns_to_the_standbys_history(lab, kind, sections):
    cluster = idle_pair(lab, **sections)
    restore_during_pause(cluster, kind)
    lab.monitor.failoverd("failover", "--to", "pg2", "--yes")
    cluster.pg2.sql("create table afterwards ()")
    lab.monitor.failoverd("rejoin", "pg1", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)
    assert cluster.pg1.sql(HAS_ORDERS) == "f"


@pytest.mark.parametrize("has_rejoined", [False, True], ids=["fenced", "rejoined"])
def test_primary_that_is_restored_after_its_failover_is_fenced_until_adopt(lab, has_rejoined):
    cluster = idle_pair(lab, rejoin="manual")
    take_base_backup(cluster.pg1)
    before = make_mistake(cluster.pg1, cluster.pg2)
    cluster.pg1.pg_ctl_stop()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 60, "pg2 has taken over"
    )
    if has_rejoined:
        lab.monitor.failoverd("rejoin", "pg1", "--yes", timeout_s=120)
        wait_until_all_stream(cluster)
        cluster.pg1.pg_ctl_stop()
    restore_base_backup(cluster.pg1, before)
    cluster.pg1.start()
    cluster.wait_until(lambda: not cluster.pg1.postmaster, 30, "pg1 is fenced again")
    cluster.wait_until(
        lambda: "instead: failoverd adopt pg1" in status_text(lab), 30, "both are offered"
    )
    assert "failoverd rejoin pg1" in status_text(lab)
    lab.monitor.failoverd("adopt", "pg1", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)
    assert cluster.pg2.sql(HAS_ORDERS) == "t"
