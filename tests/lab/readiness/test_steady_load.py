"""On a large and busy cluster, `status` answers within a second and always says that all is well.

STEADY_LOAD_S sets the duration. The default is an hour with LAB_SCALE=full, and a minute otherwise.
"""

import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.production import Production
from tests.lab.harness.operators.check_command import results

IS_FULL = os.environ.get("LAB_SCALE") == "full"
DURATION_S = float(os.environ.get("STEADY_LOAD_S") or (3600 if IS_FULL else 60))
SAMPLE_EVERY_S = 2.0

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(DURATION_S + 1800)]


def check_after(cluster, delay_s):
    """Run every probe during the load, including the hourly ones."""
    time.sleep(delay_s)
    began = time.monotonic()
    checks = results(cluster).values()
    print(f"check took {time.monotonic() - began:.1f} s")  # noqa: T201
    for check in checks:
        if check["verdict"] != "pass" or check["note"]:
            print(*(check[key] for key in ("verdict", "check", "node", "sentence")))  # noqa: T201
    return checks


def summary(times):
    percentiles = statistics.quantiles(times, n=100, method="inclusive")
    return f"median {percentiles[49]:.2f} s, p99 {percentiles[98]:.2f} s, most {max(times):.2f} s"


def test_status_stays_quick_and_well_under_steady_load(lab):
    production = Production.build(lab)
    production.dirty_buffers()
    cluster = production.cluster
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "well", RECOVERY_S, "all is well"
    )
    times, http_times, unwell, began = [], [], [], time.monotonic()
    with ThreadPoolExecutor() as pool:
        checks = pool.submit(check_after, cluster, DURATION_S / 3)
        while (asked := time.monotonic()) < began + DURATION_S:
            output = cluster.monitor.failoverd_output("status")
            times.append(time.monotonic() - asked)
            cluster.status()  # This is the share of the daemon, without the command's start.
            http_times.append(time.monotonic() - asked - times[-1])
            if "All is well" not in output.partition("\n")[0]:
                unwell.append(f"after {asked - began:.0f} s: {output}")
            time.sleep(max(0.0, SAMPLE_EVERY_S - times[-1]))
    print(f"{len(times) - len(unwell)} of {len(times)} samples were well")  # noqa: T201
    print(f"status: {summary(times)}; over HTTP: {summary(http_times)}")  # noqa: T201
    production.wait_for_sessions()
    assert not unwell, "\n".join(unwell[:5])
    assert [check for check in checks.result() if check["verdict"] in ("unknown", "fail")] == []
    assert max(http_times) < 1
    # One start of the interpreter may compete for the cores with the load and with `check`.
    assert statistics.median(times) < 1
