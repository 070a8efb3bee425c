"""A clone that streams under a standby's name acknowledges commits which that standby lacks."""

import pytest

from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import hold_back_by_filter
from tests.lab.integrity.observing import takes_over, wait_for_finding

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

CLONE = "192.0.2.14"


def with_clone_named_pg2(lab):
    can_be_turned_off(lab)
    servers = lab.pair(synchronous=True)
    cluster = planned(lab, servers=servers, rate=20, failover={"max_data_loss": "0"}, **BY_COMMAND)
    lab.database_host("clone", CLONE).clone_from(cluster.pg1, application_name="pg2")
    cluster.pg1.wait_for_sql(
        "select count(*) from pg_stat_replication"
        " where application_name = 'pg2' and state = 'streaming'",
        "2",
    )
    return cluster


def test_standby_is_not_promoted_without_commits_that_its_clone_acknowledged(lab):
    cluster = with_clone_named_pg2(lab)
    cluster.pg1.sql("create table orders (n int)")
    cluster.pg2.wait_for_sql("select to_regclass('orders') is not null", "t")
    hold_back_by_filter(lab, cluster.pg1, [cluster.pg2])
    cluster.pg1.wait_for_sql("select host(client_addr) from pg_stat_replication", CLONE)
    cluster.pg1.sql("".join(f"insert into orders values ({n});" for n in range(100)), timeout_s=60)
    cluster.ledger.wait_for(100, 60)
    assert cluster.failovers_begun() == 0
    lose_host(cluster)
    assert not takes_over(cluster), lab.monitor.failoverd("report").stdout
    assert cluster.pg2.in_recovery


def test_check_names_second_receiver_with_same_name(lab):
    with_clone_named_pg2(lab)
    assert CLONE in wait_for_finding(lab, "synchronous_identity")["sentence"]
