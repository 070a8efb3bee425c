"""`status` is not well, and promises no takeover, while the journal or the keeper has no space."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.sites import EAST, recommended

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(450)]

STATE = "/var/lib/failoverd"


def give_own_disk(cluster, directory):
    script = (
        f"cp -a {directory} /var/tmp/copy; mount -t tmpfs -o size=1500m tmpfs {directory};"
        f" cp -aT /var/tmp/copy {directory}"
    )
    cluster.monitor.systemctl("stop", "failoverd")
    cluster.monitor.run(["sh", "-ec", script])
    cluster.monitor.systemctl("start", "failoverd")
    cluster.wait_until_protected()
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "well", RECOVERY_S, "all is well"
    )


def resize(cluster, directory, megabytes):
    cluster.monitor.run(["mount", "-o", f"remount,size={megabytes}m", directory])


def fill(cluster, directory):
    resize(cluster, directory, 128)  # Filling the whole disk can take half a minute.
    cluster.monitor.run(["dd", "if=/dev/zero", f"of={directory}/filling", "bs=1M"], check=False)


def test_full_disk_of_the_journal_is_reported_until_space_is_freed(lab):
    cluster = InstalledCluster.build(lab)
    give_own_disk(cluster, STATE)
    fill(cluster, STATE)
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "critical", 8, "status is critical"
    )
    screen = cluster.monitor.failoverd_output("status")
    assert "state_dir is full" in screen
    assert "would take over" not in screen
    cluster.monitor.run(["rm", f"{STATE}/filling"])
    resize(cluster, STATE, 1500)
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "well", RECOVERY_S, "all is well"
    )


def test_loss_of_the_primarys_site_is_not_predicted_to_be_survived_with_a_full_keeper(lab):
    cluster = recommended(lab)
    give_own_disk(cluster, f"{STATE}/wal")
    assert cluster.status()["sites"][EAST]["survived"]

    def is_full():
        fill(cluster, f"{STATE}/wal")
        cluster.primary.sql("select pg_switch_wal()")
        return cluster.status()["keeper"]["state"] == "full"

    cluster.wait_until(is_full, 40, "the keeper is full")
    status = cluster.status()
    assert status["verdict"]["level"] != "well"
    assert not status["sites"][EAST]["survived"]
    assert status["coverage"]["host_loss"]["action"] == "wait"
