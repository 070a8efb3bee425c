"""A scheduled reboot is a switchover although logins are refused when a connection is renewed."""

from __future__ import annotations

import time

import pytest

from failoverd.transport.ssh import RENEWED_AFTER_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.unattended.shutdowns import assert_handed_over

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(1200)]

NOTICE_S, MARGIN_S = 360, 50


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
        return "Access denied for user postgres by PAM" in log

    sleep_until(renewal_at + MARGIN_S - NOTICE_S)
    old.run_shutdown_command("shutdown -r +6")
    sleep_until(renewal_at)
    since = time.time()
    cluster.wait_until(is_renewal_refused, MARGIN_S - 10, "the daemon has tried to log in again")
    cluster.finish_shutdown(old)
    cluster.power_on(old)

    assert_handed_over(cluster, old, since)
    cluster.wait_until_protected()
