"""A loss is notified once, with the right node, and only if it is one."""

import os
import time

import pytest

from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.checks.notifications import NOTIFY, notified
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import BIN_DIR, SOCKET_DIR
from tests.lab.harness.operators.check_command import results

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

DAEMON = {"notify": NOTIFY}


@pytest.mark.parametrize(("kept", "discarded"), [("pg1", "pg2"), ("pg2", "pg1")])
def test_split_brain_names_the_discarded_side(lab, kept, discarded):
    manual = {"mode": "manual"}  # Otherwise the promoted node is stopped at once.
    cluster = planned(lab, rate=20, rejoin_delay="1h", daemon=DAEMON, failover=manual)
    lab.allow_two_primaries("the standby is promoted by hand")
    cluster.pg2.pg_ctl("promote", "-w")
    lab.monitor.wait_for_state("blocked", 20)
    cluster.server(discarded).sql("create table only_here ()")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["divergence"], 30, "the commits are counted"
    )
    if kept == "pg2":
        lab.monitor.failoverd("adopt", kept, "--yes")
    lab.monitor.failoverd("fence", discarded, "--yes")

    cluster.wait_until(lambda: notified(lab, "data_lost"), 45, "the loss is notified")
    cluster.wait_until(
        lambda: "also accepted" in " ".join(cluster.status()["details"]), 30, "it is over"
    )
    assert f"{discarded} also accepted writes" in lab.monitor.failoverd("status").stdout
    (sentence,) = notified(lab, "data_lost")
    assert sentence.startswith(f"Data was lost: {discarded} has ")
    assert len(notified(lab, "split_brain")) == 1


def test_commits_that_no_standby_acknowledged_are_not_a_confirmed_loss(lab):
    can_be_turned_off(lab)
    servers = lab.pair(synchronous=True)
    cluster = planned(lab, servers=servers, rate=20, rejoin_delay="1h", daemon=DAEMON, **BY_COMMAND)
    hold_back(cluster.pg1, cluster.pg2)
    # The application's commit may have reached pg2 already, and only wait for the reply.
    unsent = "create table unsent ()"
    psql = [f"{BIN_DIR}/psql", "-X", "-h", SOCKET_DIR, "-c", unsent]
    commit = cluster.pg1.spawn(psql, user="postgres")
    waiting = f"from pg_stat_activity where wait_event = 'SyncRep' and query = '{unsent}'"
    cluster.pg1.wait_for_sql(f"select count(*) {waiting}", "1")
    lose_host(cluster)
    commit.communicate(timeout=30)
    assert commit.returncode != 0
    cluster.wait_until(lambda: notified(lab, "succeeded"), 60, "pg2 has taken over")
    assert "no synchronous commit was lost" in notified(lab, "succeeded")[0]

    lab.link_up(cluster.pg1)
    divergence = cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["divergence"], 60, "pg1 is measured"
    )
    assert divergence["commits"]
    time.sleep(3)  # A notification would come at once.
    assert notified(lab, "data_lost") == []


def with_short_table_on_pg2(lab, *, trio=False, is_known=True, **sections):
    pg1, pg2, *_ = servers = lab.trio() if trio else lab.pair(synchronous=False)
    pg1.sql("create table invoices as select generate_series(1, 100000) as n")
    pg1.sql("vacuum freeze analyze invoices; checkpoint")
    end = pg1.sql("select pg_current_wal_lsn()")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    pg2.pg_ctl_stop()
    pg2.start()
    pg2.wait_until_streaming()
    table = pg2.data / pg1.sql("select pg_relation_filepath('invoices')")
    if is_known:
        os.truncate(table, 100 * 8192)
    cluster = planned(lab, servers=servers, rate=20, daemon=DAEMON, **sections)
    assert ("invoices" in results(lab)["breaking_differences", "pg2"]["sentence"]) is is_known
    os.truncate(table, 100 * 8192)
    return cluster


def test_intact_standby_is_elected_over_one_that_lacks_data(lab):
    cluster = with_short_table_on_pg2(lab, trio=True)
    plan = "switchover", "--dry-run"
    cluster.wait_until(
        lambda: "pg3 would take over" in lab.monitor.failoverd(*plan).stdout, 20, "pg3 leads"
    )
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg3", 60, "pg3 is the primary")
    assert cluster.server("pg3").sql("select count(*) from invoices") == "100000"


def wait_until_pg1_is_held(cluster):
    cluster.wait_until(
        lambda: "is kept stopped" in cluster.status()["nodes"]["pg1"]["job_detail"],
        45,
        "it is held",
    )


def test_missing_data_is_notified_once_although_the_old_host_returns_later(lab):
    can_be_turned_off(lab)
    cluster = with_short_table_on_pg2(lab, **BY_COMMAND)
    lab.link_down(cluster.pg1)
    cluster.wait_until(lambda: cluster.status()["blocked"], 30, "the failover is blocked")
    lab.monitor.failoverd("failover", "--to", "pg2", "--accept-loss", "1GB", "--yes", timeout_s=90)
    cluster.wait_until(lambda: notified(lab, "handover_failed"), 60, "the missing data is notified")
    lab.link_up(cluster.pg1)
    wait_until_pg1_is_held(cluster)
    time.sleep(3)  # The comparison for the report runs at the same time.
    (sentence,) = notified(lab, "handover_failed")
    assert "of postgres.public.invoices, of which pg1 may have the only copy" in sentence


def test_only_copy_is_kept_after_a_switchover(lab):
    cluster = with_short_table_on_pg2(lab, is_known=False)
    result = lab.monitor.failoverd("switchover", "--yes", check=False, timeout_s=120)
    lab.add_evidence(lambda: result.stdout + result.stderr)
    wait_until_pg1_is_held(cluster)
    assert cluster.pg1.postmaster is None
    assert "is kept stopped" in result.stdout + result.stderr
    cluster.wait_until(lambda: notified(lab, "handover_failed"), 30, "the missing data is notified")

    lab.monitor.failoverd("rejoin", "pg1", "--yes", timeout_s=120)
    wait_until_all_stream(cluster)
