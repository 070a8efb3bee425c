"""A fault of the daemon or of a standby never counts as a failure of the primary."""

import signal

import pytest

from tests.lab.harness.clusters.quick import RATE, QuickCluster

pytestmark = pytest.mark.lab


def probe_count(lab, node, kind="held"):
    count = lab.monitor.metric("failoverd_probe_duration_seconds_count", node=node, kind=kind)
    return count or 0


@pytest.mark.campaign
def test_hung_standby_does_not_delay_probes_of_primary(lab):
    cluster = QuickCluster.build(lab, synchronous=False)
    before = probe_count(lab, "pg1"), probe_count(lab, "pg2", "fresh")
    cluster.pg2.sigstop_all()
    cluster.wait_until(
        lambda: probe_count(lab, "pg2", "fresh") >= before[1] + 4,
        30,
        "four probes of pg2 have failed",
    )
    assert probe_count(lab, "pg1") >= before[0] + 3
    assert cluster.status()["diagnosis"] == "healthy"
    assert cluster.failovers_begun() == 0


def test_suspended_daemon_does_not_fence_healthy_primary(lab):
    cluster = QuickCluster.build(lab)
    cluster.daemon.signal(signal.SIGSTOP)
    cluster.ledger.wait_for(5 * RATE, 60)  # This takes longer than the failure threshold.
    cluster.daemon.signal(signal.SIGCONT)
    cluster.wait_until(
        lambda: "event loop" in cluster.daemon.log_text or lab.monitor.status(), 15, "it is back"
    )  # fmt: skip
    before = probe_count(lab, "pg1")
    cluster.wait_until(
        lambda: probe_count(lab, "pg1") >= before + 4, 20, "pg1 is probed 4 more times"
    )
    assert cluster.failovers_begun() == 0
    assert cluster.status()["state"] == "watching"
    assert not (cluster.pg1.data / "standby.signal").exists()
    cluster.assert_nothing_lost(cluster.pg1, enough=100)


@pytest.mark.campaign
@pytest.mark.timeout(300)
def test_readiness_does_not_flap_under_cpu_load(lab):
    QuickCluster.build(lab, synchronous=False, rate=20)

    def ready():
        return lab.monitor.metric("failoverd_ready")

    lab.monitor.wait_until(lambda: ready() == 1, 60, "it is ready")
    before, samples = probe_count(lab, "pg1"), []
    busy = [lab.monitor.spawn(["sh", "-c", "while :; do :; done"]) for _ in range(8)]
    lab.monitor.wait_until(
        lambda: samples.append(ready()) or probe_count(lab, "pg1") >= before + 60,
        200,
        "pg1 is probed 60 times",
    )
    lab.monitor.run(["pkill", "-KILL", "-f", "while :"])
    for process in busy:
        process.communicate(timeout=20)
    assert set(samples) == {1}
