"""A database host that runs a real systemd, for testing units, restarts and reboots."""

from collections.abc import Mapping
from typing import ClassVar

from tests.lab.harness.hosts.booted import BootedHost
from tests.lab.harness.hosts.server import DATA_DIR, START_LOG, DatabaseHost
from tests.lab.harness.machine import BIN_DIR
from tests.lab.harness.python_tree import CHECKOUT
from tests.support.waiting import wait_until

UNIT = "postgresql-lab"
# The hosts run Debian's own ssh.service, whose name and KillMode matter in a shutdown.
SSHD_FILES = {
    "etc/default/ssh": "SSHD_OPTS='-E /var/log/sshd.log'\n",
    "etc/systemd/system/ssh.service.d/lab.conf": (
        "[Unit]\nConditionPathExists=/etc/ssh/sshd_config\nStartLimitIntervalSec=0\n"
    ),
}
# A common setup: the server is restarted however it exits.
POSTGRES = f"""\
[Unit]
Description=PostgreSQL of the lab
[Service]
User=postgres
RuntimeDirectory=postgresql
RuntimeDirectoryMode=2775
RuntimeDirectoryPreserve=yes
ExecStart={BIN_DIR}/postgres -D {DATA_DIR}
ExecReload=/bin/kill -HUP $MAINPID
KillMode=mixed
KillSignal=SIGINT
TimeoutStopSec=3s
Restart=always
RestartSec=100ms
StartLimitIntervalSec=0
StandardOutput=append:{START_LOG}
StandardError=inherit
[Install]
WantedBy=lab.target
"""
MAY = ("start", "stop", "mask", "unmask", "disable", "enable")


class SystemdHost(BootedHost, DatabaseHost):
    """A host that starts its server through a systemd unit, and enables the unit when it does."""

    service = UNIT
    wants = "ssh.service systemd-user-sessions.service"
    units: ClassVar[Mapping[str, str]] = {f"lib/systemd/system/{UNIT}.service": POSTGRES}
    """The unit files, keyed by path.

    Packages install them in /lib; one in /etc cannot be masked.
    """
    may = MAY
    """The systemctl commands that `postgres` may run on the unit through sudo."""

    def _install(self) -> None:
        for place, text in {**SSHD_FILES, **self.units}.items():
            (self._root / place).parent.mkdir(exist_ok=True)
            (self._root / place).write_text(text)
        shipped = (CHECKOUT / "deploy/sudoers").read_text().replace("postgresql-17", self.service)
        lines = [
            line
            for line in shipped.splitlines(keepends=True)
            if line.startswith("postgres ") and line.split()[-2] in self.may
        ]
        sudoers = self._root / "etc/sudoers.d/failoverd"
        sudoers.write_text("".join(lines))
        sudoers.chmod(0o440)

    def run_sshd(self) -> None:
        self.systemctl("restart", "ssh")

    def start(self) -> None:
        self.systemctl("enable", "--quiet", self.service)
        self.systemctl("start", self.service)
        wait_until(
            lambda: self.run(
                [f"{BIN_DIR}/pg_isready", "-q", "-h", self.socket_dir], check=False
            ).returncode == 0,
            30,
            f"the server of {self.name} answers",
            evidence=self.unit_log,
        )  # fmt: skip
