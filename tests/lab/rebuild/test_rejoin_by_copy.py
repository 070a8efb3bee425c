"""An old primary that cannot be rewound is copied without harm to its disks or to applications."""

import itertools
import statistics

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.network import NETWORK
from tests.lab.harness.operators.rebuild import (
    base_backups,
    disk_of,
    mount_disk,
    rebuild,
    rebuilt,
    shell,
)

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

LOSSY = {"salvage": False, "max_data_loss": "1GB"}
NARROW = "tc qdisc add dev eth0 root tbf rate 100mbit burst 64k latency 400ms"
AS_MOST_HOSTS = f"ip route replace {NETWORK} dev eth0 congctl cubic"


def fail_over_so_that_a_copy_is_needed(cluster):
    cluster.pg1.run(["mount", "--bind", "/bin/false", f"{cluster.pg1.bin_dir}/pg_rewind"])
    hold_back(cluster.pg1, *cluster.lab.servers[1:])
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    assert cluster.pg2.sql("select to_regclass('never_seen') is null") == "t"


def test_wal_stays_on_its_own_disk(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    pg1.pg_ctl_stop()
    mount_disk(pg1, "/wal", 300)
    wal = f"{DATA_DIR}/pg_wal"
    shell(pg1, f"mkdir /wal/15; mv {wal}/* /wal/15; rmdir {wal}; ln -s /wal/15 {wal}")
    pg1.start()
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=servers, rate=20, failover=LOSSY)
    fail_over_so_that_a_copy_is_needed(cluster)
    wait_until_all_stream(cluster, 180)
    assert "it started from a new base backup" in cluster.daemon.log_text
    assert disk_of(pg1, f"{wal}/") == "/wal"
    assert pg1.data_from_inside("pg_wal") == "/wal/15"


def test_damaged_page_of_the_source_is_named_in_one_alert(lab):
    servers = pg1, pg2, _ = lab.trio()
    pg1.sql("create table old_orders as select generate_series(1, 20000) n")
    pg1.sql("vacuum freeze analyze old_orders")
    file = pg1.sql("select pg_relation_filepath('old_orders')")
    end = pg1.sql("checkpoint; select pg_current_wal_flush_lsn()")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t")
    pg2.sql("checkpoint")
    pg2.pg_ctl_stop()
    with (pg2.data / file).open("r+b") as table:
        table.seek(10 * 8192 + 4000)
        table.write(b"\xa5" * 16)
    pg2.start()
    pg2.wait_until_streaming()
    record = f'echo "$FAILOVERD_KIND $FAILOVERD_SENTENCE" >>{STATE_DIR}/notices'
    notify = [{"command": {"argv": ["/bin/sh", "-c", record]}}]
    nodes = {"pg3": {"priority": "never"}}
    cluster = planned(
        lab, servers=servers, rate=20, failover=LOSSY, nodes=nodes, daemon={"notify": notify}
    )
    fail_over_so_that_a_copy_is_needed(cluster)
    named = f"pg2 has a damaged page in the file {file}."
    cluster.wait_until(
        lambda: named in cluster.status()["nodes"]["pg1"]["job_detail"], 90, "the file is named"
    )
    assert cluster.status()["nodes"]["pg1"]["last_rebuild"]["damaged_file"] == file
    assert named in lab.monitor.failoverd("status").stdout
    cluster.wait_until(
        lambda: named in lab.monitor.failoverd("check", check=False).stdout, 30, "check names it"
    )
    assert named in rebuild(cluster, "pg1").stderr
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg3"]["job"] == "ok", 90, "pg3 follows pg2"
    )
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg3"]["receiver"] == "streaming", 30, "pg3 streams"
    )
    rebuilt(cluster, "pg1", "--from", "pg3")
    notices = (lab.monitor.state / "notices").read_text().splitlines()
    (alert,) = (notice for notice in notices if notice.startswith("damaged_page "))
    assert named in alert


def test_stray_file_that_breaks_the_base_backup_is_named(lab):
    cluster = planned(lab, rate=20)
    oid = cluster.pg1.sql("select oid from pg_database where datname = 'postgres'")
    shell(cluster.pg1, f"touch {DATA_DIR}/base/{oid}/words.list")
    assert "words.list" in rebuild(cluster, "pg2").stderr


def median_commit_ms(acknowledgements):
    pairs = itertools.pairwise(acknowledgements)
    return statistics.median(1000 * (later.at - earlier.at) for earlier, later in pairs)


def test_rate_limited_copy_does_not_slow_applications_down(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    fill(pg1, 50)
    end = pg1.sql("checkpoint; select pg_current_wal_flush_lsn()")
    pg2.wait_for_sql(f"select pg_last_wal_replay_lsn() >= '{end}'", "t", 60)
    sections = {"failover": LOSSY, "rejoin_delay": "10s", "rebuild": {"max_rate": "4MB"}}
    cluster = planned(lab, servers=servers, rate=500, **sections)
    for command in (NARROW, AS_MOST_HOSTS):
        pg2.run_in_network(command.split())
    fail_over_so_that_a_copy_is_needed(cluster)
    cluster.wait_until(lambda: base_backups(pg1), 90, "the copy begins")
    assert "--max-rate=4096k" in pg1.processes("pg_basebackup")[0].command
    before = [commit for commit in cluster.ledger.commits if commit.node == "pg2"]
    begun = cluster.ledger.count
    cluster.wait_until(lambda: not base_backups(pg1), 200, "the copy has ended")
    calm_ms = median_commit_ms(before)
    copying_ms = median_commit_ms(cluster.ledger.commits[begun:])
    assert copying_ms < 3 * calm_ms, f"a commit each {copying_ms:.1f} ms, not {calm_ms:.1f}"
