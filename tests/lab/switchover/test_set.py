"""`failoverd set` on hosts that `failoverd setup` has installed."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.operators.rolling_restart import ROLLS_WITHIN_S, values

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]


def change(cluster, *words):
    return cluster.monitor.failoverd("set", "--yes", *words, timeout_s=ROLLS_WITHIN_S).stdout


def test_max_connections_is_raised_and_lowered_on_every_node(lab):
    cluster = InstalledCluster.build(lab)
    cluster.primary.sql("alter system set max_connections = 200")
    refused = cluster.monitor.failoverd(
        "restart", "--if-pending", "--yes", check=False, timeout_s=60
    )
    assert "pg2 would become the primary without pg1's pending change" in refused.stderr

    libraries = "pg_stat_statements, auto_explain"
    output = change(
        cluster, "max_connections=200", f"shared_preload_libraries={libraries}", "--restart"
    )
    assert "2. Switch over to pg2" in output
    assert values(cluster.servers, "max_connections") == {"200"}
    assert values(cluster.servers, "shared_preload_libraries") == {libraries}
    cluster.wait_until_protected()

    output = change(cluster, "--reset", "max_connections", "--restart")
    assert "1. Restart the primary pg2 in place" in output
    assert values(cluster.servers, "max_connections") == {"100"}
    cluster.wait_until_protected()
    cluster.assert_never_two_primaries()
    assert cluster.lost_commits(cluster.ledger) == ()


def test_killed_command_is_undone_by_the_hosts(lab):
    cluster = InstalledCluster.build(lab)
    file = f"{DATA_DIR}/postgresql.auto.conf"

    def has_value(server):
        return server.run(["grep", "-q", "work_mem", file], check=False).returncode == 0

    # The standby cannot write while this lock is held, so the primary waits for the decision.
    lock = cluster.standbys[0].spawn(
        ["flock", DATA_DIR, "sh", "-c", "until [ -e /tmp/end ]; do sleep 1; done"]
    )
    command = "echo $$ >/tmp/set.pid; exec failoverd set --yes work_mem=64MB"
    process = cluster.monitor.spawn(["sh", "-c", command])
    cluster.wait_until(lambda: has_value(cluster.servers[0]), 60, "pg1 has written the change")
    cluster.monitor.run(["sh", "-c", "kill -KILL $(cat /tmp/set.pid)"])
    cluster.standbys[0].run(["touch", "/tmp/end"])
    lock.communicate(timeout=30)
    process.communicate(timeout=90)
    for server in cluster.servers:
        server.run(["flock", "-w", "15", f"{DATA_DIR}/global", "true"])
    assert not any(map(has_value, cluster.servers))
    assert values(cluster.servers, "work_mem") == {"4MB"}


def test_node_that_was_away_is_reported_until_it_has_the_value(lab):
    cluster = InstalledCluster.build(lab)
    standby = cluster.standbys[0]
    cluster.power_off(standby)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["host"] != "ok", RECOVERY_S, "pg2 is away"
    )
    assert "pg2 is left out" in change(cluster, "work_mem=64MB")
    cluster.power_on(standby)
    cluster.wait_until_protected()
    note = "failoverd set work_mem=64MB\n"
    assert note in cluster.monitor.failoverd("check", check=False).stdout
    change(cluster, "work_mem=64MB")
    assert "work_mem" not in cluster.monitor.failoverd("check", check=False).stdout
