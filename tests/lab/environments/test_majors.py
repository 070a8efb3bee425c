"""End-to-end failovers on each supported major version of PostgreSQL."""

import pytest

from tests.lab.harness.clients.ledger import Account
from tests.lab.harness.clusters.keeper import (
    assert_failover_loses_nothing,
    commit_without_standby,
    destroy_primary,
    kept,
)
from tests.lab.harness.clusters.quick import QuickCluster, wait_until_it_would_work
from tests.lab.harness.clusters.with_rejoin import (
    REPLICATION,
    planned,
    rewind_old_primary,
    wait_until_all_stream,
)
from tests.lab.harness.faults.standby_lag import fill, hold_back, switch_point, true_end
from tests.lab.harness.hosts.majors import MAJORS, OF_THE_LAB, host_of
from tests.lab.harness.hosts.server import REPLICATION_PASSWORD, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(1200)]

LAG_MB = 20
END_SENDERS = "select pg_terminate_backend(pid) from pg_stat_replication"
WITH_SLOT_TEST = (17, 18, 19)
"""On these versions, the test of failover slots includes the crash with lagging standbys."""


def trio_of(lab: Lab, major: int, **settings: str) -> list[DatabaseHost]:
    return servers_of(lab, major, 3, **settings)


def servers_of(lab: Lab, major: int, count: int, **settings: str) -> list[DatabaseHost]:
    servers = [
        lab.database_host(f"pg{number}", f"192.0.2.1{number}", host_of(major))
        for number in range(1, count + 1)
    ]
    servers[0].initdb_primary(settings)
    for standby in servers[1:]:
        standby.clone_from(servers[0], slot=standby.name)
    return servers


def watched_trio(lab: Lab, servers: list[DatabaseHost]) -> QuickCluster:
    lab.monitor.private_file("replication", REPLICATION_PASSWORD + "\n")
    lab.monitor.write_config(servers, replication=REPLICATION, rejoin_delay="0s")
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    ledger = lab.app.start_ledger(servers, rate=200)
    ledger.wait_for(50, 30)
    return QuickCluster(lab, servers[0], servers[1], daemon, ledger)


def fails_over_without_loss(cluster: QuickCluster, major: str) -> tuple[DatabaseHost, Account]:
    """Crash the primary while its standbys lag, and verify salvage, repointing and rejoin."""
    hold_back(cluster.pg1, *cluster.lab.servers[1:])
    fill(cluster.pg1, LAG_MB)
    cluster.ledger.wait_for(100, 30)
    cluster.pg1.kill9_all()
    cluster.wait_until(
        lambda: (
            (s := cluster.status()).get("primary") in ("pg2", "pg3") and s["state"] == "watching"
        ),
        60,
        "a standby is promoted",
    )
    primary = next(s for s in cluster.lab.servers if s.name == cluster.status()["primary"])
    assert switch_point(primary) == true_end(cluster.pg1, 1)
    wait_until_all_stream(cluster, 180)
    assert primary.sql("show server_version").startswith(major)
    assert cluster.pg1.in_recovery
    cluster.ledger.wait_for(100, 30)
    assert cluster.monitor.metric("failoverd_wal_lost_bytes") == 0
    assert cluster.monitor.metric("failoverd_wal_salvaged_bytes_total") > LAG_MB * 1000 * 1000
    account = cluster.ledger.check(primary, enough=200)
    assert account.lost == ()
    assert account.timelines == (1, 2)
    return primary, account


@pytest.mark.parametrize("major", [major for major in MAJORS if major not in WITH_SLOT_TEST])
def test_crash_with_lagging_standbys_loses_nothing(lab, major):
    cluster = watched_trio(lab, trio_of(lab, major))
    fails_over_without_loss(cluster, str(major))


@pytest.mark.parametrize("major", [major for major in MAJORS if major != OF_THE_LAB])
def test_diverged_primary_is_rewound(lab, major):
    cluster = planned(
        lab, servers=trio_of(lab, major)[:2], rejoin="manual", failover={"salvage": False}
    )
    hold_back(cluster.pg1, *lab.servers[1:])
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: cluster.status()["primary"] != "pg1", 60, "a standby is promoted")
    rewind_old_primary(cluster, 180)
    assert "pg1 is a standby" in cluster.daemon.log_text
    assert cluster.pg1.sql("select to_regclass('never_seen') is null") == "t"


