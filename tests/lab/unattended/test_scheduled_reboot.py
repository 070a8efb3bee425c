"""A scheduled reboot is a switchover although logins are refused at a renewal or a reload."""

import time

import pytest

from failoverd.transport.ssh import RENEWED_AFTER_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.unattended.shutdowns import assert_handed_over, reboot_primary

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(1200)]

NOTICE_S, MARGIN_S = 360, 50
REFUSED = "Access denied for user postgres by PAM"


def sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.time()))


def test_connection_outlives_its_renewal_in_the_last_five_minutes(lab):
    cluster = InstalledCluster.build(lab)
    old = cluster.primary
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.wait_until_protected()
    renewal_at = time.time() + RENEWED_AFTER_S

    def is_renewal_refused() -> bool:
        cluster.monitor.failoverd_output("check")  # The checks renew an old connection.
        log = old.run(["cat", "/var/log/sshd.log"]).stdout
        return REFUSED in log

    sleep_until(renewal_at + MARGIN_S - NOTICE_S)
    old.run_shutdown_command("shutdown -r +6")
    sleep_until(renewal_at)
    since = time.time()
    cluster.wait_until(is_renewal_refused, MARGIN_S - 10, "the daemon has tried to log in again")
    cluster.finish_shutdown(old)
    cluster.power_on(old)

    assert_handed_over(cluster, old, since)
    cluster.wait_until_protected()


def test_connection_outlives_reloads_in_the_last_five_minutes(lab):
    cluster = InstalledCluster.build(lab)
    old = cluster.primary

    def count_refusals() -> int:
        return old.run(["cat", "/var/log/sshd.log"]).stdout.count(REFUSED)

    old.run_shutdown_command("shutdown -h +4")
    for delay in ("61s", "62s"):
        before = count_refusals()
        cluster.reconfigure({"rejoin_delay": delay})
        cluster.wait_until(lambda n=before: count_refusals() > n, 30, "a login is refused")
    cluster.wait_until_protected()

    reboot_primary(cluster)
