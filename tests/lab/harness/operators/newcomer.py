"""Simulates a first-time user who has two new hosts, root access to them and the README."""

import re
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.lab.harness import python_tree
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.hosts.monitor import Monitor
from tests.lab.harness.hosts.server import (
    APPLICATION_ROLE,
    MONITOR_ROLE,
    REPLICATION_ROLE,
    SSHD,
    DatabaseHost,
)
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import PATH
from tests.lab.harness.network import NETWORK
from tests.support.waiting import wait_until

DEBIANS_HBA = f"""
local all all peer
host all all 127.0.0.1/32 scram-sha-256
host all {APPLICATION_ROLE} {NETWORK} scram-sha-256
host replication {REPLICATION_ROLE} {NETWORK} scram-sha-256
"""
FIX = re.compile(r"^ +fix: (?P<words>.*?)(?:   # (?P<note>.*))?$")
THERE = re.compile(r"on (?P<host>\w+) as (?P<user>root|postgres)\b")


class FreshHost(DatabaseHost):
    """A host with nothing prepared for failoverd, on which root may log in over SSH."""

    def start_sshd(self, public_key: str) -> None:
        self.let_in("root", public_key)
        super().start_sshd("")
        (self.home / ".ssh" / "authorized_keys").unlink()
        (self.home / ".ssh").rmdir()

    def run_sshd(self) -> None:
        (self.ssh / "sshd_config").write_text(SSHD.replace("RootLogin no", "RootLogin yes"))
        super().run_sshd()


@dataclass(frozen=True)
class Fix:
    """A fix that `failoverd check` has printed, with the host and user to run it as."""

    words: str
    host: str
    """The host's name, or empty for the host on which the check ran."""
    user: str


def fixes(said: str, word: str) -> list[Fix]:
    """Return the distinct fixes of the checks whose verdict is `word` (FAIL or warn)."""
    found, wanted = [], False
    for line in said.splitlines():
        fix = FIX.match(line)
        if fix is None:
            wanted = line.startswith(word)
        elif wanted:
            there = THERE.match(fix["note"] or "")
            host, user = (there["host"], there["user"]) if there else ("", "root")
            found.append(Fix(fix["words"], host, user))
    return list(dict.fromkeys(found))


class Newcomer:
    """A root user on the monitor's host who can also log in as root on the database hosts."""

    def __init__(
        self, lab: Lab, kind: type[Monitor] = Monitor, hosts: type[FreshHost] = FreshHost
    ) -> None:
        """Create the hosts. `kind` is the class of the monitor's host."""
        self.lab = lab
        self.monitor = lab.watched_from(kind)
        lab.database_host("pg1", "192.0.2.11", hosts)
        lab.database_host("pg2", "192.0.2.12", hosts)
        self._fresh_pair()
        self._only_roots_own_login_is_there()

    def host(self, name: str) -> DatabaseHost:
        return next(one for one in self.lab.servers if one.name == name)

    def _fresh_pair(self) -> None:
        pg1, pg2 = self.host("pg1"), self.host("pg2")
        pg1.initdb_primary()
        pg1.sql(f"drop owned by {MONITOR_ROLE}; drop role {MONITOR_ROLE}")
        (pg1.data / "pg_hba.conf").write_text(DEBIANS_HBA)
        # With Debian's layout, pg1 reads a copy in /etc, while pg2 is cloned from the file above.
        pg1.run(["tee", pg1.sql("show hba_file")], user="postgres", input=DEBIANS_HBA)
        pg1.reload()
        pg2.clone_from(pg1)

    def _only_roots_own_login_is_there(self) -> None:
        """Give root the SSH key, and remove the files that the lab prepared for failoverd."""
        etc = self.monitor.etc
        script = "umask 077; mkdir -p /root/.ssh; cat >/root/.ssh/$0"
        for name in ("id_ed25519", "known_hosts"):
            self.monitor.run(["sh", "-ec", script, name], input=(etc / name).read_text())
        for file in etc.iterdir():
            file.unlink()
        called = "".join(f"Host {one.name}\n  HostName {one.address}\n" for one in self.lab.servers)
        self.monitor.run(["sh", "-ec", script, "config"], input=called)
        for host in (self.monitor, *self.lab.servers):
            getattr(host, "sync", lambda: None)()  # The lab's own files must survive a power cut.

    def types(
        self, text: str, on: Host | None = None, user: str = "root"
    ) -> subprocess.CompletedProcess[str]:
        """Run the commands verbatim in a shell that exits at the first failure."""
        return (on or self.monitor).run(
            ["sh", "-ec", text], user=user, check=False, env=self._environment, timeout_s=100
        )

    def answers(self, text: str, *answers: str) -> subprocess.CompletedProcess[str]:
        """Run a command in a terminal and answer its prompts."""
        command = ["script", "-qefc", text, "/dev/null"]
        typed = "".join(f"{answer}\n" for answer in answers)
        return self.monitor.run(
            command, input=typed, check=False, env=self._environment, timeout_s=200
        )

    def sees(self, predicate: Callable[[], object], what: str) -> None:
        """Wait up to a minute for `predicate`, and show the lab's evidence on timeout."""
        wait_until(predicate, 60, what, evidence=self.lab.evidence, interval_s=0.1)

    @property
    def _environment(self) -> dict[str, str]:
        if isinstance(self.monitor, ServiceMonitor):
            return {}
        programs = [str(python_tree.FAILOVERD.parent), f"/usr/lib/postgresql/15/bin:{PATH}"]
        return {**python_tree.ENVIRONMENT, "PATH": ":".join(programs)}


def written(directory: Path, name: str, text: str) -> None:
    """Save a command's output in the test's directory for later inspection."""
    (directory / name).write_text(text)