def test_keeper_supplies_what_the_standby_lacks_on_the_newest_version(lab):
    cluster = kept(lab, servers=servers_of(lab, MAJORS[-1], 2))
    commit_without_standby(cluster, LAG_MB)
    destroy_primary(cluster)
    assert_failover_loses_nothing(cluster)
    assert cluster.monitor.metric("failoverd_wal_salvaged_bytes_total") > LAG_MB * 1000 * 1000


def test_standby_that_missed_a_fork_gets_the_wal_on_the_newest_version(lab):
    pg1, pg2, pg3 = servers = trio_of(lab, MAJORS[-1])
    cluster = planned(lab, servers=servers)
    lab.monitor.failoverd("switchover", "--to", "pg2", "--yes", timeout_s=120)
    wait_until_all_stream(cluster, 120)  # pg3 now has a history file that this version wrote.
    for server in (pg1, pg2):
        lab.part(server, pg3)
    pg3.sql("alter system set wal_receiver_timeout = '2s'")
    pg3.sql("select pg_reload_conf()")
    pg3.wait_for_sql("select count(*) from pg_stat_wal_receiver where status = 'streaming'", "0")
    pg2.sql(f"{END_SENDERS} where application_name = 'pg3'")
    lab.monitor.failoverd("switchover", "--to", "pg1", "--yes", "--no-wait")
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg1", 60, "pg1 takes over")
    cluster.wait_until(lambda: cluster.status()["nodes"]["pg2"]["job"] == "ok", 120, "a rejoin")
    lab.monitor.failoverd("maintenance", "on", "pg2")
    cluster.ledger.wait_for(100, 30)

    pg1.kill9_all()

    cluster.wait_until(lambda: cluster.status()["primary"] == "pg3", 90, "pg3 is promoted")
    cluster.ledger.wait_for(100, 30)
    account = cluster.ledger.check(pg3, enough=200)
    assert (account.lost, account.timelines) == ((), (1, 2, 3, 4))


# Source: PostgreSQL documentation, "Replication Slot Synchronization"
SYNCHRONIZED = {
    "wal_level": "logical",
    "hot_standby_feedback": "on",
    "sync_replication_slots": "on",
}
MAKE_SLOTS = (
    "select pg_create_logical_replication_slot('kept', 'test_decoding', failover => true);"
    "select pg_create_logical_replication_slot('gone', 'test_decoding')"
)
DELIVERED = (
    "select count(*) from pg_logical_slot_peek_changes('kept', null, null)"
    " where data like 'table public.ledger: INSERT%'"
)
# Advance the slot as a consumer would. A standby does not synchronize a slot that is behind its own
# WAL.
ADVANCED = "select pg_replication_slot_advance('kept', pg_current_wal_lsn())"
SYNCED = (
    "select count(*) from pg_replication_slots"
    " where slot_name = 'kept' and synced and not temporary"
)


def until_synchronized(primary: DatabaseHost, standbys: list[DatabaseHost]) -> None:
    def is_synchronized() -> bool:
        primary.sql(ADVANCED)
        return all(standby.sql(SYNCED) == "1" for standby in standbys)

    wait_until(is_synchronized, 90, "the standbys have the failover slot", interval_s=0.5)


@pytest.mark.parametrize("major", WITH_SLOT_TEST)
def test_failover_slot_survives_and_lost_logical_slot_is_reported(lab, major):
    servers = trio_of(lab, major, **SYNCHRONIZED)
    for standby in servers[1:]:
        conninfo = standby.sql("show primary_conninfo").replace("'", "''")
        standby.sql(f"alter system set primary_conninfo = '{conninfo} dbname=postgres'")
        standby.sql("select pg_reload_conf()")
    servers[0].sql(MAKE_SLOTS)
    until_synchronized(servers[0], servers[1:])
    cluster = watched_trio(lab, servers)
    primary, account = fails_over_without_loss(cluster, str(major))
    slots = (
        "select string_agg(slot_name, ',') from pg_replication_slots where slot_type = 'logical'"
    )
    assert primary.sql(slots) == "kept"
    assert int(primary.sql(DELIVERED, timeout_s=60)) >= account.acknowledged
    report = lab.monitor.failoverd("report").stdout
    assert f"Slot kept continues on {primary.name}" in report
    assert "Slot gone is lost" in report
    until_synchronized(primary, [server for server in servers if server is not primary])


