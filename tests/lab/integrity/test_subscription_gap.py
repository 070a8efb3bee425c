"""A subscription skips the changes that only the lost primary had applied, which is reported."""

import pytest

from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD, REPLICATION_ROLE, quoted
from tests.lab.integrity.observing import takes_over, wait_for_finding

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

SUBSCRIPTION = "from_head_office"
COUNT = "select count(*) from prices"


def publisher_for(lab, pg1):
    source = lab.database_host("source", "192.0.2.14")
    source.initdb_primary({"wal_level": "logical", "wal_sender_timeout": "10s"})
    for host in (source, pg1):
        host.sql("create table prices (id int primary key)")
    source.sql("create publication prices for table prices")
    source.sql(f"grant select on prices to {REPLICATION_ROLE}")
    password = REPLICATION_PASSWORD.replace("'", "\\'")
    conninfo = (
        f"host={source.address} dbname=postgres user={REPLICATION_ROLE} password='{password}'"
    )
    pg1.sql(f"create subscription {SUBSCRIPTION} connection {quoted(conninfo)} publication prices")
    return source


@pytest.mark.parametrize("synchronous", [False, True], ids=["asynchronous", "synchronous"])
def test_failover_names_subscription_that_skipped_changes(lab, synchronous):
    can_be_turned_off(lab)
    servers = pg1, pg2 = lab.pair(synchronous=synchronous)
    cluster = planned(
        lab, servers=servers, rate=20, failover={"max_data_loss": "1GB"}, **BY_COMMAND
    )
    source = publisher_for(lab, pg1)
    pg2.wait_for_sql("select srsubstate from pg_subscription_rel", "r", 60)
    assert SUBSCRIPTION in wait_for_finding(lab, "unreplicated_data")["sentence"]

    hold_back(pg1, pg2)
    end = source.sql(
        "insert into prices select generate_series(1, 1000); select pg_current_wal_lsn()"
    )
    pg1.wait_for_sql(COUNT, "1000")
    source.wait_for_sql(f"select confirmed_flush_lsn >= '{end}' from pg_replication_slots", "t")
    lose_host(cluster)
    assert takes_over(cluster)
    source.sql("insert into prices values (0)")
    pg2.wait_for_sql(f"{COUNT} where id = 0", "1", 90)
    assert pg2.sql(COUNT) == "1"
    assert SUBSCRIPTION in lab.monitor.failoverd("status", check=False).stdout
    assert "copy_data = true" in lab.monitor.failoverd("report").stdout.replace("\\", "")


def test_failover_names_subscription_whose_wait_was_interrupted(lab):
    can_be_turned_off(lab)
    servers = pg1, pg2 = lab.pair(synchronous=True)
    pg1.configure({"wal_retrieve_retry_interval": "500ms"})
    pg1.reload()
    cluster = planned(lab, servers=servers, rate=20, **BY_COMMAND)
    source = publisher_for(lab, pg1)
    pg1.sql(f"alter subscription {SUBSCRIPTION} set (synchronous_commit = on)")
    pg2.wait_for_sql("select srsubstate from pg_subscription_rel", "r", 60)
    waiting = (
        "from pg_stat_activity join pg_stat_subscription using (pid) where wait_event = 'SyncRep'"
    )

    hold_back(pg1, pg2)
    end = source.sql("insert into prices values (1); select pg_current_wal_lsn()")
    pg1.wait_for_sql(f"select pg_terminate_backend(pid) {waiting}", "t")
    source.wait_for_sql(f"select confirmed_flush_lsn >= '{end}' from pg_replication_slots", "t")
    lose_host(cluster)

    assert takes_over(cluster)
    source.sql("insert into prices values (0)")
    pg2.wait_for_sql(f"{COUNT} where id = 0", "1", 90)
    assert pg2.sql(COUNT) == "1"
    report = lab.monitor.failoverd("report").stdout
    assert "may have told its publisher" in report
    assert "completed with possible data loss" in report
