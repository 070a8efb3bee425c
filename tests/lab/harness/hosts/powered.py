"""Lab hosts that can lose power and boot again.

A power loss removes the cable and then kills every process, so no peer receives a FIN or a reset.
Each boot has a new boot id, clocks that start near zero, a new network stack and empty /run,
/dev/shm and /tmp, and it starts the units that are enabled.

A host has a system disk and a data disk, because on a single one every commit would also sync other
files' metadata. Both lose what was not synced. Only /var/log is on neither: the harness reads its
evidence there, so it survives a power cut and the restore of an image.

A host runs D-Bus and systemd-logind, so an SSH connection is in a session scope, which a shutdown
ends, and PAM refuses logins other than root's once a shutdown is scheduled.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import time
import uuid
from collections.abc import Mapping, Sequence
from enum import Enum
from pathlib import Path
from typing import ClassVar, Self

from tests.lab.harness.hosts.booted import TARGET, BootedHost
from tests.lab.harness.hosts.control_group import NoControllerError
from tests.lab.harness.hosts.debian import DebianHost
from tests.lab.harness.hosts.disk import Disk, require_loop_devices, unmount
from tests.lab.harness.hosts.host import start_init, stop_init
from tests.lab.harness.hosts.server import DATA_DIR, HOME, SHARED
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.hosts.systemd_host import SystemdHost
from tests.lab.harness.machine import BIN_DIR, run
from tests.lab.harness.network import Network
from tests.lab.harness.operators.newcomer import FreshHost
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
# Debian 12's systemd has no soft reboot. This target stops the same units as soft-reboot.target.
STOPPED_TARGET = """\
[Unit]
DefaultDependencies=no
Requires=shutdown.target
After=shutdown.target
Conflicts=basic.target
"""
# These commands would shut down the machine that runs the lab, so each first checks where it is.
ONLY_IN_HOST = (
    'test "$(cat /run/systemd/container) $(uname -n)" = "systemd-nspawn $0" || exit 99; exec "$@"'
)


class Shutdown(Enum):
    """The ways to shut a host down in order, with their commands."""

    POWEROFF = "systemctl poweroff"
    REBOOT = "reboot"
    SCHEDULED_NOW = "shutdown -r 0"
    """The command of Ansible's reboot module. It creates /run/nologin first."""
    SCHEDULED = "shutdown -h +1"
    """Logins are refused for a minute before the shutdown begins."""
    POWER_BUTTON = "kill -s RTMIN+4 1"
    """A container has no button. Like logind's handler, the signal starts poweroff.target."""
    SOFT = "systemctl start --no-block --job-mode=replace-irreversibly lab-stopped.target"
    """The first half of a soft reboot. `finish_soft_reboot` is the second."""


