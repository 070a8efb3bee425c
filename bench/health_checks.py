"""Measure the response time and CPU cost of health checks on a database host, beside Patroni's.

Requires root and an otherwise idle machine. The CPU cost is what all processes of the host use at
one check per second, minus what they use without checks. It includes systemd and PostgreSQL.

    python -m bench.health_checks [--checks 300]
"""

from __future__ import annotations

import argparse
import math
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from bench import patroni
from bench.idle import cpu_s
from tests.lab.harness.booted_cluster import FailoverdSite
from tests.lab.harness.health_checks import send_checks
from tests.lab.harness.host import Host
from tests.lab.harness.lab import Lab
from tests.lab.harness.powered import DebianServer

CHECKS = ((0, "/primary"), (1, "/replica"), (1, "/replica?lag=16MB"))
"""Each path, after the index of the server that is asked. The primary is first."""


def failoverd_pair(lab: Lab) -> Sequence[Host]:
    """Return the client's host, the primary and the standby."""
    site = FailoverdSite(lab, 1, DebianServer)
    site.create_cluster()
    site.run_setup("--health-port", "8008")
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


def rows(responder: str, checks: int) -> Iterator[str]:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        client, *servers = RESPONDERS[responder](lab)
        for index, path in CHECKS:
            server = servers[index]
            send_checks(client, server.address, path, count=10, per_s=1)
            cpu_before, began = total_cpu_s(server), time.monotonic()
            answers = send_checks(client, server.address, path, count=checks, per_s=1)
            cpu_between, duration_s = total_cpu_s(server), time.monotonic() - began
            time.sleep(duration_s)
            with_checks, without = cpu_between - cpu_before, total_cpu_s(server) - cpu_between
            assert {status for status, _ in answers} == {200}, answers
            times_ms = sorted(seconds * 1000 for _, seconds in answers)
            median, p99 = (times_ms[math.ceil(share * checks) - 1] for share in (0.5, 0.99))
            percent = (with_checks - without) / checks * 100
            yield f"| {responder} | `{path}` | {median:.1f} ms | {p99:.1f} ms | {percent:.1f} % |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checks", type=int, default=300, help="for each row, one per second")
    checks = parser.parse_args().checks
    print("| responder | check | median | 99th percentile | CPU, of one core |")
    print("|---|---|---|---|---|", flush=True)
    for responder in RESPONDERS:
        if responder != "Patroni" or patroni.is_installed():
            for row in rows(responder, checks):
                print(row, flush=True)


if __name__ == "__main__":
    main()
