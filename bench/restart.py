"""Measure the write outage of `failoverd restart`, compared with a switchover. Requires root.

One cluster runs a switchover, a rolling restart that raises max_connections and one that lowers it,
in turn.

    python -m bench.restart [--trials 5] [--write docs/performance.md]
"""

import argparse
import statistics
import tempfile
from pathlib import Path

from bench.page import medians, write
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import all_stream, planned
from tests.lab.harness.faults.kill_points import NEVER_TOO_SOON
from tests.lab.harness.lab import Lab
from tests.lab.harness.operators.rolling_restart import ROLLS_WITHIN_S, gaps, set_everywhere

OPERATIONS = (("switchover", "100"), ("restart", "150"), ("restart", "100"))
"""Each command, with the value of max_connections that it applies."""
REPLICATION = {"asynchronous": {}, "`synchronous: managed`": {"synchronous": "managed"}}
HEAD = """\
| replication | trials | switchover | restart with a switchover | restart in place |
|---|---|---|---|---|"""


def outage_s(cluster: QuickCluster, command: str, max_connections: str) -> float:
    """Return the longest gap between commits. Check that it is the only one and lost nothing."""
    cluster.wait_until(
        lambda: all_stream(cluster) and not cluster.status()["switchover_obstacles"],
        120,
        "all is calm",
    )
    set_everywhere(cluster.lab.servers, max_connections=max_connections)
    ledger = cluster.lab.app.start_ledger(cluster.lab.servers, rate=100, write_timeout_s=60)
    cluster.monitor.failoverd(command, "--yes", timeout_s=ROLLS_WITHIN_S)
    ledger.wait_for(20)
    account = ledger.check(cluster.server(cluster.status()["primary"]), enough=20)
    assert (account.lost, gaps(ledger)) == ((), 1), account
    return account.outage_ms / 1000


def row(replication: str, trials: int) -> str:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        cluster = planned(
            lab, auto_recovery=False, failover=NEVER_TOO_SOON, **REPLICATION[replication]
        )
        cluster.ledger.stop()
        rounds = [
            [outage_s(cluster, *operation) for operation in OPERATIONS] for _ in range(trials)
        ]
    columns = zip(*rounds, strict=True)
    figures = (f"{statistics.median(times):.2f} / {max(times):.2f}" for times in columns)
    return f"| {replication} | {trials} | {' | '.join(figures)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    rows = []
    for replication in REPLICATION:
        rows.append(row(replication, options.trials))
        print(rows[-1], flush=True)
    if options.write is not None:
        columns = {0: "replication", 1: "trials", 3: "with switchover", 4: "in place"}
        write(options.write, medians([HEAD, *rows], columns), "restart")


if __name__ == "__main__":
    main()