class PoweredHost(BootedHost):
    """A host that boots into multi-user.target, with none of the machine's services enabled."""

    is_on = False
    container_options: tuple[str, ...] = ()
    file_system = ""
    """Either xfs or ext4. By default, pg2 has ext4 and the others XFS, which loses more."""
    data_disk_preallocates = True
    data_image: Path | None = None
    """The initial contents of the data disk, from `Disk.save`."""
    _network: Network | None = None

    @classmethod
    def on(cls, file_system: str) -> type[Self]:
        """Return this kind of host with both disks on that file system."""
        return type(cls.__name__, (cls,), {"file_system": file_system})

    def _create_file_systems(self, writable: Mapping[str, Path]) -> None:
        require_loop_devices()
        file_system = self.file_system or ("ext4" if self.name == "pg2" else "xfs")
        self.system_disk = Disk(self._place / "system", file_system)
        self.data_disk = Disk(
            self._place / "data",
            file_system,
            self.data_image,
            preallocates=self.data_disk_preallocates,
        )
        self.disks = (self.system_disk, self.data_disk)
        self._on_disk: dict[Path, Path] = {}
        self.layers = {"": self.system_disk.place / "upper"}
        """The directories that take the host's writes, by mount point. /var/log is left out."""
        for inside, outside in writable.items():
            if inside == SHARED:
                continue
            disk = self.data_disk if inside == HOME else self.system_disk
            self._on_disk[outside] = self.layers[inside] = disk.place / outside.name
            run(["cp", "-a", outside, disk.place])
            run(["find", outside, "-mindepth", "1", "-delete"])
        run(["cp", "-a", "--attributes-only", Path(self.lower, "var/log"), self._place / "log"])
        self._mount_directories()

    def _mount_directories(self) -> None:
        self._mount_overlay("", self.system_disk.place)
        run(["mount", "--bind", self._place / "log", self.path("/var/log")])
        for outside, on_disk in self._on_disk.items():
            run(["mount", "--bind", on_disk, outside])

    def _remount(self, images: Path | None = None) -> None:
        for place in (self._root, *self._on_disk):
            unmount(place)
        for disk in self.disks:
            disk.remount(images and images / disk.place.name)
        self._mount_directories()

    def sync(self) -> None:
        """Make everything durable that has been written so far, as if long ago."""
        for disk in self.disks:
            disk.sync()

    def _install_target(self) -> None:
        units = self.path("/etc/systemd/system")
        for enabled in (*units.glob("*.wants"), *self.path("/etc").glob("rc?.d")):
            shutil.rmtree(enabled)
        for masked in ("getty.target", "timers.target", "systemd-binfmt.service"):
            (units / masked).symlink_to("/dev/null")
        (units / "lab.target").write_text(TARGET.format(wants=f"multi-user.target {self.wants}"))
        (units / "lab-stopped.target").write_text(STOPPED_TARGET)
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
        self.sync()  # The harness has written these files, while the host was off.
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

    def run_shutdown_command(self, command: str) -> None:
        """Run a command that shuts the host down, or that cancels a shutdown."""
        assert self.is_on, f"{self.name} is off"
        result = self.run(["sh", "-c", ONLY_IN_HOST, self.name, *command.split()], check=False)
        # A quick shutdown may kill the command before it exits.
        is_killed = result.returncode < 0 or result.returncode > 128
        assert result.returncode == 0 or is_killed, f"{command}: {result}"

    def finish_soft_reboot(self) -> None:
        """Wait until the units have stopped, kill what is left, and start the units again.

        The host keeps its boot id, its clocks, its network stack, /run and /dev/shm.
        """
        wait_until(
            lambda: self._systemctl("is-active", "lab-stopped.target").returncode == 0,
            120,
            f"the units of {self.name} have stopped",
        )
        for process in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.outer_pid, signal.SIGKILL)
        self.systemctl("start", "--no-block", "lab.target")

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

    def stop(self) -> None:
        for disk in self.disks:
            disk.thaw()
        super().stop()

    def limit_disks(self, writes_per_s: int | None, disks: Sequence[Disk] = ()) -> None:
        """Slow down each disk to that many write requests per second, until None or a power cut."""
        self._group.limit_writes([disk.device for disk in disks or self.disks], writes_per_s)

    def _cut_power(self, *, keep_metadata: bool) -> None:
        if self.has_halted:
            self.sync()  # In a container, systemd leaves this last step of a shutdown out.
        self._kill_init()
        for disk in self.disks:
            disk.cut_power(keep_metadata=keep_metadata)
        if not self.has_halted:
            with contextlib.suppress(NoControllerError):
                self.limit_disks(None)

    def save_disks(self, target: Path) -> None:
        """Save an image of the disks in `target`.

        A running host's disks are frozen meanwhile, as a hypervisor's guest agent does it. The
        image is then that of a crash at one moment, with every write up to it and without memory.
        """
        target.mkdir(parents=True)
        with self.system_disk.frozen(), self.data_disk.frozen():
            for disk in self.disks:
                disk.save(target / disk.place.name)

    def restore_disks(self, source: Path) -> None:
        """Replace the disks of this host, which must be off, with an image from `save_disks`."""
        assert not self.is_on
        self._remount(source)


def cut_power(network: Network, *hosts: PoweredHost, keep_metadata: bool = False) -> None:
    """Cut the power of all these hosts at once: none of them notices that another has gone.

    With `keep_metadata`, the file systems have just committed their journals, as they do every few
    seconds. An unsynced rename then survives, and on XFS it leaves an empty file.
    """
    running = [host for host in hosts if host.is_on]
    if running:
        network.disconnect(*running)
    for host in running:
        host._cut_power(keep_metadata=keep_metadata)
    for host in running:
        host._kill_container()
        host._remount()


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
        self.path(self.server_log).unlink(missing_ok=True)
        shutil.rmtree(self.path("/etc/postgresql/15"), ignore_errors=True)

    @property
    def server_log_text(self) -> str:
        log = self.path(self.server_log)
        return log.read_text(errors="replace") if log.exists() else ""

    def finish_installation(self) -> None:
        """Finish the installation with the steps that must follow the cloning of the standbys."""

    def start_at_boot(self, *, enabled: bool) -> None:
        self.systemctl("enable" if enabled else "disable", "--quiet", self.service)

    def wait_for_systemd(self) -> None:
        """Wait until systemctl works after `power_on`."""
        wait_until(
            lambda: self._systemctl("is-active", "ssh").returncode == 0,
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


class PgdgServer(PoweredServer):
    """Runs a unit like that of the PGDG packages for Red Hat, which runs as postgres."""

    service = "postgresql-15"
    units: ClassVar = {"lib/systemd/system/postgresql-15.service": PGDG_UNIT}


class PoweredMonitor(PoweredHost, ServiceMonitor):
    """Runs failoverd under the shipped unit, with its log redirected to a file."""

    def _mount_directories(self) -> None:
        super()._mount_directories()
        self._mount_overlay("var/lib", self.data_disk.place)
        self.layers["/var/lib"] = self.data_disk.place / "upper"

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

    def failoverd_output(self, *words: str, timeout_s: float = 30) -> str:
        """Return everything that the command prints, whatever its exit status."""
        try:
            result = self.failoverd(*words, check=False, timeout_s=timeout_s)
        except (AssertionError, subprocess.SubprocessError) as error:
            return str(error)
        return result.stdout + result.stderr
