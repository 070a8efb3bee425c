"""Measure the CPU that all hosts together use while a healthy pair is idle. Requires root.

Four pairs on hosts that really boot are measured over the same period: one that nobody monitors,
one as `failoverd setup` leaves it, and two under Patroni with one etcd. Of those, one polls every
second, as failoverd does, and one has the default settings, which poll every 10 s. All four are
asynchronous, so no keeper runs.

Every process counts, including systemd, sshd and PostgreSQL. The figures are shares of one core.

    python -m bench.idle [--trials 5] [--seconds 60] [--only failoverd] [--write FILE]

The table's last column is the CPU time of `failoverd check`, without the command's own process.
That is an upper bound for the comparison and the rehearsals that the daemon runs hourly. A
breakdown by host and process follows the table.

Fails on a regression from the figure in bench/bounds.py, if its baseline was measured too.
"""

import argparse
import contextlib
import multiprocessing
import os
import re
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from bench import bounds, patroni
from bench.page import medians, write
from bench.patroni_cluster import PatroniCluster
from bench.unattended import FAILOVERD, PATRONI
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import DatabaseHost
from tests.lab.harness.lab import Lab
from tests.lab.harness.operators.safeguards import WATCHER_TITLES, is_armed

TICKS = os.sysconf("SC_CLK_TCK")
SETTLED_S = 20
"""How long to wait for the initial checks after startup to finish."""
CHECKS = 3
SMALLEST_SHARE = 0.0001
"""The breakdown omits processes that use less of a core."""
NOBODY = "nobody"
FASTEST_PATRONI, DEFAULT_PATRONI = f"{PATRONI}, `loop_wait: 1`", f"{PATRONI}, default settings"
COLUMNS = ON_MONITOR, ON_DATABASE_HOSTS, POSTGRES = ("monitor host", "database hosts", "PostgreSQL")


class Consumer(NamedTuple):
    column: str
    host: str
    process: str
    is_children: bool
    """Whether this is the time of the process's children that have exited, rather than its own."""


@dataclass(frozen=True, slots=True)
class Measurement:
    shares: Mapping[Consumer, float]
    check_s: float | None
    totals: Sequence[float]
    """The total share in each trial. `shares` is their mean, which includes infrequent work."""

    @property
    def total(self) -> float:
        return sum(self.shares.values())


def unmonitored(lab: Lab) -> BootedCluster:
    cluster = BootedCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.start_clients()
    return cluster


SETUPS: Mapping[str, Callable[[Lab], BootedCluster]] = {
    NOBODY: unmonitored,
    FAILOVERD: InstalledCluster.build,
    FASTEST_PATRONI: lambda lab: PatroniCluster.build(lab, fastest=True),
    DEFAULT_PATRONI: PatroniCluster.build,
}


def process_title(name: str, command: str) -> str:
    """Return a name that tells apart the kinds of PostgreSQL, sshd, shell and Python processes."""
    if any(title in command for title in WATCHER_TITLES):
        return "watcher"
    if name == "postgres":
        title = re.match(r"postgres: \S+: (\w+)", command)
        return f"postgres: {title[1]}" if title else "postmaster"
    if name == "sshd":
        return "sshd listener" if "listener" in command else "sshd session"
    module = re.search(r"python\S* -m (\w+)", command)
    return module[1] if module else name


def cpu_by_consumer_s(hosts: Sequence[Host]) -> Counter[Consumer]:
    """Return the CPU seconds used so far. Orphans that have exited count as children of init."""
    seconds: Counter[Consumer] = Counter()
    for host in hosts:
        running = [(p.outer_pid, p.name, p.command) for p in host.processes()]
        place = ON_DATABASE_HOSTS if isinstance(host, DatabaseHost) else ON_MONITOR
        for outer_pid, name, command in [(host.init_pid, "init", ""), *running]:
            column, title = POSTGRES if name == "postgres" else place, process_title(name, command)
            own_s, children_s = process_cpu_s(outer_pid)
            seconds[Consumer(column, host.name, title, is_children=False)] += own_s
            seconds[Consumer(column, host.name, title, is_children=True)] += children_s
    return seconds


def cpu_s(hosts: Sequence[Host]) -> Counter[str]:
    """Return the CPU seconds used so far, by column."""
    seconds: Counter[str] = Counter()
    for consumer, used_s in cpu_by_consumer_s(hosts).items():
        seconds[consumer.column] += used_s
    return seconds


