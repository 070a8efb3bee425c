"""Measure the write outage for each fault, with failoverd and then with Patroni. Requires root.

failoverd has the default settings. Patroni has synchronous mode and its fastest settings. Both get
the same hosts and clients. Fails if failoverd loses a commit or leaves two primaries.

    python -m bench.failover [--trials 5] [--faults crash,hang] [--write docs/performance.md]
"""

import argparse
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench import patroni
from bench.patroni_cluster import PatroniCluster
from bench.trial import FAULTS, NO_WAITING, measure, publish
from bench.unattended import FAILOVERD, PATRONI
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.lab import Lab


def build(lab: Lab, tool: str) -> BootedCluster:
    if tool == FAILOVERD:
        return InstalledCluster.build(lab, defaults=True, settings=NO_WAITING)
    settings = {"postgresql": {"use_pg_rewind": True}}
    return PatroniCluster.build(lab, synchronous=True, fastest=True, settings=settings)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--faults", default=",".join(FAULTS))
    parser.add_argument("--without-patroni", action="store_true")
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    faults = options.faults.split(",")
    if options.write and (options.without_patroni or faults != list(FAULTS)):
        parser.error("the page has every fault, and both tools")
    if not options.without_patroni and not patroni.is_installed():
        parser.error("Patroni could not be installed. Pass --without-patroni to go on without it.")
    outages: dict[str, dict[str, Sequence[float]]] = {fault: {} for fault in faults}
    for tool in [FAILOVERD] if options.without_patroni else [FAILOVERD, PATRONI]:
        with (
            tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
            Lab.start(Path(directory)) as lab,
        ):
            cluster = build(lab, tool)
            measured = measure(cluster, {tool: cluster.ledger}, faults, options.trials)
        for fault, by_tool in measured.items():
            outages[fault] |= by_tool
    publish(outages, options.trials, options.write, "failover")


if __name__ == "__main__":
    main()
