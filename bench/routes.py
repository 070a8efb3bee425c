"""Measure the outage of clients that reach the primary by different routes. Requires root.

One pair on the default settings has four clients at once. The direct one keeps a session on each
node, so it shows the shortest possible outage. The others go through HAProxy with the configuration
that `setup` prints, through PgBouncer and through a virtual IP. They give up on a silent connection
after 2 s. Then a synchronous pair under Patroni, with its fastest settings, has a direct client.
Fails on a lost commit, or on a regression from the virtual IP's figures in bench/bounds.py.

    python -m bench.routes [--trials 5] [--without-patroni] [--write docs/performance.md]
"""

import argparse
import itertools
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from bench import bounds, patroni
from bench.page import medians, write
from bench.patroni_cluster import PatroniCluster
from bench.ready import wait_until_ready
from bench.unattended import PATRONI
from tests.lab.harness.clients.health_checks import PrintedProxy
from tests.lab.harness.clients.ledger import Ledger
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.lab import Lab
from tests.lab.harness.services import pooler

VIRTUAL_IP = "192.0.2.100"
SUDO_RULE = "postgres ALL=(root) NOPASSWD: /usr/sbin/ip, /usr/bin/arping"
BALANCER = ("--applications", "balancer")
NO_WAITING = {"failover": {"cooldown": "0s", "max_per_day": 100}, "rejoin_delay": "1s"}
CLIENT = {"rate": 20, "connect_timeout_s": 2, "write_timeout_s": 2, "reconnect_pause_s": 0.05}


def switch_over(cluster: BootedCluster) -> None:
    if isinstance(cluster, InstalledCluster):
        cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    else:
        patroni.switch_over(cluster.primary, cluster.standbys[0])


FAULTS: Mapping[str, Callable[[BootedCluster], object]] = {
    "switchover": switch_over,
    "crash": lambda cluster: cluster.kill_postmasters(cluster.primary),
    "lost host": lambda cluster: cluster.power_off(cluster.primary),
}
Outages = Mapping[str, Mapping[str, Sequence[float]]]
"""The outage in each trial, by fault and route."""


class Server(DebianServer):
    """A host that can change the addresses in its own network namespace."""

    container_options = ("--capability=CAP_NET_ADMIN",)


def add_routes(cluster: InstalledCluster) -> dict[str, str]:
    """Put the proxies and the virtual IP in front of the cluster, and return their addresses."""
    lab, monitor = cluster.lab, cluster.monitor
    haproxy = PrintedProxy(lab, cluster.setup_output)
    monitor.run(["sh", "-c", "ssh-keygen -yf $0 >$0.pub", "/etc/failoverd/id_ed25519"])
    pooler.Pooler(lab, monitor=monitor).start()
    virtual_ip = {"virtual_ip": {"address": f"{VIRTUAL_IP}/24", "interface": "eth0"}}
    redirect = [pooler.target(lab, monitor), virtual_ip]
    owner = (monitor.etc / "password").stat()
    os.chown(monitor.etc / "pooler", owner.st_uid, owner.st_gid)
    for server in cluster.servers:
        server.may_sudo(SUDO_RULE)
    cluster.reconfigure({"redirect": redirect, **NO_WAITING})
    # The host program moves only the addresses that `setup` has seen. The closing readiness check
    # may run before the daemon has added this one.
    monitor.failoverd("setup", "--yes", check=False, timeout_s=300)
    cluster.sync()
    return {"HAProxy": haproxy.address, "PgBouncer": pooler.ADDRESS, "virtual IP": VIRTUAL_IP}


def wait_for_commits(cluster: BootedCluster, clients: Mapping[str, Ledger]) -> None:
    since = time.time()
    for route, client in clients.items():
        cluster.wait_until(
            lambda c=client: len(c.commits_since(since)) > 2, 60, f"{route} has commits"
        )


def longest_gap_s(client: Ledger, since: float) -> float:
    times = [since, *(commit.at for commit in client.commits_since(since))]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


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
    cluster.wait_until_protected()
    if isinstance(cluster, InstalledCluster):
        cluster.assert_never_two_primaries(since)
        cluster.assert_nothing_lost()
    outages = [longest_gap_s(client, since) for client in clients.values()]
    print(fault, *(f"{outage:.2f}" for outage in outages), flush=True)
    return outages


def watched_by_failoverd(lab: Lab) -> tuple[BootedCluster, dict[str, Ledger]]:
    cluster = InstalledCluster.build(lab, kind=Server, setup_options=BALANCER, defaults=True)
    clients = {"direct": cluster.ledger}
    for route, address in add_routes(cluster).items():
        # The direct clients check for two primaries. A pooled session does not know its timeline.
        clients[route] = lab.keep(Ledger(lab.app, {"proxy": address}, **CLIENT))
    cluster.wait_until_protected()
    return cluster, clients


def watched_by_patroni(lab: Lab) -> tuple[BootedCluster, dict[str, Ledger]]:
    settings = {"postgresql": {"use_pg_rewind": True}}
    cluster = PatroniCluster.build(lab, synchronous=True, fastest=True, settings=settings)
    return cluster, {PATRONI: cluster.ledger}


def measure(cluster: BootedCluster, clients: Mapping[str, Ledger], trials: int) -> Outages:
    outages = {}
    for fault in FAULTS:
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


def regressions(outages: Outages) -> Iterator[str]:
    for fault, bound in bounds.VIRTUAL_IP.items():
        medians_s = (statistics.median(outages[fault][route]) for route in ("virtual IP", "direct"))
        yield from bound.regressions(*medians_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--write", type=Path)
    parser.add_argument("--directory", type=Path, help="keep the logs in this empty directory")
    parser.add_argument("--without-patroni", action="store_true")
    options = parser.parse_args()
    if not options.without_patroni and not patroni.is_installed():
        parser.error("Patroni could not be installed. Pass --without-patroni to go on without it.")
    outages: dict[str, dict[str, Sequence[float]]] = {fault: {} for fault in FAULTS}
    for build in [watched_by_failoverd, *([] if options.without_patroni else [watched_by_patroni])]:
        with tempfile.TemporaryDirectory(prefix="failoverd-bench-") as temporary:
            directory = (options.directory or Path(temporary)) / build.__name__
            directory.mkdir()
            with Lab.start(directory) as lab:
                for fault, by_route in measure(*build(lab), options.trials).items():
                    outages[fault] |= by_route
    lines = table(outages, options.trials)
    print(*lines, sep="\n")
    if options.write is not None:
        columns = dict(enumerate(lines[0].strip("| ").split(" | ")))
        write(options.write, medians(lines, columns), "routes")
    bounds.exit_on(regressions(outages))


if __name__ == "__main__":
    main()