def process_cpu_s(pid: int) -> tuple[float, float]:
    """Return the CPU time of the process and that of its reaped children. See proc(5)."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return 0.0, 0.0  # It has just exited.
    return sum(map(int, stat[11:13])) / TICKS, sum(map(int, stat[13:15])) / TICKS


def cpu_during(hosts: Sequence[Host], work: Callable[[], object]) -> tuple[Counter, float]:
    """Return the CPU seconds that the hosts use during `work`, and how long it takes."""
    before, began = cpu_by_consumer_s(hosts), time.monotonic()
    work()
    used_s = cpu_by_consumer_s(hosts)
    # Negative entries must stay. A process that exits moves all its time to its parent's children.
    used_s.subtract(before)
    return used_s, time.monotonic() - began


@contextlib.contextmanager
def lab_beside_others(barrier) -> Iterator[Lab]:
    """Provide a lab, and keep the others from waiting at the barrier if it fails."""
    try:
        with (
            tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
            Lab.start(Path(directory)) as lab,
        ):
            yield lab
    except BaseException:
        barrier.abort()
        raise


def measure(setup: str, trials: int, seconds: float, build_lock, barrier) -> Measurement:
    with lab_beside_others(barrier) as lab:
        with build_lock:
            cluster = SETUPS[setup](lab)
        cluster.ledger.stop()
        cluster.second_client.stop()
        barrier.wait()
        time.sleep(SETTLED_S)
        used_s, elapsed_s, totals = Counter(), 0.0, []
        for _ in range(trials):
            trial_s, took_s = cpu_during(cluster.hosts, lambda: time.sleep(seconds))
            used_s.update(trial_s)
            elapsed_s += took_s
            totals.append(trial_s.total() / took_s)
        barrier.wait()
        check_s = None
        if isinstance(cluster, InstalledCluster):
            assert is_armed(cluster), cluster.evidence()
            check_s = cpu_of_check_s(cluster, used_s.total() / elapsed_s)
    shares = {consumer: s / elapsed_s for consumer, s in used_s.items()}
    return Measurement(shares, check_s, totals)


def cpu_of_check_s(cluster: InstalledCluster, idle_share: float) -> float:
    used_s, elapsed_s = cpu_during(
        cluster.hosts,
        lambda: [cluster.monitor.failoverd("check", check=False) for _ in range(CHECKS)],
    )
    return (used_s.total() - idle_share * elapsed_s) / CHECKS


def side_by_side[Result](
    run: Callable[..., Result], setups: Sequence[str], *arguments: object
) -> dict[str, Result]:
    """Call `run` for each setup in a process of its own, with a shared lock and a barrier."""
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(len(setups), context) as pool:
        shared = manager.Lock(), manager.Barrier(len(setups))
        futures = {setup: pool.submit(run, setup, *arguments, *shared) for setup in setups}
        # Report the pair that failed, rather than one whose wait at the barrier was cut short.
        for future in futures.values():
            if not isinstance(future.exception(), threading.BrokenBarrierError):
                future.result()
        return {setup: future.result() for setup, future in futures.items()}


def _percent(share: float) -> str:
    return f"{100 * share:.2f} %"


def table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |" for cells in (header, *rows))
    return "\n".join([first, f"{'|---' * len(header)}|", *others])


def summary(measurements: Mapping[str, Measurement]) -> str:
    rows = []
    for setup, measurement in measurements.items():
        shares = [
            sum(share for consumer, share in measurement.shares.items() if consumer.column == name)
            for name in COLUMNS
        ]
        check = "-" if measurement.check_s is None else f"{measurement.check_s:.2f} s"
        spread = f"{_percent(min(measurement.totals))} to {_percent(max(measurement.totals))}"
        rows.append([setup, *map(_percent, [*shares, measurement.total]), spread, check])
    return table(("watched by", *COLUMNS, "total", "range", "one `check`"), rows)


def breakdown(measurement: Measurement) -> str:
    shares: dict[tuple[str, str], list[float]] = {}
    for consumer, share in measurement.shares.items():
        shares.setdefault((consumer.host, consumer.process), [0, 0])[consumer.is_children] += share
    rows = [
        [*names, *map(_percent, parts)]
        for names, parts in sorted(shares.items(), key=lambda item: -sum(item[1]))
        if max(map(abs, parts)) >= SMALLEST_SHARE
    ]
    return table(("host", "process", "itself", "its exited children"), rows)


def regressions(percents: Mapping[str, float]) -> list[str]:
    if not percents.keys() >= {FAILOVERD, FASTEST_PATRONI}:
        return []
    return bounds.IDLE_CPU.regressions(percents[FAILOVERD], percents[FASTEST_PATRONI])


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=5, help="consecutive periods")
    parser.add_argument(
        "--seconds", type=float, default=60, help="a pair has one readiness probe every 150 s"
    )
    parser.add_argument("--only", choices=list(SETUPS), action="append", help="measure this row")
    parser.add_argument("--write", type=Path, help="the page whose section on idle cost to update")
    options = parser.parse_args()
    setups = list(dict.fromkeys(options.only or SETUPS))
    if any(PATRONI in setup for setup in setups) and not patroni.is_installed():
        parser.error("Patroni could not be installed. Choose the other rows with --only.")
    measurements = side_by_side(measure, setups, options.trials, options.seconds)
    text = summary(measurements)
    print(text)
    for setup, measurement in measurements.items():
        print(f"\nWatched by {setup}:\n\n{breakdown(measurement)}")
    if options.write is not None:
        shown = medians([text], {0: "watched by", 4: "CPU"})
        write(
            options.write,
            f"{shown}\n\nTrials: {options.trials} consecutive periods of {options.seconds:g} s.",
            "idle",
        )
    bounds.exit_on(regressions({setup: 100 * m.total for setup, m in measurements.items()}))


if __name__ == "__main__":
    main()
