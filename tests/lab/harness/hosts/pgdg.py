"""PostgreSQL 13 laid out and started as by PGDG's RPM packages, with bash as `sh`.

The programs are Debian 11's, which like PGDG's are built to notify systemd.
"""

import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar

from failoverd.demo.binaries import alone_in
from tests.lab.harness.hosts.host import Process
from tests.lab.harness.hosts.majors import FETCH_LIMIT_S, KEPT, RELEASES, mirror
from tests.lab.harness.hosts.server import HOME, DatabaseHost, give_to_postgres, initialize
from tests.lab.harness.hosts.systemd_host import SystemdHost
from tests.lab.harness.machine import run

MAJOR = 13
PGDG_HOME, PGDG_BIN = "/var/lib/pgsql", f"/usr/pgsql-{MAJOR}/bin"
PGDG_DATA, UNIT = f"{PGDG_HOME}/{MAJOR}/data", f"postgresql-{MAJOR}"
PACKAGES = (UNIT, f"postgresql-client-{MAJOR}", "libicu67", "libldap-2.4-2", "libssl1.1")
UNIT_TEXT = f"""\
[Unit]
Description=PostgreSQL {MAJOR} database server
After=network.target
[Service]
Type=notify
User=postgres
Group=postgres
Environment=PGDATA={PGDG_DATA}/
OOMScoreAdjust=-1000
ExecStartPre={PGDG_BIN}/{UNIT}-check-db-dir ${{PGDATA}}
ExecStart={PGDG_BIN}/postmaster -D ${{PGDATA}}
ExecReload=/bin/kill -HUP $MAINPID
KillMode=mixed
KillSignal=SIGINT
TimeoutSec=0
[Install]
WantedBy=lab.target
"""
CHECK_DIRECTORY = '#!/bin/sh\n[ -f "$1/PG_VERSION" ] && [ -d "$1/base" ]\n'
FETCH = f"""
mkdir -p lists/partial root
echo "deb $1 {RELEASES[MAJOR]} main" >sources.list
apt="apt-get -qq -o Dir::Etc::SourceList=$PWD/sources.list -o Dir::Etc::SourceParts=-
    -o Dir::State::Lists=$PWD/lists -o Dir::State::Status=/dev/null -o Dir::Cache=$PWD
    -o APT::Sandbox::User=root -o Acquire::Languages=none"
$apt update
$apt download {" ".join(PACKAGES)}
for package in *.deb; do dpkg-deb -x "$package" root; done
"""


def programs() -> Path:
    """Return a directory with the unpacked packages, fetched once from the machine's apt mirror."""
    place = KEPT / f"pgdg-{MAJOR}"
    with alone_in(KEPT):
        if not place.is_dir():
            work = place.with_suffix(".new")
            shutil.rmtree(work, ignore_errors=True)
            work.mkdir()
            run(["sh", "-ec", f'cd "$0"; {FETCH}', work, mirror()], timeout_s=FETCH_LIMIT_S)
            (work / "root").rename(place)
            shutil.rmtree(work)
    return place


class PgdgHost(SystemdHost):
    """A host with PGDG's paths and unit. Links keep the lab's usual paths working."""

    service, bin_dir, data_dir = UNIT, PGDG_BIN, PGDG_DATA
    server_log = f"{PGDG_DATA}/log/postgresql.log"
    units: ClassVar[Mapping[str, str]] = {f"lib/systemd/system/{UNIT}.service": UNIT_TEXT}

    def _boot(self, read_only, writable):
        version = self.home / str(MAJOR)
        for folder in (version, version / "data"):
            folder.mkdir(mode=0o700)
            give_to_postgres(folder)
        (self.home / "15").symlink_to(version.name)
        (version / "main").symlink_to("data")
        return super()._boot(read_only, {**writable, PGDG_HOME: self.home})

    def _install(self) -> None:
        super()._install()
        root, unpacked = self._root, programs() / "usr"
        folders = {
            f"lib/postgresql/{MAJOR}": f"usr/pgsql-{MAJOR}",
            # This path is compiled into the programs.
            f"share/postgresql/{MAJOR}": f"usr/share/postgresql/{MAJOR}",
        }
        unneeded = shutil.ignore_patterns("bitcode", "llvmjit*", "man")
        for source, target in folders.items():
            shutil.copytree(unpacked / source, root / target, symlinks=True, ignore=unneeded)
        for library in unpacked.glob("lib/*-linux-gnu/lib*"):
            shutil.copy(library, root / library.relative_to(programs()), follow_symlinks=False)
        check = Path(f"{root}{PGDG_BIN}/{UNIT}-check-db-dir")
        check.write_text(CHECK_DIRECTORY)
        check.chmod(0o755)
        accounts = root / "etc/passwd"
        accounts.write_text(re.sub(f":{HOME}:", f":{PGDG_HOME}:", accounts.read_text()))
        (root / "usr/bin/sh").unlink()
        (root / "usr/bin/sh").symlink_to("bash")

    @property
    def data(self) -> Path:
        return self.home / Path(PGDG_DATA).relative_to(PGDG_HOME)

    def create_data_directory(self) -> None:
        initialize(self, PGDG_BIN, PGDG_DATA, self.data)

    def clone_from(self, upstream: DatabaseHost, **options) -> None:
        self.data.mkdir(mode=0o700, exist_ok=True)
        give_to_postgres(self.data)
        super().clone_from(upstream, **options)

    def processes(self, name: str | None = None) -> list[Process]:
        """Count processes named `postmaster` as the server's, because the unit uses that name."""
        names = ("postgres", "postmaster") if name == "postgres" else (name,)
        return [one for one in super().processes() if name is None or one.name in names]
