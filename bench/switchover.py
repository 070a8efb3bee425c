"""Measure the write outage of a switchover on an idle and on a loaded cluster. Requires root.

python -m bench.switchover [--trials 5] [--write docs/performance.md]
"""

import argparse
import statistics
import tempfile
from collections.abc import Mapping
from pathlib import Path

from bench.page import medians, write
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.lab import Lab

LOADS: Mapping[str, tuple[str, int, float | None]] = {
    "idle": ("20 commits/s", 1, 20.0),
    "loaded": ("8 writers", 8, None),
}
HEAD = "| cluster | trials | write outage, median / max | commits lost |\n|---|---|---|---|"


def trial(load: str) -> float:
    """Return the longest gap between acknowledged commits, and check that none was lost."""
    _, writers, rate = LOADS[load]
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        cluster = planned(lab, rate=20, auto_recovery=False)
        cluster.ledger.stop()
        ledger = lab.app.start_ledger(lab.servers, rate=rate, writers=writers)
        ledger.wait_for(40 if rate else 4000, 60)
        lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
        wait_until_all_stream(cluster)
        ledger.wait_for(40, 30)
        account = ledger.check(cluster.pg2, enough=40)
        assert account.lost == (), f"acknowledged and lost: {account.lost}"
        return account.outage_ms / 1000


def row(load: str, count: int) -> str:
    outages = [trial(load) for _ in range(count)]
    figures = f"{statistics.median(outages):.2f} / {max(outages):.2f}"
    return f"| {load}: {LOADS[load][0]} | {count} | {figures} | 0 |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    rows = []
    for load in LOADS:
        rows.append(row(load, options.trials))
        print(rows[-1], flush=True)
    if options.write is not None:
        columns = {0: "cluster", 1: "trials", 2: "outage"}
        write(options.write, medians([HEAD, *rows], columns), "switchover")


if __name__ == "__main__":
    main()
