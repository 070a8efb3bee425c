"""Injects one fault into a synchronous pair, and measures the outage of each client."""

import itertools
import random
import signal
import statistics
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from bench import patroni
from bench.page import medians, write
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.booted import HAS_SYNCHRONOUS_STANDBY, RECOVERY_S, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.host import signal_all

NO_WAITING = {"failover": {"cooldown": "0s", "max_per_day": 100}, "rejoin_delay": "1s"}
"""Settings that only shorten the time between two trials."""


def switch_over(cluster: BootedCluster) -> None:
    if isinstance(cluster, InstalledCluster):
        cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    else:
        patroni.switch_over(cluster.primary, cluster.standbys[0])


FAULTS: Mapping[str, Callable[[BootedCluster], object]] = {
    "switchover": switch_over,
    "crash": lambda cluster: cluster.kill_postmasters(cluster.primary),
    "hang": lambda cluster: cluster.primary.sigstop_all(),
    "lost host": lambda cluster: cluster.power_off(cluster.primary),
    "isolated host": lambda cluster: cluster.isolate(cluster.primary),
}
Outages = Mapping[str, Mapping[str, Sequence[float]]]
"""The outage in each trial, by fault and client."""


def wait_for_commits(cluster: BootedCluster, clients: Mapping[str, Ledger]) -> None:
    since = time.time()
    for route, client in clients.items():
        cluster.wait_until(
            lambda c=client: len(c.commits_since(since)) > 2, 60, f"{route} has commits"
        )


def longest_gap_s(client: Ledger, since: float) -> float:
    times = [since, *(commit.at for commit in client.commits_since(since))]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def wait_until_ready(cluster: BootedCluster) -> None:
    """Wait until the cluster would handle the next fault at its usual speed."""
    if isinstance(cluster, InstalledCluster):
        cluster.monitor.failoverd("ack", check=False)
        cluster.wait_until(
            lambda: not cluster.status()["switchover_obstacles"],
            RECOVERY_S,
            "the standby could take over",
        )
        cluster.wait_for_short_lease()
    else:
        cluster.wait_until_recovered()
        cluster.primary.wait_for_sql(HAS_SYNCHRONOUS_STANDBY, "t", RECOVERY_S)
        cluster.wait_until(
            lambda: patroni.answers(cluster.standbys[0], "/sync"), RECOVERY_S, "it is published"
        )
        cluster.sync()  # A power cut must not tear the configuration that it has rewritten.


def trial(cluster: BootedCluster, clients: Mapping[str, Ledger], fault: str) -> list[float]:
    """Return the outage of each client, and leave the cluster protected."""
    wait_until_ready(cluster)
    wait_for_commits(cluster, clients)
    time.sleep(1 + random.random())  # Pick a moment in the polling cycles.
    old, since = cluster.primary, time.time()
    FAULTS[fault](cluster)
    cluster.wait_until(lambda: cluster.primary is not old, 60, "the standby has taken over")
    wait_for_commits(cluster, clients)
    cluster.power_on(old)
    if fault == "hang":
        signal_all(old, "postgres", signal.SIGCONT)
    if cluster.isolated:
        cluster.heal()
    cluster.wait_until_protected()
    if isinstance(cluster, InstalledCluster):
        cluster.assert_never_two_primaries(since)
        cluster.assert_nothing_lost()
    outages = [longest_gap_s(client, since) for client in clients.values()]
    print(fault, *(f"{outage:.2f}" for outage in outages), flush=True)
    return outages


def measure(
    cluster: BootedCluster, clients: Mapping[str, Ledger], faults: Iterable[str], trials: int
) -> Outages:
    outages = {}
    for fault in faults:
        by_route = zip(*(trial(cluster, clients, fault) for _ in range(trials)), strict=True)
        outages[fault] = dict(zip(clients, by_route, strict=True))
    return outages


def table(outages: Outages, trials: int) -> list[str]:
    """Return the table of median and longest outages."""
    routes = next(iter(outages.values()))
    lines = [f"| fault | trials | {' | '.join(routes)} |", "|---" * (2 + len(routes)) + "|"]
    for fault, by_route in outages.items():
        cells = (f"{statistics.median(s):.2f} / {max(s):.2f}" for s in by_route.values())
        lines.append(f"| {fault} | {trials} | {' | '.join(cells)} |")
    return lines


def publish(outages: Outages, trials: int, page: Path | None, section: str) -> None:
    """Print the table, and write its medians to the page."""
    lines = table(outages, trials)
    print(*lines, sep="\n")
    if page is not None:
        columns = dict(enumerate(lines[0].strip("| ").split(" | ")))
        write(page, medians(lines, columns), section)
