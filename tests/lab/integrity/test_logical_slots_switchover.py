"""With `logical_slots: report`, a switchover drains a slot, drops it, and reports the repair."""

import shlex

import pytest

from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD, REPLICATION_ROLE, quoted
from tests.lab.integrity.observing import wait_for_finding

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

SLOT = "changes_for_reports"
COUNT = "select count(*) from orders"
FILL = (
    "alter table orders alter payload set storage external;"
    " insert into orders select n, repeat('x', 50000) from generate_series(1, 1000) n"
)
SLOW_TRIGGER = """
create function slow() returns trigger language plpgsql
    as 'begin perform pg_sleep(0.02); return new; end';
create trigger slow before insert on orders for each row execute function slow();
alter table orders enable always trigger slow
"""


def subscriber_of(lab, pg1, pg2):
    reader = lab.database_host("reader", "192.0.2.14")
    reader.initdb_primary({"wal_retrieve_retry_interval": "1s"})
    for host in (pg1, reader):
        host.sql("create table orders (id int primary key)")
    pg1.sql("create publication everything for table orders")
    pg1.sql(f"grant select on orders to {REPLICATION_ROLE}")
    password = REPLICATION_PASSWORD.replace("'", "\\'")
    conninfo = (
        f"host={pg1.address},{pg2.address} target_session_attrs=read-write dbname=postgres"
        f" user={REPLICATION_ROLE} password='{password}'"
    )
    reader.sql(
        f"create subscription warehouse connection {quoted(conninfo)} publication everything"
        f" with (slot_name = {SLOT})"
    )
    reader.wait_for_sql("select srsubstate from pg_subscription_rel", "r", 60)
    pg1.sql("insert into orders values (-1)")
    reader.wait_for_sql(COUNT, "1")
    return reader


def test_switchover_drains_and_names_logical_slot(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    for host in servers:
        host.configure({"wal_level": "logical"})
        host.pg_ctl_stop()
        host.start()
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=servers, rate=20, logical_slots="report")
    reader = subscriber_of(lab, pg1, pg2)
    assert SLOT in wait_for_finding(lab, "unreplicated_data")["sentence"]
    assert SLOT in lab.monitor.failoverd("switchover", "--dry-run", check=False).stdout

    # Each row takes the subscriber 20 ms, and the rows are far more than the sockets can buffer.
    for host in (pg1, reader):
        host.sql("alter table orders add column payload text")
    reader.sql(SLOW_TRIGGER)
    pg1.sql(FILL)
    cluster.wait_until(
        lambda: not cluster.status()["switchover_obstacles"], 60, "a switchover is possible"
    )
    lab.monitor.failoverd("switchover", "--yes", "--lose-slots", timeout_s=180)
    reader.wait_for_sql(COUNT, "1001", 60)
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "no connected logical replication client has changes left to receive" in report

    command = next(line for line in report.splitlines() if "pg_create_logical" in line)
    pg2.sql(shlex.split(command)[-1])
    pg2.sql("insert into orders values (0)")
    reader.wait_for_sql(COUNT, "1002", 60)
