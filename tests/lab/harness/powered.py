"""Lab hosts that can lose power and boot again.

A power loss removes the cable and then kills every process, so no peer receives a FIN or a reset.
Each boot has a new boot id, clocks that start near zero, a new network stack and empty /run,
/dev/shm and /tmp, and it starts the units that are enabled. The hosts' files are in the machine's
memory, so writes that were never synced are not lost.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar

from tests.lab.harness.booted import TARGET, BootedHost
from tests.lab.harness.debian import DebianHost
from tests.lab.harness.host import start_init, stop_init
from tests.lab.harness.machine import BIN_DIR, run
from tests.lab.harness.network import Network
from tests.lab.harness.newcomer import FreshHost
from tests.lab.harness.server import DATA_DIR, give_to_postgres
from tests.lab.harness.service_monitor import ServiceMonitor
from tests.lab.harness.systemd_host import SystemdHost
from tests.support.waiting import wait_until

SERVER_LOG = "/var/log/postgresql/postgresql-15-main.log"
DAEMON_LOG = "/var/log/failoverd.log"
PGDG_UNIT = f"""\
[Unit]
Description=PostgreSQL 15 database server
After=network-online.target
[Service]
Type=notify
User=postgres
Group=postgres
Environment=PGDATA={DATA_DIR}/
OOMScoreAdjust=-1000
Environment=PG_OOM_ADJUST_FILE=/proc/self/oom_score_adj
Environment=PG_OOM_ADJUST_VALUE=0
ExecStart={BIN_DIR}/postgres -D ${{PGDATA}}
ExecReload=/bin/kill -HUP $MAINPID
KillMode=mixed
KillSignal=SIGINT
TimeoutSec=0
TimeoutStartSec=0
TimeoutStopSec=1h
[Install]
WantedBy=multi-user.target
"""


class PoweredHost(BootedHost):
    """A host that boots into multi-user.target, with none of the machine's services enabled."""

    is_on = False
    container_options: tuple[str, ...] = ()
    _network: Network | None = None

    def _install_target(self) -> None:
        units = self.path("/etc/systemd/system")
        for enabled in (*units.glob("*.wants"), *self.path("/etc").glob("rc?.d")):
            shutil.rmtree(enabled)
        for masked in ("getty.target", "timers.target", "systemd-binfmt.service"):
            (units / masked).symlink_to("/dev/null")
        (units / "lab.target").write_text(TARGET.format(wants=f"multi-user.target {self.wants}"))
        self.path("/etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")
        self.path("/etc/hostname").write_text(f"{self.name}\n")
        with self.path("/etc/hosts").open("a") as hosts:
            hosts.write(f"\n127.0.1.1 {self.name}\n")
        shutil.rmtree(self.path("/var/log/journal"), ignore_errors=True)
        self.path("/var/log/journal").mkdir()

    def path(self, inside: str) -> Path:
        """Return where the harness finds a file of the root file system, even without power."""
        return self._root / inside.lstrip("/")

    def _power_on(self) -> int:
        self._start_booting()
        return self._booted()

    def _start_booting(self) -> None:
        # The network namespace exists first, so that the host has its address when units start.
        self._network_stack = start_init({"root": None}, ["--net"])
        self.init_pid = self._network_stack.pid
        if self._network is not None:
            self._network.connect(self)
        clocks = {"monotonic": time.CLOCK_MONOTONIC, "boottime": time.CLOCK_BOOTTIME}
        offsets = [f"--{name}={1 - int(time.clock_gettime(id_))}" for name, id_ in clocks.items()]
        self._start_container(
            f"--network-namespace-path=/proc/{self._network_stack.pid}/ns/net",
            *self.container_options,
            wrapper=["unshare", "--time", *offsets],
        )
        self.is_on = True

    def _enter_as(self, init_pid: int) -> None:
        super()._enter_as(init_pid)
        self._enter.append("--time")

    @property
    def has_halted(self) -> bool:
        return self._init.poll() is not None

    def power_off(self, network: Network) -> None:
        """Cut the power."""
        cut_power(network, self)

    def power_on(self, network: Network) -> None:
        """Start the boot without waiting for any unit, because the start gate may hold one back."""
        assert not self.is_on, f"{self.name} is already on"
        self._network = network
        self._start_booting()
        self._enter_systemd()

    def _kill_container(self) -> None:
        super()._kill_container()
        stop_init(self._network_stack)
        self.is_on = False

    def _disks(self) -> dict[str, Path]:
        mounted = (self.directory / name for name in ("home", "ssh", "etc"))
        return {"root": self._place / "upper", **{p.name: p for p in mounted if p.exists()}}

    def save_disks(self, target: Path) -> None:
        """Copy the files of this host, which must be off, into `target`."""
        assert not self.is_on
        target.mkdir(parents=True)
        for name, disk in self._disks().items():
            run(["cp", "-a", disk, target / name], timeout_s=600)

    def restore_disks(self, source: Path) -> None:
        """Replace the files of this host, which must be off, with those from `save_disks`."""
        assert not self.is_on
        run(["umount", self._root])
        for name, disk in self._disks().items():
            run(["find", disk, "-mindepth", "1", "-delete"])
            run(["cp", "-aT", source / name, disk], timeout_s=600)
        options = f"lowerdir={self.lower},upperdir={self._place}/upper,workdir={self._place}/work"
        run(["mount", "-t", "overlay", "overlay", "-o", options, self._root])


