"""Commits continue while the packaged daemon is upgraded, stopped, killed and downgraded."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import HAS_SYNCHRONOUS_KEEPER
from tests.lab.harness.hosts.package import (
    INSTALLED_FROM,
    PackagedCluster,
    debian_package,
    debian_package_of,
    install,
    rpm_package,
    rpm_package_of,
)
from tests.lab.harness.hosts.powered import PgdgServer
from tests.support.releases import PREVIOUS

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

KEEPER_UNIT, DAEMON_UNIT = "failoverd-keeper.service", "failoverd.service"


def cluster_under_load(lab, package):
    cluster = PackagedCluster(lab, 1, PgdgServer)
    cluster.create_cluster()
    cluster.prepare_login()
    install(cluster.monitor, package)
    cluster.repeat_setup("--keeper")
    cluster.start_clients()
    cluster.wait_until_protected()
    cluster.write_wal(cluster.primary, 0.5)
    return cluster


def wait_for_keeper(cluster, unit, other_than=""):
    """Wait until one keeper runs in that unit, and the daemon sees it stream. Return its PID."""

    def only_keeper():
        pgrep = ["pgrep", "-f", "python -P -m failoverd.keeper"]
        pids = cluster.monitor.run(pgrep, check=False).stdout.split()
        return (
            len(pids) == 1
            and pids != [other_than]
            and unit in cluster.monitor.run(["cat", f"/proc/{pids[0]}/cgroup"], check=False).stdout
            and (status := cluster.status())["state"] == "watching"
            and status["keeper"]["state"] == "streaming"
            and cluster.primary.sql(HAS_SYNCHRONOUS_KEEPER) == "t"
            and pids[0]
        )

    return cluster.wait_until(only_keeper, 30, f"the only keeper runs in {unit}")


def test_keeper_alone_acknowledges_through_upgrade_stop_and_kill_until_removal(lab):
    cluster = cluster_under_load(lab, debian_package())
    monitor, (_, pg2) = cluster.monitor, cluster.servers
    keeper = wait_for_keeper(cluster, KEEPER_UNIT)
    pg2.systemctl("stop", pg2.service)
    with cluster.commits_flowing("the upgrade"):
        install(cluster.monitor, debian_package())
        keeper = wait_for_keeper(cluster, KEEPER_UNIT, other_than=keeper)
    with cluster.commits_flowing("a stop"):
        monitor.systemctl("stop", "failoverd")
        cluster.ledger.wait_for(200)
        monitor.systemctl("start", "failoverd")
        assert wait_for_keeper(cluster, KEEPER_UNIT) == keeper
    with cluster.commits_flowing("a kill"):
        monitor.systemctl("kill", "--signal=KILL", "failoverd")
        cluster.ledger.wait_for(200)
        assert wait_for_keeper(cluster, KEEPER_UNIT) == keeper

    # Only the keeper can supply those commits once the primary is lost.
    cluster.wait_until(
        lambda: cluster.status()["synchronous"]["in_force"], RECOVERY_S, "the guarantee is in force"
    )
    cluster.power_off(cluster.primary)
    pg2.systemctl("start", pg2.service)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["up"], RECOVERY_S, "the daemon sees pg2"
    )
    cluster.wait_until(lambda: cluster.status()["blocked"], 60, "the failover waits for a fence")
    monitor.failoverd("confirm-fenced", "pg1", "--reason", "it is off", "--yes", timeout_s=90)
    cluster.wait_until(lambda: cluster.primary is pg2, 60, "pg2 has taken over")
    cluster.assert_nothing_lost()

    monitor.run(["dpkg", "--remove", "failoverd"], timeout_s=120)
    assert monitor.run(["pgrep", "-a", "-u", "failoverd"], check=False).stdout == ""
    assert monitor.run(["test", "-e", "/run/failoverd.keeper"], check=False).returncode == 1


@pytest.mark.parametrize(
    ("package_of", "package"),
    [(debian_package_of, debian_package), (rpm_package_of, rpm_package)],
    ids=["deb", "rpm"],
)
def test_keeper_alone_acknowledges_while_the_previous_release_and_its_python_are_replaced(
    lab, package_of, package
):
    old, new = package_of(PREVIOUS.commit), package()
    cluster = cluster_under_load(lab, old)
    monitor, (_, pg2) = cluster.monitor, cluster.servers
    keeper = wait_for_keeper(cluster, KEEPER_UNIT)
    pg2.systemctl("stop", pg2.service)
    with cluster.commits_flowing("the upgrade"):
        install(monitor, new)
        keeper = wait_for_keeper(cluster, KEEPER_UNIT, other_than=keeper)
    for pid in (keeper, monitor.show("MainPID")):
        program = monitor.run(["readlink", f"/proc/{pid}/exe"]).stdout
        assert program == "/usr/lib/failoverd/python/bin/python\n"
    cluster.assert_nothing_lost()


def test_previous_daemon_fails_over_after_the_upgrade_has_removed_its_files(lab):
    """The package restarts the daemon last, and waits for a failover that has begun by then."""
    old, new = debian_package_of(PREVIOUS.commit), debian_package()
    cluster = cluster_under_load(lab, old)
    monitor, (pg1, pg2) = cluster.monitor, cluster.servers
    daemon = monitor.show("MainPID")
    monitor.path(INSTALLED_FROM).write_bytes(new.read_bytes())
    monitor.run(["dpkg", "--unpack", INSTALLED_FROM], timeout_s=300)
    cluster.wait_until(
        lambda: cluster.status()["synchronous"]["in_force"], RECOVERY_S, "the guarantee is in force"
    )
    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 has taken over")
    cluster.wait_for_writes()
    assert monitor.show("MainPID") == daemon

    with cluster.commits_flowing("the rest of the upgrade"):
        monitor.run(["dpkg", "--configure", "failoverd"], timeout_s=300)
        wait_for_keeper(cluster, KEEPER_UNIT)
    cluster.assert_nothing_lost()
