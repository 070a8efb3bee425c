"""A slow round of checks does not erase the results of a healthy cluster."""

import time

import pytest

from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.operators.check_command import results

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]


def test_slow_round_does_not_leave_the_verdict_pending(lab):
    cluster = planned(lab, rate=20)
    cluster.wait_until(lambda: cluster.status()["verdict"]["level"] == "well", 60, "all is well")
    # Every login shell takes 2.5 s longer, as on a busy host.
    for server in lab.servers:
        (server.home / ".bashrc").write_text("sleep 2.5\n")
    began = time.monotonic()
    unknown = [key for key, check in results(lab).items() if check["verdict"] == "unknown"]
    took = time.monotonic() - began
    for server in lab.servers:
        (server.home / ".bashrc").unlink()
    levels = []
    for _ in range(15):
        levels.append(cluster.status()["verdict"]["level"])
        time.sleep(1)
    assert "pending" not in levels[-5:], f"check took {took:.0f} s; {levels}; unknown: {unknown}"
    assert unknown == []
