"""Measure the response time and CPU cost of health checks on a database host, beside Patroni's.

Requires root and an otherwise idle machine. All clusters run at the same time, and the whole run
takes under three minutes.

CPU is what all processes on the checked host use, including systemd and PostgreSQL, minus what they
use without checks. The primary is idle and the failoverd daemon is stopped, so a standby must ask
the primary in order to tell idleness from a broken stream.

    python -m bench.health_checks [--seconds 20] [--write docs/performance.md]
"""

import argparse
import contextlib
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from bench import patroni
from bench.idle import cpu_s
from bench.page import write
from tests.lab.harness.clients.health_checks import send_checks
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.lab import Lab


class Check(NamedTuple):
    title: str
    server: int
    path: str
    per_s: int
    status: int


CHECKS = (
    Check("the primary", 0, "/primary", 4, 200),
    Check("a standby", 1, "/primary", 8, 503),
    Check("`?lag=16MB`", 1, "/replica?lag=16MB", 1, 200),
)
"""The first two rates are those of two HAProxies with the configuration that `setup` prints."""

BASELINE_S = 10


def failoverd_pair(lab: Lab, *, has_python: bool = True) -> Sequence[Host]:
    """Return the client's host, the primary and the standby."""
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    for server in () if has_python else cluster.servers:
        server.run(["rm", "/usr/bin/python3"])
    cluster.run_setup("--health-port", "8008")
    cluster.monitor.systemctl("stop", "failoverd")
    return [cluster.monitor, *cluster.servers]


def patroni_pair(lab: Lab) -> Sequence[Host]:
    pg1, pg2, _ = patroni.managed_pair(lab)
    return [lab.monitor, pg1, pg2]


RESPONDERS: Mapping[str, Callable[[Lab], Sequence[Host]]] = {
    "failoverd": failoverd_pair,
    "without Python": lambda lab: failoverd_pair(lab, has_python=False),
    "Patroni": patroni_pair,
}


def total_cpu_s(host: Host) -> float:
    """Return the host's CPU time so far, retrying if a process ends while it is being read."""
    while True:
        try:
            return cpu_s([host]).total()
        except FileNotFoundError, ProcessLookupError:
            continue


def cells(hosts: Sequence[Host], seconds: int) -> Iterator[str]:
    """Yield the median response time and the share of a core for each check."""
    client, *servers = hosts
    before = [total_cpu_s(server) for server in servers]
    time.sleep(BASELINE_S)
    idle = [
        (total_cpu_s(host) - cpu) / BASELINE_S for host, cpu in zip(servers, before, strict=True)
    ]
    for _, index, path, per_s, expected in CHECKS:
        server = servers[index]
        send_checks(client, server.address, path)  # A balancer's very first check is not typical.
        time.sleep(0.5)
        cpu_before, began = total_cpu_s(server), time.monotonic()
        answers = send_checks(client, server.address, path, count=seconds * per_s, per_s=per_s)
        time.sleep(0.3)  # The responder may still be refreshing its cached results.
        used_s = total_cpu_s(server) - cpu_before - idle[index] * (time.monotonic() - began)
        assert {status for status, _ in answers} == {expected}, (path, answers)
        median_ms = statistics.median(duration_s for _, duration_s in answers) * 1000
        yield f"{median_ms:.1f} ms, {max(0, used_s) / seconds * 100:.1f} %"


def measure(responders: Sequence[str], seconds: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        clusters = {}
        for responder in responders:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="failoverd-bench-"))
            lab = stack.enter_context(Lab.start(Path(directory)))
            clusters[responder] = RESPONDERS[responder](lab)
        with ThreadPoolExecutor() as pool:
            columns = list(pool.map(lambda name: list(cells(clusters[name], seconds)), responders))
    lines = [f"| check | per second | {' | '.join(responders)} |"]
    lines.append("|---" * (2 + len(responders)) + "|")
    for check, *results in zip(CHECKS, *columns, strict=True):
        lines.append(f"| {check.title} | {check.per_s} | {' | '.join(results)} |")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", "--checks", type=int, default=20, help="for each path")
    parser.add_argument("--write", type=Path, nargs="?", const=Path("docs/performance.md"))
    parser.add_argument("--without-patroni", action="store_true")
    options = parser.parse_args()
    has_patroni = not options.without_patroni and patroni.is_installed()
    responders = [name for name in RESPONDERS if name != "Patroni" or has_patroni]
    lines = measure(responders, options.seconds)
    print(*lines, sep="\n")
    if options.write is not None:
        trials = f"Trials: {options.seconds} or more of each check."
        write(options.write, "\n".join([*lines, "", trials]), "health")


if __name__ == "__main__":
    main()
