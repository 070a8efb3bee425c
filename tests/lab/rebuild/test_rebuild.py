"""`failoverd rebuild` fills or replaces a node's data, whatever its disks look like."""

import re
import sys

import pytest

from tests.lab.harness.clusters.with_rejoin import all_stream, planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.server import DATA_DIR, HOME
from tests.lab.harness.lab import make_synchronous
from tests.lab.harness.operators.rebuild import (
    WORK,
    assert_has_all_rows,
    base_backups,
    disk_of,
    empty_host,
    mount_disk,
    rebuild,
    rebuild_in_terminal,
    rebuilt,
    reconfigure,
    restrict_key,
    shell,
    wait_for_progress,
    wait_for_result,
)

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]

SPACE = f"{HOME}/more = space"
BAR = re.compile(r"\[#+-+\] +\d+% +[\d.]+ .B of [\d.]+ MB, [\d.]+ .B/s, \d+ s left")


APPLETS = (
    "sh cp mv ln rm rmdir mkdir du df find stat sed grep head tail tr sync timeout readlink ls"
)


@pytest.mark.parametrize("utilities", ["gnu", pytest.param("busybox", marks=pytest.mark.campaign)])
@pytest.mark.campaign
def test_new_node_on_mount_points_is_copied_from_a_standby_and_rebuilt_later(lab, utilities):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    for host in servers:
        shell(host, f"mkdir '{SPACE}'")
    pg1.sql(f"create tablespace more location '{SPACE}'")
    pg1.sql("create table orders tablespace more as select generate_series(1, 1000) n")
    cluster = planned(lab, servers=servers, rate=20)
    pg3 = empty_host(lab)
    for path in (DATA_DIR, "/wal", SPACE):
        mount_disk(pg3, path, 300)
    shell(pg3, f"ln -s /wal {DATA_DIR}/pg_wal")
    if utilities == "busybox":
        links = f"for name in {APPLETS}; do ln -s $(command -v busybox) /usr/local/bin/$name; done"
        shell(pg3, f"mount -t tmpfs -o mode=755 tmpfs /usr/local/bin; {links}", user="root")
    reconfigure(cluster)
    restrict_key(lab, pg3)

    command = rebuild_in_terminal(cluster, "pg3", "--from", "pg2", "--max-rate", "2MB")
    progress = wait_for_progress(cluster, "pg3")
    assert progress["rate_bytes_s"] < 6 << 20, "the first reading may span two progress reports"
    assert cluster.status()["nodes"]["pg3"]["job"] == "rejoining"
    backups = "select count(*) from pg_stat_progress_basebackup"
    assert (pg1.sql(backups), pg2.sql(backups)) == ("0", "1")
    assert (
        pg1.sql("select wal_status from pg_replication_slots where slot_name = 'pg3'") == "reserved"
    )
    screen = lab.monitor.failoverd("status").stdout
    sys.stdout.write(screen)
    assert BAR.search(screen)
    first = base_backups(pg3)
    cluster.daemon.kill()
    cluster.restart()
    seen = set(first)
    cluster.wait_until(
        lambda: seen.update(base_backups(pg3)) or command.poll() is not None, 120, "it ends"
    )
    assert seen == first, "the copy was started again"
    output, _ = command.communicate(timeout=10)
    sys.stdout.write(output)
    assert command.returncode == 0, output
    assert BAR.search(output), output
    assert "pg3 is a standby of pg1: it started from a new base backup." in output

    def assert_layout():
        assert_has_all_rows(pg3, pg1, "orders")
        file = pg1.sql("select pg_relation_filepath('orders')")
        assert disk_of(pg3, f"{DATA_DIR}/{file}") == SPACE
        assert disk_of(pg3, f"{DATA_DIR}/pg_wal/") == "/wal"
        assert disk_of(pg3, f"{DATA_DIR}/base") == DATA_DIR
        return file

    assert_layout()
    assert (
        shell(pg3, f"find {DATA_DIR} /wal '{SPACE}' {HOME}/15 -name '*.failoverd' -prune || :")
        == ""
    )

    shell(pg3, f"echo \"work_mem = '7MB'\" >>{DATA_DIR}/postgresql.conf")
    wait_until_all_stream(cluster)
    old, old_wal, old_space = re.search(r"is kept in (.+);", rebuilt(cluster, "pg3"))[1].split(", ")
    file = assert_layout()
    assert pg3.sql("show work_mem") == "7MB"
    assert old_space.startswith(f"{SPACE}/pgsql_tmp.failoverd/old-")
    assert shell(pg3, f"readlink -f '{old}/{file}'").startswith(old_space)
    assert shell(pg3, f"test -f '{old}/{file}'; readlink {old}/pg_wal") == old_wal
    shell(pg3, f"test -f {old}/standby.signal")

    refused = rebuild(cluster, "pg1", "--in-place")
    assert refused.returncode == 1
    assert "pg1 is the primary, which is never rebuilt" in refused.stderr
    make_synchronous(pg1, "pg2")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["synchronous"], 20, "pg2 is synchronous"
    )
    assert "would hang during the copy" in rebuild(cluster, "pg2").stderr
    cluster.assert_nothing_lost(pg1, enough=5)


