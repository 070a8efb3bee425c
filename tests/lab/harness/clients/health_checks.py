"""Clients of the health checks: a plain one, and HAProxy as it is configured for Patroni."""

import csv
import json
import re
import sys

from tests.lab.harness.hosts.host import Host, wait_until_listening
from tests.lab.harness.lab import MONITOR_ADDRESS, Lab
from tests.lab.harness.machine import PROGRAMS, run
from tests.support.waiting import wait_until

CLIENT = PROGRAMS / "check_client.py"
PORT = 8008
DAEMON_PORTS = {"pg1": 8001, "pg2": 8002}
PATRONI_STYLE = """
global
    maxconn 100

defaults
    mode tcp
    retries 2
    timeout client 30m
    timeout connect 4s
    timeout server 30m
    timeout check 5s

listen stats
    mode http
    bind *:7000
    stats enable
    stats uri /

listen primary
    bind *:5432
    option httpchk OPTIONS /master
    http-check expect status 200
    default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
    server pg1 192.0.2.11:5432 maxconn 100 check port 8008
    server pg2 192.0.2.12:5432 maxconn 100 check port 8008

listen replicas
    bind *:5433
    balance roundrobin
    option httpchk OPTIONS /replica?lag=16MB
    http-check expect status 200
    default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
    server pg1 192.0.2.11:5432 maxconn 100 check port 8008
    server pg2 192.0.2.12:5432 maxconn 100 check port 8008
"""


def send_checks(
    source: Host, address: str, path: str, *, count: int = 1, per_s: float = 0, threads: int = 1
) -> list[tuple[int, float]]:
    """Return the status and the duration in seconds of each check. Status 0 means no answer."""
    command = ["nsenter", "--target", source.init_pid, "--net", "--", sys.executable, "-I", "-S"]
    command += [CLIENT, address, PORT, path, count, per_s, threads]
    timeout_s = 120 + (count / per_s if per_s else 0)
    output = run([str(word) for word in command], timeout_s=timeout_s).stdout
    return [(status, seconds) for status, seconds in json.loads(output)]


def status_of(source: Host, server: Host, path: str) -> int:
    return send_checks(source, server.address, path)[0][0]


class PrintedProxy(Host):
    """HAProxy with only the configuration that `setup` has printed."""

    def __init__(self, lab: Lab, setup_output: str, number: int = 1) -> None:
        super().__init__(f"proxy{number}", f"192.0.2.5{number}", lab.directory / f"proxy{number}")
        lab.connected(self)
        (configuration,) = re.findall(r"(?m)^listen postgres_main\n(?:    .*\n)+", setup_output)
        self.run(["tee", "/etc/haproxy.cfg"], input=configuration)
        command = "setsid haproxy -f /etc/haproxy.cfg >/run/haproxy.log 2>&1 </dev/null &"
        self.run(["sh", "-c", command])
        wait_until(lambda: " is DOWN" in self.log_text, 30, "HAProxy has checked the standby")

    @property
    def log_text(self) -> str:
        return self.run(["cat", "/run/haproxy.log"], check=False).stdout


class PatroniStyleProxy(Host):
    """HAProxy, which failoverd knows nothing about.

    With `asks_daemon`, only the address and port of each check are changed.
    """

    def __init__(self, lab: Lab, *, asks_daemon: bool = False) -> None:
        super().__init__("proxy", "192.0.2.51", lab.directory / "proxy")
        lab.connected(self)
        lines = PATRONI_STYLE.splitlines()
        if asks_daemon:
            lines = [
                line.replace(
                    "port 8008", f"addr {MONITOR_ADDRESS} port {DAEMON_PORTS[line.split()[1]]}"
                )
                if "port 8008" in line
                else line
                for line in lines
            ]
        self.run(["sh", "-c", "cat >/etc/haproxy.cfg"], input="\n".join(lines) + "\n")
        self.run(["haproxy", "-D", "-f", "/etc/haproxy.cfg"])
        wait_until_listening(self, 7000)

    def pools(self) -> dict[str, set[str]]:
        """Return the servers to which each pool sends connections."""
        table = self.run(["curl", "-sf", "http://127.0.0.1:7000/;csv"]).stdout.splitlines()
        pools: dict[str, set[str]] = {"primary": set(), "replicas": set()}
        for row in csv.DictReader(table):
            if row["svname"].startswith("pg") and row["status"].startswith("UP"):
                pools[row["# pxname"]].add(row["svname"])
        return pools
