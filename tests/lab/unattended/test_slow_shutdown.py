"""A host that is shutting down waits for a handover that is slow, but advances."""

import time

import pytest

from tests.lab.harness.clients.pgbench import start_pgbench, wait_for_pgbench
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.unattended.scenarios import measure
from tests.lab.unattended.shutdowns import (
    assert_handed_over,
    assert_recovers,
    last_delay_s,
    shutdown_unit,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

CORES, BUSY_LOOPS = 0.5, 3
UNAIDED_DELAY_S = 5


def overload(server, cores, loops):
    """Throttle a host, and keep it busy until failoverd's unit has let its shutdown go on."""
    server.limit_cpu(cores)
    script = f"for n in $(seq {loops}); do while :; do :; done & done; wait"
    ordering = f"--property=Before={shutdown_unit(server)}"
    server.run(["systemd-run", "--collect", ordering, "sh", "-c", script.replace("$", "$$")])


def test_throttled_primary_hands_over_before_its_host_shuts_down(lab):
    cluster = InstalledCluster.build(lab)
    old, since = cluster.primary, time.time()
    overload(old, CORES, BUSY_LOOPS)
    cluster.shut_down(old)
    cluster.power_on(old)
    assert_handed_over(cluster, old, since)
    assert_recovers(cluster)
    delay_s = last_delay_s(old)
    print(f"delay: {delay_s:.1f} s, outage: {measure(cluster, since).outage_s:.1f} s")  # noqa: T201
    assert delay_s > UNAIDED_DELAY_S, "the host was too fast to test anything"


def test_saturated_primary_with_a_tenth_of_a_core_hands_over(lab):
    cluster = InstalledCluster.build(lab)
    start_pgbench(cluster)
    wait_for_pgbench(cluster)
    old, since = cluster.primary, time.time()
    old.limit_cpu(0.1)
    time.sleep(15)
    cluster.shut_down(old)
    cluster.power_on(old)
    assert_handed_over(cluster, old, since)
    assert_recovers(cluster)
