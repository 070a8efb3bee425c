"""Real soft reboots, which need the systemd of Debian 13."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.package import PackagedDebian13Cluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

BOOT_ID = ["cat", "/proc/sys/kernel/random/boot_id"]


def test_soft_reboot_is_a_switchover_and_a_requested_reboot_is_never_soft(lab):
    cluster = PackagedDebian13Cluster.before_setup(lab)
    cluster.repeat_setup()
    cluster.start_clients()
    cluster.wait_until_protected()
    pg1, pg2 = cluster.servers

    # The lab's bind mounts are in no fstab, so they would not come back.
    keep_mounts = ["install", "-D", "/dev/stdin", "/etc/systemd/system/mount.d/keep.conf"]
    pg1.run(keep_mounts, input="[Unit]\nDefaultDependencies=no\n")
    pg1.systemctl("daemon-reload")
    assert "umount.target" not in pg1.show("Conflicts", "etc-ssh.mount")
    boot_id = pg1.run(BOOT_ID).stdout
    pg1.run_shutdown_command("systemctl soft-reboot")
    cluster.wait_until(
        lambda: cluster.status()["primary"] == "pg2", RECOVERY_S, "pg2 has taken over"
    )
    cluster.wait_until_protected()
    assert (cluster.primary, pg1.run(BOOT_ID).stdout) == (pg2, boot_id)
    assert "switchover" in cluster.monitor.failoverd("history").stdout
    cluster.wait_until(
        lambda: not cluster.status()["nodes"]["pg1"]["maintenance"], 30, "pg1 is in service"
    )

    # Image-based updates leave this mount, and a plain `systemctl reboot` is then a soft one.
    pg1.run(["mount", "--mkdir", "--rbind", "/", "/run/nextroot"])
    command = cluster.monitor.spawn(["failoverd", "restart", "pg1", "--reboot", "--yes"])
    cluster.finish_shutdown(pg1)
    cluster.power_on(pg1)
    output, _ = command.communicate(timeout=240)
    assert command.returncode == 0, output
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()
