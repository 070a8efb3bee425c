"""An old primary on Debian with PostgreSQL 13 or 14 rejoins after its host has booted.

Up to version 14, pg_createcluster puts stats_temp_directory below /run/postgresql. A boot empties
/run, and only pg_ctlcluster creates that directory again. The old primary has commits that the new
one lacks, so it needs crash recovery and a rewind. It must rejoin without an operator, although
nothing has run pg_ctlcluster since the boot.
"""

import shutil
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts import debian, pgdg
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import HOME, give_to_postgres, initialize

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.systemd, pytest.mark.timeout(600)]

STATISTICS = "stats_temp_directory = '/var/run/postgresql/13-main.pg_stat_tmp'"


class Debian13Server(DebianServer):
    """Runs Debian's cluster 13/main. A link keeps the lab's usual paths working."""

    service = "postgresql@13-main"
    bin_dir = "/usr/lib/postgresql/13/bin"
    data_dir = f"{HOME}/13/main"

    def _install(self) -> None:
        super()._install()
        unpacked = pgdg.programs()
        unneeded = shutil.ignore_patterns("bitcode", "llvmjit*", "man")
        for folder in ("usr/lib/postgresql/13", "usr/share/postgresql/13"):
            shutil.copytree(unpacked / folder, self.path(folder), symlinks=True, ignore=unneeded)
        for library in unpacked.glob("usr/lib/*-linux-gnu/lib*"):
            shutil.copy(library, self._root / library.relative_to(unpacked), follow_symlinks=False)
        (self.home / "13").mkdir()
        give_to_postgres(self.home / "13")
        (self.home / "15").symlink_to("13")

    def create_data_directory(self) -> None:
        initialize(self, self.bin_dir, self.data_dir, self.data)

    @property
    def server_log_text(self) -> str:
        log = self.path("/var/log/postgresql/postgresql-13-main.log")
        return log.read_text(errors="replace") if log.exists() else ""

    def start(self) -> None:
        self.run(["sh", "-c", debian.LAY_OUT.replace("15", "13")])
        self.run(["tee", "-a", "/etc/postgresql/13/main/postgresql.conf"], input=f"{STATISTICS}\n")
        self.systemctl("daemon-reload")
        self.run(["pg_ctlcluster", "13", "main", "start"])
        debian.wait_until_up(self)


def test_old_primary_rejoins_although_the_boot_removed_its_statistics_directory(lab):
    cluster = InstalledCluster.build(lab, kind=Debian13Server, settings={"rejoin_delay": "1s"})
    pg1, pg2 = cluster.servers
    cluster.isolate(pg1)
    time.sleep(1)  # The second client commits on pg1 alone.
    cluster.power_off(pg1)
    cluster.heal()
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.power_on(pg1)

    def outcomes():
        words = ("Could not rejoin pg1", "pg1 is a standby of pg2")
        return [
            r["event"] for r in cluster.log_records() if any(word in r["event"] for word in words)
        ]

    outcome = cluster.wait_until(outcomes, RECOVERY_S, "the first attempt to rejoin has ended")[0]
    assert "Could not rejoin" not in outcome
    cluster.wait_until_protected()
    cluster.assert_never_two_primaries()
