"""docs/restore.md, with a backup that was taken before `setup` made replication synchronous."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.restore import make_mistake, stop_clients
from tests.lab.harness.services.backups import PGBACKREST, Archive

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]


def test_commits_wait_during_the_hold_or_status_says_that_they_do_not(lab):
    def create(cluster):
        cluster.create_cluster()
        Archive.create(lab, cluster.servers).back_up(cluster.servers[0])

    cluster = InstalledCluster.build(lab, keeper=True, create=create)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    target = make_mistake(pg1, pg2)
    stop_clients(cluster)

    monitor.failoverd("maintenance", "on", "pg1", "--restore", "--yes", timeout_s=150)
    pg1.systemctl("stop", pg1.service)
    options = ["--delta", "--type=time", f"--target={target}", "--target-action=promote"]
    pg1.run([PGBACKREST, *options, "restore"], user="postgres", timeout_s=120)
    pg1.systemctl("start", pg1.service)
    pg1.wait_for_sql("select pg_is_in_recovery()", "f", RECOVERY_S)
    cluster.wait_until(
        lambda: cluster.status()["next_steps"][0]["command"] == "failoverd setup",
        RECOVERY_S,
        "failoverd has seen that the restored server lacks TLS",
    )

    assert pg1.sql("select count(*) from pg_stat_replication") == "0"
    insert = ["timeout", "10", "psql", "-Xc", "insert into orders values (2)"]
    is_acknowledged = pg1.run(insert, user="postgres", check=False).returncode == 0
    status = monitor.failoverd_output("status")
    assert not is_acknowledged or "asynchronous" in status.lower(), (
        f"`synchronous: strict` acknowledged a commit that only pg1 has, and status says:\n{status}"
    )

    monitor.failoverd("setup", "--yes", check=False, timeout_s=240)
    monitor.failoverd("adopt", "pg1", "--yes", timeout_s=240)
    cluster.wait_until(
        lambda: cluster.status()["synchronous"]["in_force"], RECOVERY_S, "commits wait again"
    )
