"""Booted hosts that run Debian 13, with its systemd, its sshd and PostgreSQL 17."""

from collections.abc import Mapping
from pathlib import Path

from failoverd.core.facts.versions import NEWEST_MAJOR
from tests.lab.harness.hosts.clean_root import DEBIAN_13, server_root, upgrade_root
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import HOME, ROLES, SETTINGS

MAJOR = "17"


class OnDebian13:
    """A mixin that makes any booted host run Debian 13."""

    @property
    def lower(self) -> str:
        return str(server_root(DEBIAN_13))


class Debian13Server(OnDebian13, DebianServer):
    """Has a cluster that pg_createcluster made. Only failoverd makes standbys of these hosts."""

    major = MAJOR
    service = f"postgresql@{MAJOR}-main"
    bin_dir = f"/usr/lib/postgresql/{MAJOR}/bin"
    data_dir = f"{HOME}/{MAJOR}/main"
    server_log = f"/var/log/postgresql/postgresql-{MAJOR}-main.log"

    @property
    def data(self) -> Path:
        return self.home / self.major / "main"

    def initdb_primary(self, settings: Mapping[str, str] | None = None) -> None:
        values = {**SETTINGS, "cluster_name": self.name, **(settings or {})}
        options = [f"--pgoption={name}={value}" for name, value in values.items()]
        self.run(["pg_createcluster", *options, self.major, "main"], timeout_s=120)
        self.start()
        self.sql(ROLES.replace("\n", ";\n"))

    def start(self) -> None:
        self.systemctl("daemon-reload")
        self.systemctl("start", self.service)

    def finish_installation(self) -> None:
        (self.data / "pg_hba.conf").unlink()

    def start_at_boot(self, *, enabled: bool) -> None:
        start = self.path(f"/etc/postgresql/{self.major}/main/start.conf")
        start.write_text("auto\n" if enabled else "manual\n")


def recent_server(major: int) -> type[Debian13Server]:
    """Return a host that has the two newest supported versions, and runs this one."""
    attributes = {
        "major": str(major),
        "service": f"postgresql@{major}-main",
        "bin_dir": f"/usr/lib/postgresql/{major}/bin",
        "data_dir": f"{HOME}/{major}/main",
        "server_log": f"/var/log/postgresql/postgresql-{major}-main.log",
        "lower": property(lambda _: str(upgrade_root(NEWEST_MAJOR - 1, NEWEST_MAJOR))),
    }
    return type(f"ServerOf{major}", (Debian13Server,), attributes)
