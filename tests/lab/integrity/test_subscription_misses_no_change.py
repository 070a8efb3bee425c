"""The cluster subscribes to a publisher, with CREATE SUBSCRIPTION's defaults and the keeper.

The primary is cut off from failoverd and the standby, but still reaches the publisher.
"""

import time

import pytest

from tests.lab.harness.clusters.keeper import WITH_KEEPER, wait_for_receivers
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.server import REPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


@pytest.mark.parametrize("options", ["", "with (synchronous_commit = on)"], ids=["default", "on"])
def test_new_primary_has_every_published_row(lab, options):
    cluster = planned(lab, rate=20, **WITH_KEEPER)
    wait_for_receivers(cluster.pg1)
    publisher = lab.database_host("publisher", "192.0.2.20")
    lab.other_clusters["publisher"] = "other"
    publisher.initdb_primary({"wal_level": "logical", "wal_sender_timeout": "10s"})
    for server in (publisher, cluster.pg1):
        server.sql("create table orders (id int primary key)")
    publisher.sql(
        f"create publication orders for table orders; grant select on orders to {REPLICATION_ROLE};"
        f" alter role {REPLICATION_ROLE} password 'publisher'"
    )
    source = f"host={publisher.address} dbname=postgres user={REPLICATION_ROLE} password=publisher"
    cluster.pg1.sql(f"create subscription s connection '{source}' publication orders {options}")
    cluster.pg1.wait_for_sql("select srsubstate from pg_subscription_rel", "r")
    lab.monitor.failoverd("check", check=False, timeout_s=100)
    print(lab.monitor.failoverd("status").stdout)  # noqa: T201

    for host in (lab.monitor, cluster.pg2, lab.app):
        lab.part(cluster.pg1, host)
    for number in range(1, 41):
        publisher.sql(f"insert into orders values ({number})")
        time.sleep(0.1)
    cluster.wait_until_failed_over(60)
    publisher.sql("insert into orders values (41)")
    cluster.pg2.wait_for_sql("select max(id) from orders", "41", 60)

    report = lab.monitor.failoverd("report").stdout
    assert cluster.pg2.sql("select count(*) from orders") == "41"
    assert "may have told its publisher" not in report
