"""A node is restored from a backup if that is configured and the backup is usable."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.server import DATA_DIR, HOME, SOCKET_DIR
from tests.lab.harness.operators.rebuild import (
    assert_has_all_rows,
    disk_of,
    empty_host,
    mount_disk,
    rebuilt,
    reconfigure,
    restrict_key,
    shell,
)

pytestmark = [pytest.mark.lab, pytest.mark.timeout(500)]

SPACE = f"{HOME}/more"
OPTION = f"--config={HOME}/pgbackrest.conf"
PGBACKREST = f"pgbackrest {OPTION} --stanza=main"
SETTINGS = f"""
[global]
repo1-path={HOME}/repository
log-level-file=off
lock-path={HOME}/locks
spool-path={HOME}/spool
compress-type=lz4
start-fast=y
[main]
pg1-path={DATA_DIR}
pg1-socket-path={SOCKET_DIR}
"""
RESTORED, COPIED = "it was restored from a backup", "it started from a new base backup"


def send(source, target, name):
    """Copy a directory from one home to another, which stands in for shared storage."""
    shell(target, f"rm -rf {HOME}/{name}")
    source.run_in_network(["cp", "-a", source.home / name, target.home / name])


def remove_old_wal(primary):
    """Write WAL until the primary no longer has any that a backup taken before needs."""
    oldest = "select min(name) from pg_ls_waldir() where name ~ '^[0-9A-F]{24}$'"
    fill(primary, 1)  # A backup ends at a segment boundary, so begin the next segment.
    needed = primary.sql("select pg_walfile_name(pg_current_wal_lsn())")
    for _ in range(20):
        fill(primary, 1)
        primary.sql("select pg_switch_wal(); checkpoint")
        if primary.sql(oldest) > needed:
            return
    raise AssertionError(f"{needed} is still there")


@pytest.mark.campaign
def test_new_node_is_restored_by_pgbackrest_with_a_restricted_key(lab):
    pg1 = lab.database_host("pg1", "192.0.2.11")
    pg2 = lab.database_host("pg2", "192.0.2.12")
    pg1.initdb_primary({"archive_mode": "on", "archive_command": f"{PGBACKREST} archive-push %p"})
    pg2.clone_from(pg1, slot="pg2")
    (pg1.home / "pgbackrest.conf").write_text(SETTINGS)
    for host in (pg1, pg2):
        shell(host, f"mkdir {SPACE}")
    pg1.sql(f"create tablespace more location '{SPACE}'")
    pg1.sql("create table orders tablespace more as select generate_series(1, 1000) n")
    shell(pg1, f"{PGBACKREST} stanza-create; {PGBACKREST} backup")
    pg1.sql("insert into orders values (0)")
    pg1.configure({"work_mem": "7MB"})
    remove_old_wal(pg1)
    cluster = planned(lab, servers=(pg1, pg2), rate=5)
    pg3 = empty_host(lab)
    (pg3.home / "pgbackrest.conf").write_text(SETTINGS)
    mount_disk(pg3, "/wal", 300)
    shell(pg3, f"mkdir -m 700 {DATA_DIR}; ln -s /wal {DATA_DIR}/pg_wal")
    pg1.wait_for_sql("select count(*) from pg_ls_archive_statusdir() where name ~ 'ready'", "0")
    send(pg1, pg3, "repository")
    reconfigure(cluster, rebuild={"pgbackrest": {"stanza": "main", "options": [OPTION]}})
    restrict_key(lab, pg3)

    # Only the command that was installed on the host runs, whatever the daemon sends.
    reconfigure(cluster, rebuild={"command": ["touch", f"{HOME}/not-installed"]})
    assert RESTORED in rebuilt(cluster, "pg3")
    assert not (pg3.home / "not-installed").exists()
    assert "restored log file" in pg3.server_log_text
    assert_has_all_rows(pg3, pg1, "orders")
    assert disk_of(pg3, f"{DATA_DIR}/pg_wal/") == "/wal"
    assert pg3.sql("select max(pg_tablespace_location(oid)) from pg_tablespace") == SPACE
    pg3.wait_for_sql("show restore_command", "")
    assert pg3.sql("show work_mem") == "7MB", "the configuration is as old as the backup"

    shell(pg3, f"rm -r {HOME}/repository/archive/main/*/0000*")
    output = rebuilt(cluster, "pg3")
    assert f"{COPIED} (the restored backup was not used: the copy needs the WAL file 0000" in output
    assert_has_all_rows(pg3, pg1, "orders")


@pytest.mark.campaign
def test_restore_command_is_used_only_if_its_result_can_follow_the_primary(lab):
    cluster = planned(
        lab, rate=5, failover={"salvage": False, "max_data_loss": "1GB"}, rejoin="manual"
    )
    pg1, pg2 = cluster.pg1, cluster.pg2

    def take_backup(host, name):
        shell(host, f"{host.bin_dir}/pg_basebackup -h {SOCKET_DIR} -c fast -N -D {HOME}/{name}")

    def restore_with(*command):
        reconfigure(
            cluster, rebuild={"command": list(command)}, rejoin="manual", limits={"stall": "15s"}
        )

    for host in (pg1, pg2):
        shell(host, f"echo 'local replication all peer' >>{DATA_DIR}/pg_hba.conf")
        host.reload()
    hold_back(pg1, pg2)
    take_backup(pg1, "diverged")
    pg1.kill9_all()
    cluster.wait_until_failed_over(60)

    restore_with("cp", "-a", f"{HOME}/diverged/.", "{data_dir}")
    assert "on timeline 1, but pg2 left that timeline at" in rebuilt(cluster, "pg1")
    restore_with(f"{pg1.bin_dir}/initdb", "-N", "-D", "{data_dir}")
    assert "the restored backup was not used: the copy belongs to another cluster" in rebuilt(
        cluster, "pg1"
    )
    restore_with("sh", "-c", "echo 'error: no backup'; exit 1")
    output = rebuilt(cluster, "pg1", "--in-place")
    assert "the restore command failed; its output is in" in output
    assert "error: no backup" not in output
    assert (pg1.home / ".failoverd/restore_output").read_text() == "error: no backup\n"
    restore_with("sleep", "1000")
    assert "the restore command made no progress for 15 s" in rebuilt(cluster, "pg1", "--in-place")
    assert not pg1.processes("sleep")

    take_backup(pg2, "current")
    send(pg2, pg1, "current")
    restore_with("sh", "-c", f'cp -a {HOME}/current/. "$FAILOVERD_DATA_DIR"')
    assert RESTORED in rebuilt(cluster, "pg1", "--in-place")
    assert COPIED + "." in rebuilt(cluster, "pg1", "--in-place", "--from", "pg2")
    wait_until_all_stream(cluster)


@pytest.mark.campaign
def test_restored_backup_with_a_gap_in_its_archive_is_replaced_by_a_base_backup(lab):
    pg1 = lab.database_host("pg1", "192.0.2.11")
    pg2 = lab.database_host("pg2", "192.0.2.12")
    pg1.initdb_primary({"archive_mode": "on", "archive_command": f"{PGBACKREST} archive-push %p"})
    pg2.clone_from(pg1, slot="pg2")
    for host in (pg1, pg2):
        (host.home / "pgbackrest.conf").write_text(SETTINGS)
    shell(pg1, f"{PGBACKREST} stanza-create; {PGBACKREST} backup")
    send(pg1, pg2, "repository")
    remove_old_wal(pg1)
    restore = {"pgbackrest": {"stanza": "main", "options": [OPTION]}}
    cluster = planned(lab, servers=(pg1, pg2), rate=5, rebuild=restore)
    output = rebuilt(cluster, "pg2")
    assert f"{COPIED} (the restored backup was not used" in output
    assert shell(pg2, f"ls -d {DATA_DIR}.failoverd/old-* | wc -l") == "1"
    pg2.wait_for_sql("show restore_command", "")


@pytest.mark.campaign
def test_backup_is_restored_although_a_tablespace_is_newer(lab):
    pg1 = lab.database_host("pg1", "192.0.2.11")
    pg2 = lab.database_host("pg2", "192.0.2.12")
    pg1.initdb_primary({"archive_mode": "on", "archive_command": f"{PGBACKREST} archive-push %p"})
    pg2.clone_from(pg1, slot="pg2")
    for host in (pg1, pg2):
        (host.home / "pgbackrest.conf").write_text(SETTINGS)
        shell(host, f"mkdir {SPACE}")
    shell(pg1, f"{PGBACKREST} stanza-create; {PGBACKREST} backup")
    pg1.sql(f"create tablespace more location '{SPACE}'")
    pg1.sql("create table orders tablespace more as select generate_series(1, 1000) n")
    send(pg1, pg2, "repository")
    rebuild = {"pgbackrest": {"stanza": "main", "options": [OPTION]}}
    cluster = planned(lab, servers=(pg1, pg2), rate=5, rebuild=rebuild)
    assert RESTORED in rebuilt(cluster, "pg2")
    assert_has_all_rows(pg2, pg1, "orders")
