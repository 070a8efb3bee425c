"""A backup server continues without a gap after a change of primary, or the status names it."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.production import Production
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.services.backups import BackupServer

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(280)]

AWAITED = "The consumer of the slot backup has not resumed on pg2."


def write_segments(primary, count):
    for _ in range(count):
        primary.sql("select pg_logical_emit_message(false, 'lab', ''); select pg_switch_wal()")


def output(lab, command):
    return lab.monitor.failoverd(command, check=False).stdout


def cluster_with_backup_server(lab, **sections):
    servers = lab.pair(synchronous=False)
    servers[1].sql("alter system set wal_keep_size = 0; select pg_reload_conf()")
    backup = BackupServer.create(lab, servers)
    cluster = planned(lab, servers=servers, rate=20, **sections)
    backup.wait_until_complete(cluster.pg1)
    return cluster, backup


def test_streaming_backup_server_of_a_busy_cluster_has_no_gap(lab):
    production = Production.build(lab)
    cluster, old = production.cluster, production.cluster.primary
    cluster.kill_postmasters(old)
    cluster.wait_until(lambda: cluster.primary is not old, RECOVERY_S, "the standby takes over")
    cluster.wait_until_protected()
    production.backup_server.wait_until_complete(cluster.primary)
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=150)
    production.backup_server.wait_until_complete(old)


def test_backup_server_that_is_several_segments_behind_has_no_gap(lab):
    cluster, backup = cluster_with_backup_server(lab, rejoin="manual")
    backup.stop_receiver()
    write_segments(cluster.pg1, 3)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: "backup has not resumed" in output(lab, "report"), 60, "the report names it"
    )
    assert AWAITED in output(lab, "status")
    assert cluster.pg2.sql("show max_slot_wal_keep_size") != "-1"
    cluster.pg2.sql("checkpoint")
    backup.start_receiver()
    backup.wait_until_complete(cluster.pg2)
    cluster.wait_until(
        lambda: "resumed" not in output(lab, "report") + output(lab, "status"), 30, "it is over"
    )


@pytest.mark.parametrize("state", ["long away", "ahead"])
def test_backup_server_that_cannot_resume_is_named_even_after_a_daemon_restart(lab, state):
    cluster, backup = cluster_with_backup_server(lab, rejoin="manual")
    if state == "ahead":
        cluster.daemon.stop()
        lab.part(cluster.pg1, cluster.pg2)
        write_segments(cluster.pg1, 2)
        backup.wait_until_complete(cluster.pg1)
        cluster.pg1.kill9_all()
        cluster.pg2.sql("select pg_promote()")
        daemon, error = lab.monitor.start_daemon(), "is not in this server's history"
        adopt = ("adopt", "pg2", "--yes", "--no-wait")
        cluster.wait_until(
            lambda: not lab.monitor.failoverd(*adopt, check=False).returncode, 30, "pg2 is adopted"
        )
    else:
        # With this value, the standby retains no WAL for the backup server.
        cluster.pg2.sql("alter system set max_slot_wal_keep_size = -1; select pg_reload_conf()")
        cluster.pg2.wait_for_sql(
            "select count(*) from pg_replication_slots where slot_name ~ 'cons'", "0"
        )
        backup.stop_receiver()
        write_segments(cluster.pg1, 3)
        cluster.pg1.sql("checkpoint")
        position = cluster.pg1.sql("select pg_current_wal_lsn()")
        cluster.pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{position}'", "t")
        cluster.pg2.sql("checkpoint")
        cluster.pg1.kill9_all()
        backup.start_receiver()
        daemon, error = cluster.daemon, "has already been removed"
    cluster.wait_until(lambda: error in backup.log_text, 60, "the backup server is refused")
    assert ("promotion by hand" in output(lab, "history")) is (state == "ahead")
    daemon.stop()
    lab.monitor.start_daemon()
    cluster.wait_until(lambda: AWAITED in output(lab, "status"), 60, "the status names the slot")
    backup.stop_receiver()
    cluster.pg2.wait_for_sql(
        "select active from pg_replication_slots where slot_name = 'backup'", "f"
    )
    cluster.pg2.sql("select pg_drop_replication_slot('backup')")
    cluster.wait_until(
        lambda: "slot backup" not in output(lab, "status"), 30, "the slot is forgotten"
    )
