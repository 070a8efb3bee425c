"""A reboot is a switchover although the cluster depends on the unit of a VPN tunnel.

The unit here stands in for WireGuard's. It carries no traffic, but its stop cuts the host off.
"""

from __future__ import annotations

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.unattended.shutdowns import assert_handed_over

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

TUNNEL = """\
[Unit]
After=network-online.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=/bin/sh -c 'ip -4 address flush scope global'
"""


def test_setup_orders_a_tunnel_that_check_has_named(lab):
    cluster = InstalledCluster.build(lab)
    old, monitor = cluster.primary, cluster.monitor
    old.run(["tee", "/etc/systemd/system/wg-quick@.service"], input=TUNNEL)
    old.systemctl("daemon-reload")
    old.systemctl("start", "wg-quick@wg0")
    assert "would stop wg-quick@wg0.service" in monitor.failoverd_output("check")

    monitor.failoverd("setup", "--start-gate", "--yes", timeout_s=300)
    assert "wg-quick" not in monitor.failoverd_output("check")
    cluster.wait_until_protected()
    since = time.time()
    cluster.shut_down(old)

    assert_handed_over(cluster, old, since)
