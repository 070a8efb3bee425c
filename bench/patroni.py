"""Run Patroni on the lab's pair with its fastest settings, as a baseline for failoverd.

Patroni is installed once under .cache and is not part of failoverd.
"""

import functools
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

from tests.lab.harness import python_tree
from tests.lab.harness.hosts.server import (
    BIN_DIR,
    DATA_DIR,
    HOME,
    PORT,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    SOCKET_DIR,
    DatabaseHost,
)
from tests.lab.harness.lab import Lab
from tests.lab.harness.services.etcd import Member, wait_for_store
from tests.support.waiting import wait_until

PACKAGES = ("patroni[etcd3]==5.0.0", "psycopg[binary]==3.3.11")
PLACE = Path(__file__).parents[1] / ".cache/patroni"
STORE_ADDRESS = "192.0.2.41"
TUNED = {"loop_wait": 1, "retry_timeout": 3, "ttl": 20, "primary_start_timeout": 0}
"""The lowest value that Patroni accepts for each setting."""


class PatroniHost(DatabaseHost):
    read_only = python_tree.trees()


@functools.cache
def is_installed() -> bool:
    """Install Patroni on the first call. Return False if no package index offers it."""
    pip = PLACE / "bin/pip"
    if not pip.exists():
        subprocess.run([sys.executable, "-m", "venv", PLACE], check=True)
    command = [pip, "install", "--quiet", "--disable-pip-version-check", *PACKAGES]
    return subprocess.run(command, check=False, stderr=subprocess.DEVNULL).returncode == 0


def managed_pair(lab: Lab) -> tuple[DatabaseHost, DatabaseHost, Member]:
    """Start a primary and a promotable standby under Patroni, and return them with their etcd."""
    store = lab.connected(Member("etcd1", STORE_ADDRESS, lab.directory / "etcd1"))
    store.begin([store])
    wait_for_store([store])
    pg1 = lab.database_host("pg1", "192.0.2.11", PatroniHost)
    pg2 = lab.database_host("pg2", "192.0.2.12", PatroniHost)
    pg1.initdb_primary()
    with (pg1.data / "pg_hba.conf").open("a") as access:
        access.write(f"host replication {REPLICATION_ROLE} 127.0.0.1/32 scram-sha-256\n")
    pg1.reload()
    pg2.clone_from(pg1, slot="pg2")
    for host in (pg1, pg2):
        (host.home / "patroni.yaml").write_text(yaml.safe_dump(configuration(host, store.url)))
        script = f'exec "$0" {HOME}/patroni.yaml >{HOME}/patroni.log 2>&1 </dev/null &'
        host.run(["sh", "-c", script, PLACE / "bin/patroni"], user="postgres")
        wait_until(lambda host=host: answers(host), 60, f"Patroni manages {host.name}")
    wait_until(lambda: answers(pg2, "/replica?lag=0"), 60, "pg2 may take over")
    return pg1, pg2, store


def answers(host: DatabaseHost, path: str = "/health") -> bool:
    url = f"http://{host.address}:8008{path}"
    return host.run(["curl", "-sf", "-m", "2", url], check=False).returncode == 0


def switch_over(old: DatabaseHost, new: DatabaseHost) -> None:
    old.sql("checkpoint")  # failoverd does this itself, and a careful operator would.
    request = json.dumps({"leader": old.name, "candidate": new.name})
    command = ["curl", "-s", "-d", request, f"http://{old.address}:8008/switchover"]
    # A standby that has only just rejoined is refused.
    wait_until(lambda: old.run(command) and answers(new, "/primary"), 60, "Patroni switches over")


def configuration(host: DatabaseHost, etcd_url: str) -> dict[str, Any]:
    return {
        "scope": "main",
        "name": host.name,
        "restapi": {"listen": f"{host.address}:8008", "connect_address": f"{host.address}:8008"},
        "etcd3": {"hosts": [etcd_url.removeprefix("http://")]},
        "bootstrap": {"dcs": TUNED},
        "postgresql": {
            "listen": f"*:{PORT}",
            "connect_address": f"{host.address}:{PORT}",
            "data_dir": DATA_DIR,
            "bin_dir": BIN_DIR,
            "use_unix_socket": True,
            "parameters": {"unix_socket_directories": SOCKET_DIR},
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": REPLICATION_ROLE, "password": REPLICATION_PASSWORD},
                "rewind": {"username": REPLICATION_ROLE, "password": REPLICATION_PASSWORD},
            },
        },
    }
