"""Measure the total CPU that all hosts use to monitor a healthy pair. Requires root.

The pair runs unmonitored, then with failoverd, then with Patroni and etcd. The figures are
shares of one core. The last column is the CPU time of `failoverd check`, without the command's own
process. That is an upper bound for the comparison and the rehearsals that the daemon runs hourly.

    python -m bench.idle [--seconds 300] [--only failoverd]

To compare two commits, run this in both checkouts at the same time, so that they see the same load.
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
from tests.lab.harness.server import HOME, DatabaseHost

TICKS = os.sysconf("SC_CLK_TCK")
SETTLED_S = 20
"""How long to wait for the initial checks after startup to finish."""
CHECKS = 3
COLUMNS = ON_MONITOR, ON_DATABASE_HOSTS, POSTGRES = ("monitor host", "database hosts", "PostgreSQL")


def unmonitored(lab: Lab) -> Sequence[Host]:
    return lab.pair(synchronous=False)


def by_failoverd(lab: Lab, **detection: str) -> Sequence[Host]:
    servers = lab.pair(synchronous=False)
    lab.monitor.write_config(servers, detection=detection)
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    return [lab.monitor, *servers]


def with_dead_man(lab: Lab) -> Sequence[Host]:
    """Monitor the pair with a dead-man switch and an installed host program, as `setup` does."""
    servers = lab.pair(synchronous=False)
    lab.monitor.write_config(servers, fencing={"ladder": ["stop", {"dead_man": {}}]})
    for server in servers:
        program = server.home / "failoverd-host"
        program.write_text(lab.monitor.failoverd("host-program", server.name).stdout)
        program.chmod(0o755)
        (server.home / ".ssh/authorized_keys").write_text(
            f'restrict,command="{HOME}/failoverd-host" {lab.monitor.public_key}'
        )
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    return [lab.monitor, *servers]


SETUPS: Mapping[str, Callable[[Lab], Sequence[Host]]] = {
    "nobody": unmonitored,
    "failoverd": by_failoverd,
    "failoverd, `fresh_interval: 10s`": lambda lab: by_failoverd(lab, fresh_interval="10s"),
    "failoverd, dead-man switch": with_dead_man,
    "Patroni, with one etcd": patroni.managed_pair,
}


def cpu_s(hosts: Sequence[Host]) -> Counter[str]:
    """Return CPU seconds by column, including reaped children. Orphans count towards init."""
    seconds: Counter[str] = Counter()
    for host in hosts:
        running = [(process.outer_pid, process.name) for process in host.processes()]
        place = ON_DATABASE_HOSTS if isinstance(host, DatabaseHost) else ON_MONITOR
        for outer_pid, name in [(host.init_pid, "init"), *running]:
            seconds[POSTGRES if name == "postgres" else place] += _process_cpu_s(outer_pid)
    return seconds


def _process_cpu_s(pid: int) -> float:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return 0.0  # It has just exited.
    return sum(map(int, stat[11:15])) / TICKS  # with children: see proc(5)


def measure(hosts: Sequence[Host], work: Callable[[], object]) -> tuple[Counter[str], float]:
    """Return the CPU seconds that the hosts use during `work`, and how long it takes."""
    before, began = cpu_s(hosts), time.monotonic()
    work()
    return cpu_s(hosts) - before, time.monotonic() - began


def row(watcher: str, seconds: float) -> str:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        hosts = SETUPS[watcher](lab)
        time.sleep(SETTLED_S)
        used_s, elapsed_s = measure(hosts, lambda: time.sleep(seconds))
        idle_share, check = used_s.total() / elapsed_s, "-"
        if watcher.startswith("failoverd"):
            checks_s, checking_s = measure(
                hosts, lambda: [lab.monitor.failoverd("check", check=False) for _ in range(CHECKS)]
            )
            check = f"{(checks_s.total() - idle_share * checking_s) / CHECKS:.2f} s"
    shares = [*(used_s[column] / elapsed_s for column in COLUMNS), idle_share]
    return f"| {watcher} | {' | '.join(f'{100 * share:.2f} %' for share in shares)} | {check} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=300, help="a pair has one readiness probe every 150 s"
    )
    parser.add_argument("--only", choices=list(SETUPS), action="append", help="measure this row")
    options = parser.parse_args()
    header = ("watched by", *COLUMNS, "total", "one `check`")
    print(f"| {' | '.join(header)} |\n{'|---' * len(header)}|", flush=True)
    for watcher in options.only or SETUPS:
        if not watcher.startswith("Patroni") or patroni.is_installed():
            print(row(watcher, options.seconds), flush=True)


if __name__ == "__main__":
    main()