def cut_power(network: Network, *hosts: PoweredHost) -> None:
    """Cut the power of all these hosts at once: none of them notices that another has gone."""
    running = [host for host in hosts if host.is_on]
    if running:
        network.disconnect(*running)
    for host in running:
        host._kill_container()


class PoweredServer(PoweredHost, FreshHost, SystemdHost):
    """A database host on which nothing of failoverd is installed."""

    may = ()
    server_log = SERVER_LOG
    log_settings: ClassVar[dict[str, str]] = {
        "log_directory": str(Path(SERVER_LOG).parent),
        "log_filename": Path(SERVER_LOG).name,
    }
    """The log is outside the data directory, so it survives a rewind."""

    def _install(self) -> None:
        super()._install()
        # In memory, so that other users of the machine's disk do not delay crash recovery.
        run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self.home])
        give_to_postgres(self.home)
        self.path(SERVER_LOG).unlink(missing_ok=True)
        shutil.rmtree(self.path("/etc/postgresql/15"), ignore_errors=True)

    @property
    def server_log_text(self) -> str:
        log = self.path(SERVER_LOG)
        return log.read_text(errors="replace") if log.exists() else ""

    def stop(self) -> None:
        super().stop()
        run(["umount", "-q", "-l", self.home], check=False)

    def finish_installation(self) -> None:
        """Finish the installation with the steps that must follow the cloning of the standbys."""

    def start_at_boot(self, *, enabled: bool) -> None:
        self.systemctl("enable" if enabled else "disable", "--quiet", self.service)

    def wait_for_systemd(self) -> None:
        """Wait until systemctl works after `power_on`."""
        wait_until(
            lambda: self._systemctl("is-active", "lab-sshd").returncode == 0,
            60,
            f"sshd runs on {self.name}",
        )


class DebianServer(PoweredServer, DebianHost):
    """Runs Debian's postgresql@15-main, with the configuration in /etc."""

    log_settings: ClassVar = {"logging_collector": "off"}

    def finish_installation(self) -> None:
        for name in ("postgresql.conf", "pg_hba.conf", "pg_ident.conf"):
            (self.data / name).unlink()

    def start_at_boot(self, *, enabled: bool) -> None:
        self.path("/etc/postgresql/15/main/start.conf").write_text(
            "auto\n" if enabled else "manual\n"
        )


class Ext4Server(DebianServer):
    """Has /var/lib/postgresql on an ext4 file system, which can stall or turn read-only."""

    def _install(self) -> None:
        super()._install()
        image = self.home / "disk.img"
        run(["truncate", "-s", "400M", image])
        run(["mkfs.ext4", "-q", "-F", image])
        run(["mount", "-o", "loop,errors=remount-ro", image, self.home])
        self.home.chmod(0o755)
        give_to_postgres(self.home)

    def stop(self) -> None:
        super().stop()
        run(["umount", "-q", "-l", self.home], check=False)

    def _loop_device(self) -> str:
        """Return the disk's name. Fail if it is not mounted, to spare the machine's own disk."""
        source = run(["findmnt", "-no", "SOURCE", "--mountpoint", self.home]).stdout.split()[-1]
        assert source.startswith("/dev/loop"), source
        return Path(source).name

    def cause_disk_error(self) -> None:
        trigger = Path("/sys/fs/ext4", self._loop_device(), "trigger_fs_error")
        trigger.write_text("the lab's error\n")

    @contextlib.contextmanager
    def disk_stalled(self) -> Iterator[None]:
        self._loop_device()
        run(["fsfreeze", "--freeze", self.home])
        try:
            yield
        finally:
            run(["fsfreeze", "--unfreeze", self.home])


class PgdgServer(PoweredServer):
    """Runs a unit like that of the PGDG packages for Red Hat, which runs as postgres."""

    service = "postgresql-15"
    units: ClassVar = {"lib/systemd/system/postgresql-15.service": PGDG_UNIT}


class PoweredMonitor(PoweredHost, ServiceMonitor):
    """Runs failoverd under the shipped unit, with its log redirected to a file."""

    def _install(self) -> None:
        super()._install()
        drop_in = self.path("/etc/systemd/system/failoverd.service.d/lab.conf")
        drop_in.write_text(f"[Service]\nStandardOutput=append:{DAEMON_LOG}\n")

    @property
    def log_text(self) -> str:
        log = self.path(DAEMON_LOG)
        return log.read_text(errors="replace") if log.exists() else ""

    def fetch(self, path: str) -> tuple[int, str]:
        return super().fetch(path) if self.is_on else (0, "the monitor has no power")

    def _kill_container(self) -> None:
        self.fetch_with()  # the fetcher is in the network namespace of this boot
        super()._kill_container()

    def failoverd_output(self, *words: str) -> str:
        """Return everything that the command prints, whatever its exit status."""
        try:
            result = self.failoverd(*words, check=False)
        except (AssertionError, subprocess.SubprocessError) as error:
            return str(error)
        return result.stdout + result.stderr
