"""Cut the power of all hosts at each point where a script is about to sync a file.

Every durable change on a host passes two such points: one before its rename, and one after it.
`EVERY_STEP_FROM`, `EVERY_STEP_STRIDE` and `EVERY_STEP_SECONDS` select a part of them, and so does
the regular expression `EVERY_STEP_POINTS`.
"""

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.lab.harness.clusters.booted import HBA
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.debian import LAID_OUT
from tests.lab.harness.hosts.monitor import CONFIG
from tests.lab.harness.hosts.powered import PoweredHost

POINTS = "/var/log/sync-points"
"""A directory that survives power cuts, with an entry for each point that a host has reached."""
PAUSING_SYNC = rf"""#!/bin/sh
case $1 in /tmp/*) exec /usr/bin/sync "$@" ;; esac # a trial's file, with a new name in each run
if [ -e {POINTS}/armed ] && [ -e "$1" ] && [ "${{1##*/}}" != PG_VERSION ]; then
	case $1 in */state.new | */copy.new) stage=$(head -n 1 "$1") ;; *) stage= ;; esac
	point=$(echo "$1 $stage" | sed -E 's/(armed\.|old-)[0-9a-z]+/\1N/
		s/[0-9A-F]*[0-9]+[0-9A-F]*/N/g')
	if [ -d "$1" ]; then point="$point after $(cat {POINTS}/last)"
	else echo "${{point##*/}}" >{POINTS}/last; fi
	entry={POINTS}/$(echo "$point" | cksum | tr ' ' -)
	if ln -sT "$point" "$entry" 2>/dev/null; then
		until [ -e "$entry.passed" ]; do sleep 0.02; done
	fi
fi
exec /usr/bin/sync "$@"
"""
COMMAND_LOG = "/var/log/command.log"
CONFIGURATION = "/etc/postgresql/15/main"
USERS_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHVzZXJzLW93bi1rZXktZm9yLXRoZS1sYWItMDAw backups\n"
USERS_SETTING = "work_mem = '7MB'"
WATCHED = (
    "etc/postgresql", "etc/sudoers.d", "etc/systemd/system", "etc/failoverd-health",
    "usr/local/libexec", "usr/local/bin",
)  # fmt: skip
ALWAYS_EMPTY = {"environment", Path(LAID_OUT).name, "failoverd"}
"""Files of the lab. The last is its own file of sudo rules, not the one that setup writes."""
NEXT_POINT_WITHIN_S = 180
SAMPLE_STRIDE = 7
"""This is odd, so that points before and after a rename take turns."""


def add_users_own_lines(cluster: InstalledCluster) -> None:
    """Give each server a key and a setting that failoverd must never lose."""
    for server in cluster.servers:
        script = "umask 077; mkdir -p ~/.ssh; cat >>~/.ssh/authorized_keys"
        server.run(["sh", "-c", script], user="postgres", input=USERS_KEY)
        server.sql(f"alter system set {USERS_SETTING}")
    cluster.sync()


def assert_files_are_whole(cluster: InstalledCluster) -> None:
    """Check the disks, with or without power. Only a draft may be empty."""
    folders = [cluster.monitor.etc]
    for server in cluster.servers:
        folders += [server.home / ".ssh", *map(server.path, WATCHED)]
        rules = server.path(f"{CONFIGURATION}/pg_hba.conf").read_text()
        assert HBA.strip() in rules, f"{server.name}: {rules}"
        assert rules.count(": begin") == rules.count(": end"), f"{server.name}: {rules}"
        assert USERS_KEY in (server.home / ".ssh/authorized_keys").read_text(), server.name
        places = (server.data, Path(f"{server.data}.failoverd/saved"))  # as during a rewind
        for file in (place / "postgresql.auto.conf" for place in places):
            assert not file.exists() or file.read_text().endswith("\n"), file
    files = [file for folder in folders for file in folder.rglob("*") if file.is_file()]
    empty = [f for f in files if not f.stat().st_size and f.suffix != ".new"]
    assert {file.name for file in empty} <= ALWAYS_EMPTY, empty


def assert_settings_are_kept(cluster: InstalledCluster) -> None:
    for server in cluster.servers:
        assert USERS_SETTING in (server.data / "postgresql.auto.conf").read_text(), server.name