@pytest.mark.campaign
def test_old_primary_without_room_for_two_copies_is_rebuilt_in_place_only_on_command(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    pg1.sql(
        "create table ballast as select repeat(md5(n::text), 30) from generate_series(1, 40000) n"
    )
    assert_has_all_rows(pg2, pg1, "ballast")
    pg1.pg_ctl_stop()
    shell(pg1, f"mv {DATA_DIR} {HOME}/moved")
    mount_disk(pg1, DATA_DIR, 165)
    mount_disk(pg1, "/wal", 300)
    shell(pg1, f"cd {HOME}/moved; mv pg_wal/* /wal; rmdir pg_wal; mv * {DATA_DIR}")
    shell(pg1, f"chmod 700 {DATA_DIR}; ln -s /wal {DATA_DIR}/pg_wal")
    pg1.start()
    pg2.wait_until_streaming()
    cluster = planned(
        lab, servers=servers, rate=20, failover={"salvage": False, "max_data_loss": "1GB"}
    )
    pg1.run(["mount", "--bind", "/bin/false", f"{pg1.bin_dir}/pg_rewind"])
    hold_back(pg1, pg2)
    xid = pg1.sql("begin; create table never_seen (n int); select txid_current(); commit")
    pg1.kill9_all()
    cluster.wait_until_failed_over(60)

    def keeps_failing():
        return "keeps trying slowly" in lab.monitor.failoverd("check", check=False).stdout

    cluster.wait_until(keeps_failing, 120, "the quick attempts to rejoin have failed")
    assert "failoverd rejoin pg1" in cluster.status()["nodes"]["pg1"]["job_detail"]
    shell(pg1, f"test -d {DATA_DIR}/base")
    kept = re.search(
        r"The WAL that no other node had is kept in (\S+);", rebuilt(cluster, "pg1", "--in-place")
    )[1]
    first = shell(pg1, f"ls {kept} | head -n 1")
    commits = shell(pg1, f"{pg1.bin_dir}/pg_waldump -p {kept} -r Transaction -x {xid} {first} || :")
    assert "COMMIT" in commits
    assert_has_all_rows(pg1, pg2, "ballast")
    assert disk_of(pg1, f"{DATA_DIR}/pg_wal/") == "/wal"
    assert shell(pg1, f"find {DATA_DIR} /wal {WORK} -name 'old-*' || :") == ""


@pytest.mark.campaign
@pytest.mark.parametrize("source", ["pg1", "pg3"], ids=["from_the_primary", "from_a_standby"])
def test_copy_survives_the_loss_of_the_primary(lab, source):
    pg1, pg2, pg3 = lab.trio()
    cluster = planned(lab, servers=(pg1, pg2, pg3), rate=20)
    pg4 = empty_host(lab, "pg4", "192.0.2.14")
    reconfigure(cluster, nodes={"pg3": {"priority": "never"}}, rejoin="manual")
    assert (
        rebuild(cluster, "pg4", "--from", source, "--max-rate", "1500kB", "--no-wait").returncode
        == 0
    )
    wait_for_progress(cluster, "pg4")
    first = base_backups(pg4)
    pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    seen = set()

    def has_ended():
        seen.update(base_backups(pg4))
        return cluster.status()["nodes"]["pg4"]["last_rebuild"]

    result = cluster.wait_until(has_ended, 180, "the rebuild has ended")
    assert result["succeeded"], result
    assert "pg4 is a standby of pg2" in result["sentence"]
    assert (seen <= first) == (source == "pg3"), "only a copy that lost its source starts again"
    cluster.ledger.stop()
    assert_has_all_rows(pg4, pg2, "ledger")


@pytest.mark.campaign
def test_copy_survives_a_switchover_to_its_source(lab):
    cluster = planned(lab, rate=20)
    pg3 = empty_host(lab)
    reconfigure(cluster)
    assert (
        rebuild(cluster, "pg3", "--from", "pg2", "--max-rate", "2MB", "--no-wait").returncode == 0
    )
    wait_for_progress(cluster, "pg3")
    lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
    assert wait_for_result(cluster, "pg3")["succeeded"]
    wait_until_all_stream(cluster)
    cluster.ledger.stop()
    assert_has_all_rows(pg3, cluster.pg2, "ledger")


@pytest.mark.campaign
def test_refused_or_cancelled_rebuild_keeps_the_old_data(lab):
    cluster = planned(lab, rate=20, synchronous="managed")
    pg1, pg2 = cluster.pg1, cluster.pg2
    started = pg2.sql("select pg_postmaster_start_time()")
    rules = (pg1.data / "pg_hba.conf").read_text()
    (pg1.data / "pg_hba.conf").write_text(rules.replace("host replication", "# host replication"))
    pg1.reload()
    refused = rebuild(cluster, "pg2", "--in-place")
    assert refused.returncode == 1
    assert "no pg_hba.conf entry for replication connection" in refused.stderr
    wait_until_all_stream(cluster)
    assert pg2.sql("select pg_postmaster_start_time()") == started
    (pg1.data / "pg_hba.conf").write_text(rules)
    pg1.reload()

    assert rebuild(cluster, "pg2", "--max-rate", "500kB", "--no-wait").returncode == 0
    wait_for_progress(cluster, "pg2")
    assert pg1.sql("show synchronous_standby_names") == ""
    cluster.ledger.wait_for(20)
    assert "this node is being rebuilt" in lab.monitor.failoverd("check", check=False).stdout
    assert "pg2 was not rebuilt: it was cancelled" in rebuild(cluster, "pg2", "--cancel").stdout
    assert not base_backups(pg2)
    shell(pg2, f"test ! -e {WORK}/new")
    cluster.wait_until(lambda: all_stream(cluster), 120, "pg2 has rejoined with its old data")

    pg3 = empty_host(lab)
    reconfigure(cluster, synchronous="managed")
    shell(pg3, f"mkdir {DATA_DIR}; echo precious >{DATA_DIR}/notes")
    assert "neither empty nor a data directory: it contains notes" in rebuild(cluster, "pg3").stderr
    shell(pg3, f"rm {DATA_DIR}/notes; {pg3.bin_dir}/initdb -N -D {DATA_DIR}")
    control = (pg3.data / "global/pg_control").read_bytes()
    assert re.search(
        "another cluster|system identifier", rebuild(cluster, "pg3", "--in-place").stderr
    )
    assert (pg3.data / "global/pg_control").read_bytes() == control


@pytest.mark.campaign
def test_standby_with_destroyed_control_file_and_lost_slot_is_rebuilt(lab):
    cluster = planned(lab, rate=20)
    pg1, pg2 = cluster.pg1, cluster.pg2
    pg2.pg_ctl_stop()
    shell(pg2, f"echo garbage >{DATA_DIR}/global/pg_control")
    pg1.sql("alter system set max_slot_wal_keep_size = 0; select pg_reload_conf()")
    for _ in range(3):
        fill(pg1, 1)
        pg1.sql("select pg_switch_wal(); checkpoint")
    pg1.wait_for_sql("select wal_status from pg_replication_slots", "lost")
    pg1.sql("alter system reset max_slot_wal_keep_size; select pg_reload_conf()")
    assert "no readable control file" in rebuild(cluster, "pg2", "--in-place").stderr
    assert "Its old data directory is kept" in rebuilt(cluster, "pg2")
    assert pg1.sql("select wal_status, active from pg_replication_slots") == "reserved|t"
