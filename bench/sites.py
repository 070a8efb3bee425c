"""Measure what a remote standby adds to a local failover after a crash. Requires root.

python -m bench.sites [--trials 7] [--write docs/performance.md]

The remote standby is 40 ms away. Fails on a regression from the figure in bench/bounds.py.
"""

import argparse
import random
import statistics
import tempfile
import time
from pathlib import Path

from bench import bounds
from bench.page import write
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.sites import EAST, WEST, in_sites
from tests.lab.harness.lab import Lab

SETTLED_S = 10
"""The time for the readiness probes that follow the previous trial, which would share the cores."""
HEAD = "| cluster | trials | outage |\n|---|---|---|"
LAYOUTS = {"two local nodes": (EAST, EAST), "and a remote standby": (EAST, EAST, WEST)}


def crash(cluster: InstalledCluster) -> float:
    """Return the time between the application's commits on the old and on the new primary."""
    time.sleep(SETTLED_S + random.random())  # Pick a moment in the polling cycle.
    old, since = cluster.primary, time.time() - 1
    cluster.kill_postmasters(old)
    time.sleep(3)  # Polling would take CPU time from the failover.
    cluster.wait_until_protected()
    assert cluster.places[cluster.primary.name] == EAST
    commits = cluster.ledger.commits_since(since)
    last = max(commit.at for commit in commits if commit.node == old.name)
    return min(commit.at for commit in commits if commit.node != old.name) - last


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=7)
    parser.add_argument("--write", type=Path)
    options, medians = parser.parse_args(), []
    trials = options.trials
    settings = {"failover": {"cooldown": "1ms", "max_per_day": 100}, "rejoin_delay": "1s"}
    for name, sites in LAYOUTS.items():
        with (
            tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
            Lab.start(Path(directory)) as lab,
        ):
            cluster = in_sites(lab, sites, EAST, settings, defaults=True)
            outages = sorted(crash(cluster) for _ in range(trials))
        medians.append(statistics.median(outages))
        print(f"{name}: {medians[-1]:.2f} s ({outages[0]:.2f} to {outages[-1]:.2f})", flush=True)
    print(f"ratio of the medians: {medians[1] / medians[0]:.2f}")
    if options.write is not None:
        rows = (
            f"| {name} | {trials} | {s:.2f} |" for name, s in zip(LAYOUTS, medians, strict=True)
        )
        write(options.write, "\n".join([HEAD, *rows]), "sites")
    bounds.exit_on(bounds.REMOTE_STANDBY.regressions(medians[1], baseline=medians[0]))


if __name__ == "__main__":
    main()