class PowerCuts:
    """Makes `sync` pause on every host, and cuts the power at each point once.

    Of the points that match the regular expression `sampled`, only a few are cut.
    """

    def __init__(
        self, cluster: InstalledCluster, *, once_per_host: bool = True, sampled: str | None = None
    ) -> None:
        self.cluster, self._once_per_host, self._sampled = cluster, once_per_host, sampled
        self.points: dict[str, bool] = {}
        """Maps each point that was reached to whether the power was cut there."""
        self._handled: set[Path] = set()
        self._commands: list[subprocess.Popen[str]] = []
        self._until = time.monotonic() + float(os.environ.get("EVERY_STEP_SECONDS", "inf"))
        for host in cluster.hosts:
            shutil.rmtree(host.path(POINTS), ignore_errors=True)
            host.path(POINTS).mkdir()
            host.path(f"{POINTS}/last").touch()
            host.path(f"{POINTS}/last").chmod(0o666)
            host.path(POINTS).chmod(0o777)
            script = "[ -e $0 ] || { cat >$0 && chmod 755 $0; }"
            host.run(["sh", "-c", script, "/usr/local/bin/sync"], input=PAUSING_SYNC)
        cluster.sync()

    def arm(self, *, is_armed: bool = True) -> None:
        for host in self.cluster.hosts:
            if is_armed:
                host.path(f"{POINTS}/armed").touch()
            else:
                host.path(f"{POINTS}/armed").unlink(missing_ok=True)

    def _new_entries(self, host: PoweredHost) -> set[Path]:
        return {
            entry for entry in host.path(POINTS).iterdir() if entry.is_symlink()
        } - self._handled

    def _is_due(self) -> bool:
        """Return whether a host waits at a selected point. Let it pass any other."""
        for host in self.cluster.hosts:
            for entry in self._new_entries(host):
                self._handled.add(entry)
                point = f"{host.name * self._once_per_host} {entry.readlink()}".strip()
                if point not in self.points:
                    self.points[point] = self._is_selected(len(self.points), point)
                    verdict = "cut" if self.points[point] else "passed"
                    sys.stdout.write(f"{len(self.points) - 1}. {verdict}: {point}\n")
                    sys.stdout.flush()
                    if self.points[point]:
                        return True
                entry.with_suffix(".passed").touch()
        return False

    def _is_selected(self, number: int, point: str) -> bool:
        if not re.search(os.environ.get("EVERY_STEP_POINTS", ""), point):
            return False
        if self._sampled and re.search(self._sampled, point) and number % SAMPLE_STRIDE:
            return False
        number -= int(os.environ.get("EVERY_STEP_FROM", "0"))
        stride = int(os.environ.get("EVERY_STEP_STRIDE", "1"))
        return number >= 0 and number % stride == 0 and time.monotonic() < self._until

    def cuts_before(self, is_over: Callable[[], object], what: str) -> bool:
        """Wait for the condition, unless a point comes first. Then cut, check and boot.

        Return whether the power was cut. The boot itself is not interrupted.
        """
        cluster, deadline = self.cluster, time.monotonic() + NEXT_POINT_WITHIN_S
        self.arm()
        while not (is_due := self._is_due()) and not is_over():
            assert time.monotonic() < deadline, f"not within {NEXT_POINT_WITHIN_S} s: {what}"
            time.sleep(0.2)
        self.arm(is_armed=False)
        if not is_due:
            for host in cluster.hosts:  # A point that is reached just now must not block for good.
                for entry in host.path(POINTS).iterdir():
                    entry.with_suffix(".passed").touch()
            return False
        cluster.power_off(*cluster.hosts, keep_metadata=sum(self.points.values()) % 3 != 0)
        for (
            host
        ) in cluster.hosts:  # These points were reached at the same time, and get their turn.
            for entry in self._new_entries(host):
                entry.unlink()
            # Otherwise the next run's first point would count as a new one after every cut.
            host.path(f"{POINTS}/last").write_text("")
        while self._commands:
            self._commands.pop().communicate(timeout=30)
        assert_files_are_whole(cluster)
        cluster.power_on(*cluster.hosts)
        for server in cluster.servers:
            server.wait_for_systemd()
        return True

    def start(self, *words: str) -> Callable[[], tuple[int, str] | None]:
        """Start a command. Return a function that gives its status and output once it has ended."""
        self.arm()
        monitor = self.cluster.monitor
        command = ["sh", "-c", f'"$@" >{COMMAND_LOG} 2>&1', "sh", "failoverd", "-c", CONFIG]
        process = monitor.spawn([*command, *words])
        self._commands.append(process)

        def result() -> tuple[int, str] | None:
            if process.poll() is None:
                return None
            if process in self._commands:
                self._commands.remove(process)
                process.communicate()
            return process.returncode, monitor.path(COMMAND_LOG).read_text()

        return result

    def repeat(self, *words: str, after_boot: Callable[[], object]) -> tuple[int, str] | None:
        """Run a command again after each cut. Return the status and output of the last run."""
        while self.cuts_before(result := self.start(*words), f"{words[0]} has ended"):
            after_boot()
        return result()
