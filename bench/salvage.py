"""Measure the WAL salvage time and the write outage for different amounts of standby lag.

Each trial stops the standby's walsender, writes WAL and kills the primary, in a fresh lab. For
comparison, it then sends as many bytes through `ssh a cat | ssh b cat`. An optional last trial
measures the daemon's memory in a large salvage, and needs twice that size in free disk space.
Requires root.

    python -m bench.salvage [--trials 5] [--megabytes 16,1024] [--large-megabytes 10240]
                            [--reconnect-ms 20] [--write docs/performance.md]
"""

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.page import medians, write
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.faults.standby_lag import fill, fill_quickly, hold_back
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.server import DATA_DIR, HOME, DatabaseHost
from tests.lab.harness.lab import Lab

COMMITS_A_SECOND = 200
LIMIT_S = 3600
RECONNECT_MS = 20
MEGABYTE = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Trial:
    carried_bytes: float
    salvage_s: float
    """Time in the state `salvaging`."""
    outage_s: float
    peak_memory_bytes: int
    """The daemon's highest resident set size since it started."""
    piped_s: float | None
    """The time to copy as many bytes from the old primary with `ssh a cat | ssh b cat`."""


def trial(megabytes: int, *, is_large: bool = False, reconnect_ms: int = RECONNECT_MS) -> Trial:
    """Salvage this much WAL. A large trial uses WAL that is quick to write, and skips the pipe."""
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        limits = {"salvage": f"{LIMIT_S}s"}
        cluster = QuickCluster.build(
            lab, synchronous=False, rate=COMMITS_A_SECOND, limits=limits, auto_recovery=False
        )
        if reconnect_ms != RECONNECT_MS:
            cluster.ledger.stop()
            cluster.ledger = lab.app.start_ledger(
                lab.servers, rate=COMMITS_A_SECOND, reconnect_pause_s=reconnect_ms / 1000
            )
        if megabytes:
            _fall_behind(cluster, megabytes, fill_quickly if is_large else fill)
        cluster.pg1.kill9_all()
        # Only the log is polled during the salvage, so that waiting takes no CPU time from it.
        lab.monitor.wait_until(
            lambda: '"state": "settling"' in cluster.daemon.log_text,
            LIMIT_S,
            "promoted",
            interval_s=0.5,
        )
        cluster.wait_until_failed_over(LIMIT_S)
        cluster.ledger.wait_for(COMMITS_A_SECOND, 30)
        account = cluster.ledger.check(cluster.pg2, enough=100)
        assert account.lost == (), f"acknowledged and lost: {account.lost}"
        carried = lab.monitor.metric("failoverd_wal_salvaged_bytes_total") or 0.0
        assert carried >= 0.9 * megabytes * MEGABYTE, f"only {carried} bytes were salvaged"
        salvage_s = lab.monitor.metric("failoverd_step_duration_seconds_sum", step="salvage")
        peak_bytes = _peak_memory_bytes(cluster)
        # Nothing competes with the pipe, not even the new primary's first checkpoint.
        cluster.daemon.kill()
        cluster.pg2.kill9_all()
        os.sync()
        piped = None if is_large else piped_s(cluster, int(carried))
        return Trial(carried, salvage_s or 0.0, account.outage_ms / 1000, peak_bytes, piped)


def _fall_behind(
    cluster: QuickCluster, megabytes: int, write: Callable[[DatabaseHost, int], None]
) -> None:
    """Write WAL that the standby does not receive, and wait until the disk is idle again."""
    # The standby must not time out and reconnect, however long the writing takes.
    cluster.pg2.sql("alter system set wal_receiver_timeout = 0; select pg_reload_conf()")
    cluster.pg1.sql(
        "alter system set fsync = off; alter system set wal_init_zero = off;"
        " alter system set max_wal_size = '100GB'; select pg_reload_conf()"
    )
    hold_back(cluster.pg1, cluster.pg2)
    write(cluster.pg1, megabytes)
    os.sync()
    cluster.ledger.wait_for(COMMITS_A_SECOND, 30)


def _peak_memory_bytes(cluster: QuickCluster) -> int:
    status = cluster.monitor.run(["cat", f"/proc/{cluster.daemon.pid}/status"]).stdout
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


def piped_s(cluster: QuickCluster, size: int) -> float:
    """Time a copy through the monitor host, including the final sync, as salvage does it."""
    etc = "/etc/failoverd"
    ssh = f"ssh -o UserKnownHostsFile={etc}/known_hosts -i {etc}/id_ed25519 postgres@"
    read = f"cat {DATA_DIR}/pg_wal/0* | head -c {size}"
    write = f"cat >{HOME}/piped; sync {HOME}/piped"
    began = time.monotonic()
    script = f"{ssh}{cluster.pg1.address} '{read}' | {ssh}{cluster.pg2.address} '{write}'"
    cluster.monitor.run(["sh", "-c", script], user=UNPRIVILEGED, timeout_s=LIMIT_S)
    return time.monotonic() - began


def row(megabytes: int, results: list[Trial]) -> str:
    piped = [result.piped_s for result in results if result.piped_s]
    ratios = [result.salvage_s / result.piped_s for result in results if result.piped_s]
    cells = (
        f"{megabytes} MB",
        str(len(results)),
        f"{statistics.median(result.carried_bytes for result in results) / MEGABYTE:.1f} MB",
        _figures([result.salvage_s for result in results]),
        _figures(piped) if piped else "",
        f"{statistics.median(ratios):.2f}" if ratios else "",
        _figures([result.outage_s for result in results]),
        f"{max(result.peak_memory_bytes for result in results) / MEGABYTE:.0f} MB",
    )
    return f"| {' | '.join(cells)} |"


def _figures(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.2f} / {max(seconds):.2f}"


HEAD = """\
| behind by | trials | copied | in salvage, median / max | `ssh a cat \\| ssh b cat` \
| salvage / pipe, median | write outage, median / max | daemon's peak memory |
|---|---|---|---|---|---|---|---|"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--megabytes", default="16,1024")
    parser.add_argument("--large-megabytes", type=int, default=0, help="printed, but not written")
    parser.add_argument(
        "--reconnect-ms", type=int, default=RECONNECT_MS,
        help="the application's pause between logins, which compete with the salvage for CPU time",
    )  # fmt: skip
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    print(HEAD, flush=True)
    rows, measure = [], partial(trial, reconnect_ms=options.reconnect_ms)
    for megabytes in map(int, filter(None, options.megabytes.split(","))):
        rows.append(row(megabytes, [measure(megabytes) for _ in range(options.trials)]))
        print(rows[-1], flush=True)
    if options.large_megabytes:
        large = measure(options.large_megabytes, is_large=True)
        print(row(options.large_megabytes, [large]), flush=True)
    if options.write is not None:
        columns = {0: "behind", 1: "trials", 3: "salvage", 4: "pipe", 6: "outage"}
        write(options.write, medians([HEAD, *rows], columns), "salvage")


if __name__ == "__main__":
    main()
