"""Measure the total CPU that all hosts use to monitor a healthy pair. Requires root.

The pair runs unmonitored, then with failoverd, then with Patroni and etcd.

    python -m bench.idle [--seconds 300]
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from bench import patroni
from tests.lab.harness.cluster import wait_until_it_would_work
from tests.lab.harness.host import Host
from tests.lab.harness.lab import Lab

TICKS = os.sysconf("SC_CLK_TCK")
SETTLED_S = 20
"""How long to wait for the initial checks after startup to finish."""


def unmonitored(lab: Lab) -> Sequence[Host]:
    return lab.pair(synchronous=False)


def by_failoverd(lab: Lab, **detection: str) -> Sequence[Host]:
    servers = lab.pair(synchronous=False)
    lab.monitor.write_config(servers, detection=detection)
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    return [lab.monitor, *servers]


SETUPS: Mapping[str, Callable[[Lab], Sequence[Host]]] = {
    "nobody": unmonitored,
    "failoverd": by_failoverd,
    "failoverd, `fresh_interval: 10s`": lambda lab: by_failoverd(lab, fresh_interval="10s"),
    "Patroni, with one etcd": patroni.managed_pair,
}


def cpu_s(hosts: Sequence[Host]) -> Counter[str]:
    """Return CPU seconds by program, including reaped children. Orphans count towards init."""
    seconds_by_program: Counter[str] = Counter()
    for host in hosts:
        running = [(process.outer_pid, process.name) for process in host.processes()]
        for outer_pid, name in [(host.init_pid, "init"), *running]:
            stat = Path(f"/proc/{outer_pid}/stat").read_text().rpartition(") ")[2].split()
            seconds_by_program[name] += (
                sum(map(int, stat[11:15])) / TICKS
            )  # with children: see proc(5)
    return seconds_by_program


def row(watcher: str, seconds: float) -> str:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        hosts = SETUPS[watcher](lab)
        time.sleep(SETTLED_S)
        before, began = cpu_s(hosts), time.monotonic()
        time.sleep(seconds)
        used_s = cpu_s(hosts) - before
        share = 100 / (time.monotonic() - began)
    by_program = ", ".join(f"{name} {cpu * share:.1f}" for name, cpu in used_s.most_common(4))
    without_postgres_s = used_s.total() - used_s["postgres"]
    totals = f"{without_postgres_s * share:.1f} % | {used_s.total() * share:.1f} %"
    return f"| {watcher} | {totals} | {by_program} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=300, help="readiness checks run once every 300 s"
    )
    options = parser.parse_args()
    print(
        "| watched by | of one core | with PostgreSQL | by program |\n|---|---|---|---|", flush=True
    )
    for watcher in SETUPS:
        if not watcher.startswith("Patroni") or patroni.is_installed():
            print(row(watcher, options.seconds), flush=True)


if __name__ == "__main__":
    main()
