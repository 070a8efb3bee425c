"""A cluster that starts as one server, next to hosts that have only PostgreSQL's packages."""

import json
import subprocess
from pathlib import Path
from typing import Any

from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.hosts.monitor import LENIENT, Monitor
from tests.lab.harness.hosts.server import MONITOR_ROLE, DatabaseHost
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.lab import Lab
from tests.lab.harness.operators.newcomer import DEBIANS_HBA, FreshHost, Newcomer

OUR_FILES = """
find /usr/local/libexec /opt/failoverd /etc/sudoers.d /etc/systemd/system \
  -name 'failoverd[-_]*' 2>/dev/null
grep -ls failoverd /var/lib/postgresql/.ssh/authorized_keys /etc/postgresql/*/*/pg_hba.conf \
  /var/lib/postgresql/15/main/pg_hba.conf /var/lib/postgresql/15/main/postgresql.auto.conf
"""


class Growing(Newcomer):
    """An operator who has the primary pg1 and a number (`empty`) of hosts without a server."""

    def __init__(
        self,
        lab: Lab,
        kind: type[Monitor] = Monitor,
        hosts: type[FreshHost] = FreshHost,
        *,
        empty: int = 1,
        settings: dict[str, str] | None = None,
    ) -> None:
        self.lab, self.monitor = lab, lab.watched_from(kind)
        for number in range(1, empty + 2):
            lab.database_host(f"pg{number}", f"192.0.2.{10 + number}", hosts)
        pg1 = self.host("pg1")
        pg1.initdb_primary({**getattr(pg1, "log_settings", {}), **(settings or {})})
        pg1.sql(f"drop owned by {MONITOR_ROLE}; drop role {MONITOR_ROLE}")
        pg1.run(["tee", pg1.sql("show hba_file")], input=DEBIANS_HBA)
        pg1.sql("select pg_reload_conf()")
        getattr(pg1, "finish_installation", lambda: None)()
        self._only_roots_own_login_is_there()

    @property
    def config(self) -> Path:
        return self.monitor.etc / "config.yaml"

    def runs(self, command: str, status: int = 0) -> str:
        """Run a command, assert its exit status, and return all of its output."""
        return self.checked(self.types(command), status)

    def starts(self, command: str) -> subprocess.Popen[str]:
        """Start a command in the background."""
        variables = (f"{name}={value}" for name, value in self._environment.items())
        return self.monitor.spawn(["env", *variables, "sh", "-c", f"exec {command}"])

    def checked(self, done: subprocess.CompletedProcess[str], status: int = 0) -> str:
        """Keep a command's output in the lab's directory, assert its status, and return it."""
        output = done.stdout + done.stderr
        with (self.lab.directory / "operator.txt").open("a") as log:
            log.write(f"$ {' '.join(done.args[-2:])}\n{output}[{done.returncode}]\n\n")
        assert done.returncode == status, output
        return output

    def sets_up(self, *hosts: str, options: str = "", more: str = "") -> None:
        """Run `failoverd setup`, append `more` to the cluster's section, and start the daemon.

        Replication is asynchronous, with `LENIENT` limits, unless `more` sets `synchronous`.
        """
        self.runs(
            f"failoverd setup --yes --applications direct --no-keeper {options} {' '.join(hosts)}"
        )
        own = "" if "synchronous:" in more else "    synchronous: unmanaged\n"
        text = self.config.read_text().replace("    synchronous: managed\n", own)
        if own and "failover:" not in text + more:
            text += f"    failover: {json.dumps(LENIENT)}\n"
        self.config.write_text(text + more)
        if isinstance(self.monitor, ServiceMonitor):
            self.runs("failoverd reload")
        else:
            self.runs(f"cd /etc/failoverd; chown {UNPRIVILEGED} config.yaml id_* password repl*")
            self.monitor.start_daemon()
        self.sees(lambda: self.status()["state"] == "watching", "the daemon monitors the cluster")

    def status(self) -> dict[str, Any]:
        return self.monitor.status()

    def is_protected(self, *standbys: str) -> bool:
        """Return whether a failover would work, and the dead-man switch relies on these nodes."""
        status = self.status()
        switch = status["dead_man"]
        is_armed = switch["armed"] and switch["standbys"] == list(standbys)
        return bool(is_armed and not status["outlook"]["obstacles"])


def our_files(host: DatabaseHost) -> list[str]:
    """Return the files on a host that setup has created, or that contain lines of it."""
    return host.run(["sh", "-c", OUR_FILES], check=False).stdout.split()


def slots(server: DatabaseHost) -> list[str]:
    return server.sql("select slot_name from pg_replication_slots order by 1").split()
