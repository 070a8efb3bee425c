"""`daemon.ssh_connections` limits idle connections, but not those of a failover."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_failover_works_after_the_limit_has_closed_the_connections_to_the_standbys(lab):
    def connected():
        sockets = lab.monitor.run(["ss", "-Htn", "state", "established", "dport", "=", ":22"])
        return [line.split()[-1].removesuffix(":22") for line in sockets.stdout.splitlines()]

    cluster = planned(lab, trio=True, rate=20, daemon={"ssh_connections": 1})
    cluster.wait_until(lambda: len(connected()) < 3, 60, "a connection is closed")
    assert cluster.pg1.address in connected()
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: cluster.status().get("primary") in ("pg2", "pg3"), 60, "a standby is promoted"
    )
    wait_until_all_stream(cluster)
    cluster.wait_until(lambda: len(connected()) < 3, 60, "the limit applies again")
