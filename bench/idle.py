"""What it costs to watch a calm pair: the CPU that all hosts take together. Root.

The pair alone, with failoverd, and with Patroni and its store, one after the other.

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
"""After a start everything is looked at for the first time."""


def nobody(lab: Lab) -> Sequence[Host]:
    return lab.pair(synchronous=False)


def by_failoverd(lab: Lab, **detection: str) -> Sequence[Host]:
    servers = lab.pair(synchronous=False)
    lab.monitor.write_config(servers, detection=detection)
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    return [lab.monitor, *servers]


WAYS: Mapping[str, Callable[[Lab], Sequence[Host]]] = {
    "nobody": nobody,
    "failoverd": by_failoverd,
    "failoverd, `fresh_interval: 10s`": lambda lab: by_failoverd(lab, fresh_interval="10s"),
    "Patroni, with one etcd": patroni.managed_pair,
}


def cpu_s(hosts: Sequence[Host]) -> Counter[str]:
    """By program, with all of its children that were waited for; PID 1 waits for orphans."""
    found: Counter[str] = Counter()
    for host in hosts:
        running = [(one.outer_pid, one.name) for one in host.processes()]
        for outer_pid, name in [(host.init_pid, "init"), *running]:
            stat = Path(f"/proc/{outer_pid}/stat").read_text().rpartition(") ")[2].split()
            found[name] += sum(map(int, stat[11:15])) / TICKS  # with children: see proc(5)
    return found


def row(watcher: str, seconds: float) -> str:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        hosts = WAYS[watcher](lab)
        time.sleep(SETTLED_S)
        before, began = cpu_s(hosts), time.monotonic()
        time.sleep(seconds)
        took = cpu_s(hosts) - before
        share = 100 / (time.monotonic() - began)
    each = ", ".join(f"{name} {cpu * share:.1f}" for name, cpu in took.most_common(4))
    own = took.total() - took["postgres"]
    return f"| {watcher} | {own * share:.1f} % | {took.total() * share:.1f} % | {each} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=300, help="readiness is checked once in 300"
    )
    given = parser.parse_args()
    print(
        "| watched by | of one core | with PostgreSQL | by program |\n|---|---|---|---|", flush=True
    )
    for watcher in WAYS:
        if not watcher.startswith("Patroni") or patroni.is_installed():
            print(row(watcher, given.seconds), flush=True)


if __name__ == "__main__":
    main()
