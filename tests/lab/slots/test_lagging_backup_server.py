"""Planned work leaves no gap in the WAL of a backup server that is behind, or else asks first."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.monitor import LENIENT
from tests.lab.harness.services.backups import BackupServer

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

RETAINS = "select count(*) from pg_replication_slots where slot_name = 'failoverd_consumers'"


def write_burst(primary, standby):
    """Write 64 MB of WAL, and let the standby remove all that it does not retain on purpose."""
    for _ in range(4):
        primary.sql("select pg_logical_emit_message(true, 'load', repeat('x', 16000000))")
    primary.sql("checkpoint")
    end = primary.sql("select pg_current_wal_lsn()")
    standby.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    standby.sql("checkpoint")  # The restartpoint that checkpoint_timeout would bring.


def pair_with_backup_server(lab, **standby_settings):
    pg1, pg2 = lab.pair(synchronous=False)
    for server in (pg1, pg2):
        server.configure({"wal_keep_size": "0", **(standby_settings if server is pg2 else {})})
        server.reload()
    backup = BackupServer.create(lab, (pg1, pg2))
    cluster = planned(lab, servers=(pg1, pg2), rate=20)
    backup.wait_until_complete(pg1)
    return cluster, backup


@pytest.mark.systemd
@pytest.mark.parametrize("work", ["switchover", "reboot"])
def test_backup_server_behind_a_slow_link_has_no_gap(lab, work):
    cluster = InstalledCluster(lab, 1, InstalledCluster.server_kind)
    cluster.create_cluster()
    old, new = cluster.servers
    old.sql("select pg_create_physical_replication_slot('pg2', true)")
    new.sql("alter system set primary_slot_name = 'pg2'; select pg_reload_conf()")
    backup = BackupServer.create(lab, cluster.servers)
    cluster.run_setup()
    cluster.reconfigure({"failover": LENIENT})
    cluster.start_clients()
    cluster.wait_until_protected()

    lab.network.limit_rate(old, backup, "8mbit")
    write_burst(old, new)
    assert old.sql("select active from pg_replication_slots where slot_name = 'backup'") == "t"
    assert len(backup.files()) < 4
    if work == "switchover":
        cluster.monitor.failoverd("switchover", "--yes")
        lab.network.remove_rate_limit(old)
    else:
        cluster.reboot(old)
    cluster.wait_until_protected()
    assert cluster.primary is new
    backup.wait_until_complete(new, 25)
    new.wait_for_sql(RETAINS, "0")
    old.wait_for_sql(RETAINS, "1")
    cluster.monitor.failoverd("setup", "--undo", "--yes", timeout_s=120)
    assert old.sql(RETAINS) == "0"


def test_disconnected_backup_server_has_no_gap_after_a_drill_and_a_crash(lab):
    cluster, backup = pair_with_backup_server(lab)
    cluster.pg2.wait_for_sql(RETAINS, "1")
    backup.stop_receiver()
    write_burst(cluster.pg1, cluster.pg2)
    output = lab.monitor.failoverd("drill", "--yes", timeout_s=120).stdout
    assert "does not retain" not in output
    wait_until_all_stream(cluster)
    write_burst(cluster.pg1, cluster.pg2)
    cluster.pg1.kill9_all()
    cluster.wait_until(lambda: not cluster.pg2.in_recovery, 60, "pg2 takes over")
    cluster.pg2.sql("checkpoint")
    backup.start_receiver()
    backup.wait_until_complete(cluster.pg2)
    assert "still needs" not in lab.monitor.failoverd("report").stdout


@pytest.mark.campaign
def test_crash_that_leaves_a_backup_with_a_gap_is_reported_as_a_loss(lab):
    cluster, backup = pair_with_backup_server(lab, max_slot_wal_keep_size="-1")
    backup.stop_receiver()
    write_burst(cluster.pg1, cluster.pg2)
    assert "could leave it with a gap" in lab.monitor.failoverd("check", check=False).stdout
    cluster.pg1.kill9_all()

    def warns_of_loss():
        return any(p["subject"] == "data_loss" for p in cluster.status()["verdict"]["problems"])

    cluster.wait_until(warns_of_loss, 60, "the loss is reported")
    report = lab.monitor.failoverd("report").stdout
    assert "data loss" in report.partition("\n")[0]
    assert "WAL that the consumer of the slot backup still needs" in report


def test_switchover_to_a_standby_without_the_wal_is_aborted_or_waits(lab):
    cluster, backup = pair_with_backup_server(lab, max_slot_wal_keep_size="-1")
    backup.stop_receiver()
    write_burst(cluster.pg1, cluster.pg2)
    assert cluster.pg2.sql(RETAINS) == "0"
    assert "could leave it with a gap" in lab.monitor.failoverd("check", check=False).stdout
    assert "pg2 does not retain" in lab.monitor.failoverd("switchover", "--dry-run").stdout
    aborted = lab.monitor.failoverd("switchover", "--yes", check=False)
    print(aborted.stdout, aborted.stderr)  # noqa: T201
    assert aborted.returncode == 1
    assert "add --lose-slots" in aborted.stdout + aborted.stderr
    assert not cluster.pg1.in_recovery

    lab.network.limit_rate(cluster.pg1, backup, "40mbit")
    backup.start_receiver()
    cluster.pg1.wait_for_sql(
        "select active from pg_replication_slots where slot_name = 'backup'", "t"
    )
    assert (
        "pg2 does not retain" in lab.monitor.failoverd("switchover", "--yes", timeout_s=120).stdout
    )
    backup.wait_until_complete(cluster.pg2)
