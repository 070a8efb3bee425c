"""The steps and commands that lead away from a full data disk."""

import contextlib

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import HOME
from tests.support.waiting import NotYetError

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

FREE_MB = 200
LEAVE_FREE = (
    f"free=$(df --output=avail -m {HOME} | tail -n 1);"
    f" fallocate -l $((free - {FREE_MB}))M {HOME}/ballast"
)
FILL = """
cd /var/lib/postgresql
fallocate -l $(($(df --output=avail -B1 . | tail -n 1) - 8000000)) filler
cat /dev/zero >filler2
for n in $(seq 200); do head -c 4096 /dev/zero >filler2.$n || break; done
"""
USE_A_SEGMENT = "select pg_logical_emit_message(true, 'load', 'x'), pg_switch_wal(), pg_sleep(0.3)"


def test_first_step_is_to_free_space_if_both_disks_are_full(lab):
    cluster = InstalledCluster.build(lab)
    pg1 = cluster.primary
    # The nodes have disks of one size. Both retain the WAL, so both fill up.
    for server in cluster.servers:
        server.run(["sh", "-ec", LEAVE_FREE])
    with contextlib.suppress(AssertionError, NotYetError):
        for _ in range(FREE_MB // 16 + 10):
            pg1.sql(USE_A_SEGMENT)

    def lasting_block():
        status = cluster.monitor.failoverd_output("status")
        return (
            status if cluster.status()["state"] == "blocked" and "not restarted" in status else ""
        )

    status = cluster.wait_until(lasting_block, 120, "neither node can run")
    assert not any(server.postmaster for server in cluster.servers)
    assert "space" in cluster.status()["next_steps"][0]["summary"], status


def test_switchover_leaves_a_primary_with_a_full_disk(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    pg1.run(["sh", "-c", FILL], check=False)
    cluster.wait_until(
        lambda: cluster.monitor.metric("failoverd_problem", cluster="main", kind="disk_full") == 1,
        120,
        "failoverd sees the full disk",
    )
    pg1.run(["sh", "-c", "cat /dev/zero >>/var/lib/postgresql/filler2"], check=False)

    dry_run = cluster.monitor.failoverd("switchover", "--dry-run", check=False)
    real = cluster.monitor.failoverd("switchover", "--yes", check=False, timeout_s=120)

    # Refusing in the dry run is second best, but true.
    assert dry_run.returncode != 0 or not pg2.in_recovery, (
        f"the dry run saw no obstacle, but pg2 was not promoted:\n{real.stdout}{real.stderr}"
    )
