"""Measure the outage of clients that reach the primary by different routes. Requires root.

One pair on the default settings has four clients at once. The direct one keeps a session on each
node, so it shows the shortest possible outage. The others go through HAProxy with the configuration
that `setup` prints, through PgBouncer and through a virtual IP. They give up on a silent connection
after 2 s.
Fails on a lost commit, or on a regression from the virtual IP's figures in bench/bounds.py.

    python -m bench.routes [--trials 5] [--write docs/performance.md]
"""

import argparse
import os
import statistics
import tempfile
from collections.abc import Iterator
from pathlib import Path

from bench import bounds
from bench.trial import NO_WAITING, Outages, measure, publish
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
FAULTS = ("switchover", "crash", "lost host")
CLIENT = {"rate": 20, "connect_timeout_s": 2, "write_timeout_s": 2, "reconnect_pause_s": 0.05}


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


def watched_by_failoverd(lab: Lab) -> tuple[BootedCluster, dict[str, Ledger]]:
    cluster = InstalledCluster.build(lab, kind=Server, setup_options=BALANCER, defaults=True)
    clients = {"direct": cluster.ledger}
    for route, address in add_routes(cluster).items():
        # The direct clients check for two primaries. A pooled session does not know its timeline.
        clients[route] = lab.keep(Ledger(lab.app, {"proxy": address}, **CLIENT))
    cluster.wait_until_protected()
    return cluster, clients


def regressions(outages: Outages) -> Iterator[str]:
    for fault, bound in bounds.VIRTUAL_IP.items():
        medians_s = (statistics.median(outages[fault][route]) for route in ("virtual IP", "direct"))
        yield from bound.regressions(*medians_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--write", type=Path)
    parser.add_argument("--directory", type=Path, help="keep the logs in this empty directory")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as temporary,
        Lab.start(options.directory or Path(temporary)) as lab,
    ):
        outages = measure(*watched_by_failoverd(lab), FAULTS, options.trials)
    publish(outages, options.trials, options.write, "routes")
    bounds.exit_on(regressions(outages))


if __name__ == "__main__":
    main()
