"""Patroni with its default settings on hosts that really boot, and its etcd on the monitor."""

import shutil
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Self

import yaml

from bench import patroni
from tests.lab.harness.clusters.booted import HAS_SYNCHRONOUS_STANDBY, RECOVERY_S, BootedCluster
from tests.lab.harness.hosts.powered import PgdgServer
from tests.lab.harness.hosts.server import REPLICATION_ROLE
from tests.lab.harness.lab import MONITOR_ADDRESS, Lab
from tests.lab.harness.network import NETWORK
from tests.lab.harness.services.etcd import CLIENT_PORT
from tests.systemd.machine import INTERPRETER, SHOWN, SITE

ETCD_URL = f"http://{MONITOR_ADDRESS}:{CLIENT_PORT}"
ETCD_UNIT = """\
[Service]
StateDirectory=lab-etcd
ExecStart={etcd} --data-dir /var/lib/lab-etcd --listen-client-urls {url} --advertise-client-urls {url}
Restart=on-failure
[Install]
WantedBy=multi-user.target
"""  # noqa: E501
PATRONI_UNIT = f"""\
[Service]
User=postgres
Group=postgres
Environment=LD_LIBRARY_PATH=/opt/python/lib PYTHONPATH=/opt/patroni
ExecStart={INTERPRETER} -m patroni /etc/patroni.yaml
KillMode=process
Restart=on-failure
[Install]
WantedBy=multi-user.target
"""
RECEIVED_TIMELINE = "select received_tli from pg_stat_wal_receiver"


class PatroniServer(PgdgServer):
    shown: ClassVar = {
        "/opt/python": SHOWN["/opt/python"],
        "/opt/patroni": patroni.PLACE / "lib" / SITE.name / "site-packages",
    }
    units: ClassVar = {**PgdgServer.units, "etc/systemd/system/patroni.service": PATRONI_UNIT}

    def start_at_boot(self, *, enabled: bool) -> None:
        """Do nothing: Patroni always starts at boot, and it starts PostgreSQL."""


class PatroniCluster(BootedCluster):
    monitor_unit = "lab-etcd"
    server_kind = PatroniServer

    @classmethod
    def build(
        cls,
        lab: Lab,
        *,
        standbys: int = 1,
        synchronous: bool = False,
        fastest: bool = False,
        settings: Mapping[str, Any] | None = None,
        kind: type[PatroniServer] = PatroniServer,
        create: Callable[[BootedCluster], None] = BootedCluster.create_cluster,
    ) -> Self:
        """Return a cluster with running clients.

        `fastest` replaces the default timing, and `settings` are added to the dynamic ones.
        """
        cluster = cls(lab, standbys, kind)
        create(cluster)
        unit = ETCD_UNIT.format(etcd=shutil.which("etcd"), url=ETCD_URL)
        cluster.monitor.path("/etc/systemd/system/lab-etcd.service").write_text(unit)
        cluster.monitor.systemctl("enable", "--quiet", "--now", "lab-etcd")
        bootstrap = {"dcs": {"synchronous_mode": synchronous, **(patroni.TUNED if fastest else {})}}
        bootstrap["dcs"].update(settings or {})
        for server in cluster.servers:
            with (server.data / "pg_hba.conf").open("a") as access:  # pg_rewind needs this.
                access.write(f"host postgres {REPLICATION_ROLE} {NETWORK} scram-sha-256\n")
            document = {**patroni.configuration(server, ETCD_URL), "bootstrap": bootstrap}
            server.path("/etc/patroni.yaml").write_text(yaml.safe_dump(document))
            server.systemctl("disable", "--quiet", "--now", server.service)
            server.systemctl("enable", "--quiet", "--now", "patroni")
            path = "/primary" if server is cluster.servers[0] else "/replica"
            cluster.wait_until(
                lambda s=server, p=path: patroni.answers(s, p),
                RECOVERY_S,
                f"Patroni runs {server.name}",
            )
        cluster.sync()
        cluster.start_clients()
        cluster.wait_until_recovered()
        if synchronous:
            cluster.primary.wait_for_sql(HAS_SYNCHRONOUS_STANDBY, "t", RECOVERY_S)
        return cluster

    def _is_recovered(self) -> bool:
        """Also compare the timelines, because a diverged standby streams for a moment every 5 s."""
        if not super()._is_recovered():
            return False
        timeline = str(self.primary.timeline)
        standbys = [server for server in self.standbys if server in self.surviving]
        return all(server.sql(RECEIVED_TIMELINE) == timeline for server in standbys)

    def wait_until_protected(self, timeout_s: float = RECOVERY_S) -> None:
        """Wait for writes only. By default Patroni does not rewind an old primary that diverged."""
        self.wait_for_writes(timeout_s)

    def evidence(self) -> str:
        journal = ["journalctl", "--no-pager", "-n", "30", "-u", "patroni"]
        logs = [server.run(journal, check=False).stdout for server in self.servers if server.is_on]
        return "\n".join([super().evidence(), *logs])
