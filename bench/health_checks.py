"""Measure the response time and CPU cost of health checks on a database host, beside Patroni's.

Requires root and an otherwise idle machine. Both clusters run at the same time, and the whole run
takes under three minutes.

CPU is what all processes on the checked host use, including systemd and PostgreSQL, minus what they
use without checks. The primary is idle and the failoverd daemon is stopped, so a standby must ask
the primary in order to tell idleness from a broken stream.

    python -m bench.health_checks [--seconds 20] [--write docs/performance.md]
"""

from __future__ import annotations

import argparse
import contextlib
import math
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import patroni
from bench.idle import cpu_s
from bench.page import medians, write
from tests.lab.harness.booted_cluster import FailoverdSite
from tests.lab.harness.health_checks import send_checks
from tests.lab.harness.host import Host
from tests.lab.harness.lab import Lab
from tests.lab.harness.powered import DebianServer

CHECKS = (
    (0, "/primary"), (1, "/replica"), (1, "/replica?lag=16MB"), (1, "/replica?lag=5s"),
    (1, "/async"),
)  # fmt: skip
"""The server index and URL path of each measured check. The other paths do the same work."""

BASELINE_S = 10
HEAD = (
    "| responder | check | median | 99th percentile | CPU, of one core |",
    "|---|---|---|---|---|",
)
PAGE_COLUMNS = {0: "responder", 2: "response", 4: "CPU"}


def failoverd_pair(lab: Lab) -> Sequence[Host]:
    """Return the client's host, the primary and the standby."""
    site = FailoverdSite(lab, 1, DebianServer)
    site.create_cluster()
    site.run_setup("--health-port", "8008")
    site.monitor.systemctl("stop", "failoverd")
    return [site.monitor, *site.servers]


def patroni_pair(lab: Lab) -> Sequence[Host]:
    pg1, pg2, _ = patroni.managed_pair(lab)
    return [lab.monitor, pg1, pg2]


RESPONDERS: Mapping[str, Callable[[Lab], Sequence[Host]]] = {
    "failoverd": failoverd_pair,
    "Patroni": patroni_pair,
}


def total_cpu_s(host: Host) -> float:
    """Return the host's CPU time so far, retrying if a process ends while it is being read."""
    while True:
        try:
            return cpu_s([host]).total()
        except (FileNotFoundError, ProcessLookupError):
            continue


def row(responder: str, check: str, times_ms: Sequence[float], percent: float) -> str:
    ordered = sorted(times_ms)
    median, p99 = (ordered[math.ceil(share * len(ordered)) - 1] for share in (0.5, 0.99))
    return f"| {responder} | {check} | {median:.1f} ms | {p99:.1f} ms | {max(0, percent):.1f} % |"


def rows(responder: str, hosts: Sequence[Host], seconds: int) -> Iterator[str]:
    client, *servers = hosts
    before = [total_cpu_s(server) for server in servers]
    time.sleep(BASELINE_S)
    idle = [
        (total_cpu_s(host) - cpu) / BASELINE_S for host, cpu in zip(servers, before, strict=True)
    ]
    all_ms, percents = list[float](), list[float]()
    for index, path in CHECKS:
        if responder == "Patroni" and path.endswith("5s"):
            continue
        server = servers[index]
        send_checks(client, server.address, path)  # A balancer's very first check is not typical.
        time.sleep(0.5)
        cpu_before, began = total_cpu_s(server), time.monotonic()
        answers = send_checks(client, server.address, path, count=seconds, per_s=1)
        time.sleep(0.3)  # The responder may still be refreshing its cached results.
        used_s = total_cpu_s(server) - cpu_before - idle[index] * (time.monotonic() - began)
        assert {status for status, _ in answers} == {200}, (path, answers)
        times_ms = [duration_s * 1000 for _, duration_s in answers]
        all_ms += times_ms
        percents.append(used_s / seconds * 100)
        yield row(responder, f"`{path}`", times_ms, percents[-1])
    yield row(responder, "all", all_ms, sum(percents) / len(percents))


def measure(responders: Sequence[str], seconds: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        clusters = {}
        for responder in responders:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="failoverd-bench-"))
            lab = stack.enter_context(Lab.start(Path(directory)))
            clusters[responder] = RESPONDERS[responder](lab)
        with ThreadPoolExecutor() as pool:
            tables = pool.map(lambda name: list(rows(name, clusters[name], seconds)), responders)
            return [line for table in tables for line in table]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", "--checks", type=int, default=20, help="for each path")
    parser.add_argument("--write", type=Path, nargs="?", const=Path("docs/performance.md"))
    parser.add_argument("--without-patroni", action="store_true")
    options = parser.parse_args()
    has_patroni = not options.without_patroni and patroni.is_installed()
    responders = [name for name in RESPONDERS if name != "Patroni" or has_patroni]
    lines = measure(responders, options.seconds)
    print(*HEAD, *lines, sep="\n")
    if options.write is not None:
        table = medians([*HEAD, *(line for line in lines if "| all |" in line)], PAGE_COLUMNS)
        write(options.write, f"{table}\n\nTrials: {options.seconds} for each path.", "health")


if __name__ == "__main__":
    main()
