"""A stopping daemon keeps the lease of a lost primary, and releases that of a healthy one."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.safeguards import has_marker, primary_unharmed

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_primary_that_loses_power_just_before_a_restart_of_the_daemon_is_replaced(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    cluster.isolate(primary)  # The lab's power cut may return only after a probe has timed out.
    cluster.monitor.systemctl("kill", "--kill-whom=main", "--signal=TERM", "failoverd")
    cluster.power_off(primary)
    cluster.wait_until_recovered(30)
    assert cluster.primary is standby
    cluster.assert_never_two_primaries()


def test_primary_that_loses_power_during_a_restart_of_the_daemon_is_replaced(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    delay = cluster.monitor.path("/etc/systemd/system/failoverd.service.d/delay.conf")
    delay.write_text("[Service]\nExecStartPre=/bin/sleep 4\n")
    cluster.monitor.systemctl("daemon-reload")
    cluster.monitor.systemctl("restart", "--no-block", "failoverd")
    state = ["systemctl", "show", "--value", "--property=SubState", "failoverd"]
    cluster.wait_until(
        lambda: cluster.monitor.run(state).stdout == "start-pre\n",
        RECOVERY_S,
        "the daemon has stopped",
    )
    cluster.power_off(primary)
    cluster.wait_until_recovered(40)
    assert cluster.primary is standby
    cluster.assert_never_two_primaries()


def test_primary_survives_the_loss_of_its_standby_right_after_a_stop_of_the_daemon(lab):
    cluster = InstalledCluster.build(lab)
    (standby,) = cluster.standbys
    with primary_unharmed(cluster, then_s=10):
        cluster.monitor.systemctl("stop", "failoverd")
        cluster.wait_until(lambda: not has_marker(standby), 3, "the lease is released")
        cluster.power_off(standby)
