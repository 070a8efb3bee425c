"""The database has grown since `setup` chose the slot limit, and then the standby is down.

Before `setup`, the standby had no slot, so the same load would have left pg_wal below 200 MB.
"""

import pytest

from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

FREE_MB, WRITTEN_MB = 1100, 1400
SETTINGS = {"max_wal_size": "96MB", "min_wal_size": "32MB", "wal_keep_size": "64MB"}
WRITE_50_MB = """
select count(pg_logical_emit_message(true, 'load', repeat('x', 1048576)))
  from generate_series(1, 50);
checkpoint
"""
LIMIT = "select setting from pg_settings where name = 'max_slot_wal_keep_size'"


def create(cluster: BootedCluster) -> None:
    cluster.create_cluster()
    for server in cluster.servers:
        for name, value in SETTINGS.items():
            server.sql(f"alter system set {name} = '{value}'")
        server.sql("select pg_reload_conf()")
    assert cluster.servers[0].sql("select count(*) from pg_replication_slots") == "0"


def test_primary_keeps_serving_while_its_standby_is_down(lab):
    cluster = InstalledCluster.build(lab, keeper=True, create=create)
    primary, standby = cluster.servers
    assert int(primary.sql(LIMIT)) > 2 * FREE_MB
    primary.data_disk.fill(leave_mb=FREE_MB)  # The tables have grown over the years.
    cluster.wait_until(lambda: int(primary.sql(LIMIT)) < FREE_MB, 20, "the limit is lowered")

    cluster.power_off(standby)
    for _ in range(WRITTEN_MB // 50):
        command = ["psql", "-Xq", "-v", "ON_ERROR_STOP=1"]
        result = primary.run(command, input=WRITE_50_MB, user="postgres", check=False, timeout_s=90)
        assert result.returncode == 0, f"the primary went down: {result.stderr}"
    cluster.wait_for_writes(20)

    primary.data_disk.make_room()
    cluster.wait_until(
        lambda: int(primary.sql(LIMIT)) > 2 * FREE_MB, 30, "the limit is raised again"
    )

    primary.sql("alter system set max_slot_wal_keep_size = '1TB'")
    primary.sql("select pg_reload_conf()")
    lines = cluster.monitor.failoverd_output("check").splitlines()
    (fix,) = (line for line in lines if "alter system set max_slot_wal_keep_size" in line)
    assert any(line.startswith("warn  main/pg1: disk_space:") for line in lines)
    assert primary.sql("show max_slot_wal_keep_size") == "1TB"
    primary.run(["sh", "-ec", fix.partition("fix: ")[2]], user="postgres")
    assert "could fill the disk" not in cluster.monitor.failoverd_output("check")