def test_slot_is_kept_although_only_the_effective_wal_level_is_logical(lab):
    servers = trio_of(lab, 19)
    assert servers[0].sql("show wal_level") == "replica"
    servers[0].sql(MAKE_SLOTS.partition(";")[0])
    cluster = planned(lab, servers=servers)
    until_synchronized(servers[0], servers[1:])

    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: cluster.status()["primary"] != "pg1", 60, "a promotion")
    wait_until_all_stream(cluster, 180)

    primary = next(s for s in servers if s.name == cluster.status()["primary"])
    assert primary.sql("select count(*) from pg_replication_slots where slot_name = 'kept'") == "1"


def test_standby_with_wal_level_replica_continues_the_slot_of_a_logical_primary(lab):
    servers = primary, standby = servers_of(lab, 19, 2)
    primary.configure({"wal_level": "logical"})
    primary.pg_ctl_stop()
    primary.start()
    standby.wait_until_streaming()
    primary.sql(MAKE_SLOTS.partition(";")[0])
    cluster = planned(lab, servers=servers)
    until_synchronized(primary, [standby])
    assert "All is well" in lab.monitor.failoverd("check").stdout

    primary.kill9_all()
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 60, "a promotion")
    wait_until_all_stream(cluster, 180)

    assert standby.sql("show wal_level") == "replica"
    delivered = int(standby.sql(DELIVERED))
    cluster.wait_until(lambda: int(standby.sql(DELIVERED)) > delivered, 30, "new rows are decoded")


def test_slot_that_turns_on_logical_decoding_while_the_daemon_runs_is_kept(lab):
    servers = servers_of(lab, 19, 2, hot_standby_feedback="on", sync_replication_slots="on")
    primary, standby = servers
    conninfo = standby.sql("show primary_conninfo").replace("'", "''")
    standby.sql(f"alter system set primary_conninfo = '{conninfo} dbname=postgres'")
    standby.sql("select pg_reload_conf()")
    cluster = planned(lab, servers=servers)
    primary.sql(MAKE_SLOTS.partition(";")[0])
    until_synchronized(primary, [standby])
    assert "wal_level is not logical" not in lab.monitor.failoverd("check", check=False).stdout

    primary.kill9_all()
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 60, "a promotion")
    wait_until_all_stream(cluster, 180)

    assert standby.sql("select count(*) from pg_replication_slots where slot_name = 'kept'") == "1"


def test_attempt_to_reconnect_is_no_sign_of_life(lab):
    primary, *standbys = servers = trio_of(lab, 19)
    cluster = planned(lab, servers=servers, failover={"mode": "manual"})
    primary.kill9_all()
    for host in (lab.monitor, *standbys):
        lab.drop(host, primary)
    attempts = "select count(*) from pg_stat_wal_receiver where status = 'connecting'"
    wait_until(lambda: all(s.sql(attempts) == "1" for s in standbys), 30, "both try to connect")
    cluster.wait_until(lambda: cluster.status()["diagnosis"] == "unreachable", 30, "it is lost")

    nodes = cluster.status()["nodes"]

    assert [nodes[standby.name]["receiver"] for standby in standbys] == [None, None]


def test_check_warns_about_a_login_trigger(lab):
    cluster = planned(lab, servers=trio_of(lab, 19))
    assert "login event trigger" not in lab.monitor.failoverd("check", check=False).stdout
    cluster.pg1.sql(
        "create function audit() returns event_trigger language plpgsql as 'begin end';"
        " create event trigger audit on login execute function audit()"
    )
    assert "login event trigger" in lab.monitor.failoverd("check", check=False).stdout
