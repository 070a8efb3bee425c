"""Simulates a slow link to the primary with a delaying relay on its host.

This works on kernels without sch_netem. The host's packet filter redirects the monitor's
connections to the relay, so addresses and ports do not change.
"""

import os
import subprocess
import sys
from pathlib import Path

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import PORT
from tests.lab.harness.machine import ENVIRONMENT

RELAY = Path(__file__).with_name("relay.py")
RELAYED = {PORT: 15432, 22: 10022}
TABLE = "slow"


class SlowLink:
    def __init__(self, there_s: float) -> None:
        self._there_s = there_s
        self._relay: subprocess.Popen[bytes] | None = None

    def begin(self, cluster: QuickCluster) -> None:
        pairs = [f"{relay}:{port}" for port, relay in RELAYED.items()]
        enter = ["nsenter", "--target", str(cluster.pg1.init_pid), "--net", "--"]
        relay = [os.path.realpath(sys.executable), "-I", "-S", RELAY, str(self._there_s), *pairs]
        self._relay = subprocess.Popen(
            [*enter, *relay],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=dict(ENVIRONMENT), cwd="/",
        )  # fmt: skip
        cluster.pg1.end_on_stop(self._relay)
        assert self._relay.stdout is not None
        assert self._relay.stdout.readline() == b"ready\n"
        rules = [f"add table ip {TABLE}"]
        rules.append(f"add chain ip {TABLE} in {{ type nat hook prerouting priority -100; }}")
        for port, relay in RELAYED.items():
            words = f"ip saddr {cluster.monitor.address} tcp dport {port} redirect to :{relay}"
            rules.append(f"add rule ip {TABLE} in {words}")
        cluster.pg1.run_in_network(["nft", "-f", "-"], input="\n".join(rules) + "\n")
        # Only new connections are redirected to the relay.
        for port in RELAYED:
            cluster.lab.network.cut_sessions(cluster.monitor, cluster.pg1, port)

    def end(self, cluster: QuickCluster) -> None:
        cluster.pg1.run_in_network(["nft", "delete", "table", "ip", TABLE])
        assert self._relay is not None
        self._relay.communicate(timeout=10)
