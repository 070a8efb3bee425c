"""A daemon that runs out of memory either keeps probing or exits, and never fails over.

This test limits the address space (prlimit --as), so that allocations fail. Reaching MemoryMax=
causes a SIGKILL instead, which tests/systemd covers.
"""

import pytest

from tests.lab.detection.descriptors import limit
from tests.lab.harness.clusters.quick import QuickCluster, would_work

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]


def probe_count(lab):
    if lab.monitor.fetch("/metrics")[0] != 200:
        return 0
    count = lab.monitor.metric("failoverd_probe_duration_seconds_count", node="pg1", kind="held")
    return count or 0


def test_daemon_out_of_memory_keeps_probing_or_exits(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=50)
    limit(cluster, "--as=4096:4096")
    before = probe_count(lab)
    cluster.wait_until(
        lambda: cluster.daemon.exit_status is not None or probe_count(lab) >= before + 20,
        60,
        "the daemon exits or probes 20 times",
    )
    assert cluster.daemon.exit_status != 0
    cluster.ledger.wait_for(100)
    assert cluster.pg2.in_recovery
    if cluster.daemon.exit_status is not None:
        cluster.restart()
    cluster.wait_until(lambda: would_work(lab), 30, "a failover would work")
    assert cluster.failovers_begun() == 0
    assert not (cluster.pg1.data / "standby.signal").exists()
