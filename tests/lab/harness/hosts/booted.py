"""A lab host that runs a real systemd as PID 1, on an overlay of an existing root directory.

It boots into a dedicated target, so that the other services of that root are not started.
"""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar

from tests.lab.harness.hosts.control_group import ControlGroup, NoControllerError
from tests.lab.harness.hosts.host import Host
from tests.lab.harness.machine import ENVIRONMENT, PROGRAMS, run
from tests.lab.harness.network import Network
from tests.support.waiting import wait_until

CLEAN_UP = PROGRAMS / "clean_up.sh"
TARGET = """\
[Unit]
Requires=basic.target
After=basic.target
AllowIsolate=yes
Wants={wants}
"""


class BootedHost(Host):
    lower = "/"
    """The overlay's lower directory. File systems mounted below it are not visible."""
    shown: ClassVar[Mapping[str, Path]] = {}
    """Additional read-only directories, keyed by their path in the host."""
    service = ""
    """The name of the systemd unit under test."""
    wants = ""
    """The units that start at boot."""

    def _boot(self, _: Sequence[Path], writable: Mapping[str, Path]) -> int:
        assert shutil.which("systemd-nspawn"), "systemd-nspawn is missing: make system-packages"
        self._container = f"lab-{os.getpid()}-{self.name}"
        self._group = ControlGroup(self._container)
        self._cleaner = subprocess.Popen(
            [CLEAN_UP, self.directory, *self._group.folders], stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=dict(ENVIRONMENT), cwd="/",
            start_new_session=True,
        )  # fmt: skip
        self._place = self.directory / "overlay"
        self._root = self._place / "root"
        self._binds = [f"--bind={source}:{target}" for target, source in writable.items()]
        self._binds += [f"--bind-ro={source}:{target}" for target, source in self.shown.items()]
        try:
            self._place.mkdir()
            run(["mount", "-t", "tmpfs", "tmpfs", self._place])  # overlays cannot be stacked
            self._root.mkdir()
            self._create_file_systems(writable)
            # The machine's own file may be slow, or leave a lock behind in a power cut.
            (self._root / "root/.bashrc").unlink(missing_ok=True)
            self._install_target()
            self._install()
            return self._power_on()
        except BaseException:
            self._cleaner.communicate()
            raise

    def _create_file_systems(self, _: Mapping[str, Path]) -> None:
        self._mount_overlay("", self._place)

    def _mount_overlay(self, inside: str, changes: Path) -> None:
        """Mount a directory of `lower` in the root directory, and keep its changes in `changes`."""
        upper, work = changes / "upper", changes / "work"
        for directory in (upper, work):
            directory.mkdir(exist_ok=True)
        options = f"lowerdir={Path(self.lower, inside)},upperdir={upper},workdir={work},index=off"
        run(["mount", "-t", "overlay", "overlay", "-o", options, self._root / inside])

    def _install_target(self) -> None:
        (self._root / "etc/systemd/system/lab.target").write_text(TARGET.format(wants=self.wants))

    def _install(self) -> None:
        """Add files to the root directory before the first boot. Subclasses override this."""

    def _power_on(self) -> int:
        self._start_container("--private-network")
        return self._booted()

    def _start_container(self, *options: str, wrapper: Sequence[str] = ()) -> None:
        """Start the container in its own cgroup, since two in one cgroup would kill each other."""
        self._group.create()
        enter = "".join(f"echo $$ >{folder}/cgroup.procs; " for folder in self._group.folders)
        command = [
            "sh", "-c", f'{enter}exec "$@"', "sh", *wrapper,
            "systemd-nspawn", "--register=no", "--keep-unit", "--settings=no", "-D", self._root,
            "-M", self._container, *options, "--console=pipe", "--link-journal=no",
            *self._binds, "--boot", "--", "systemd.unit=lab.target", "systemd.firstboot=off",
        ]  # fmt: skip
        with (self.directory / "boot.log").open("wb") as output:
            self._init = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT,
                env=dict(ENVIRONMENT), start_new_session=True,
            )  # fmt: skip

    def _enter_systemd(self) -> int:
        """Wait until systemd runs, direct commands to its namespaces and return its pid."""
        log = self.directory / "boot.log"
        children = Path(f"/proc/{self._init.pid}/task/{self._init.pid}/children")

        def systemd_pid() -> int:
            assert self._init.poll() is None, log.read_text(errors="replace")
            pids = [int(pid) for pid in children.read_text().split()]
            return next((pid for pid in pids if _is_systemd(pid)), 0)

        pid = wait_until(systemd_pid, 30, "systemd is started", evidence=log.read_text)
        self._enter_as(pid)
        return pid

    def _booted(self) -> int:
        """Wait until the boot target is reached, and return the pid of systemd."""
        log = self.directory / "boot.log"
        pid = self._enter_systemd()
        wait_until(
            lambda: self._systemctl("is-active", "lab.target").stdout.strip() == "active",
            60,
            f"{self.name} is booted",
            evidence=lambda: log.read_text(errors="replace"),
        )
        return pid

    def _enter_as(self, init_pid: int) -> None:
        super()._enter_as(init_pid)
        self._enter.append("--cgroup")

    def _systemctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self.run(["systemctl", *words], check=False)

    def systemctl(self, *words: str) -> str:
        result = self._systemctl(*words)
        assert result.returncode == 0, f"systemctl {words}: {result.stderr}\n{self.unit_log()}"
        return result.stdout.strip()

    def show(self, name: str, unit: str = "") -> str:
        """Return a property of the unit."""
        return self.systemctl("show", unit or self.service, "-p", name, "--value")

    def unit_log(self) -> str:
        return self._systemctl("status", "--no-pager", "-n", "30", self.service).stdout

    def reboot(self, network: Network) -> None:
        """Reboot the host, which keeps its files and gets a new boot id."""
        self._systemctl("reboot")
        self._init.wait(60)
        self._enter_as(self._power_on())
        network.connect(self)

    def limit_cpu(self, cores: float | None) -> None:
        """Give the host that share of one core, such as 0.25, or with None as much as it wants.

        Limits end with the boot. They do not bind `run` and `spawn`, only what the host starts.
        """
        self._group.limit_cpu(cores)

    def limit_memory(self, spare_mb: int | None) -> None:
        """Leave that much for the page cache and for growth. The kernel kills what needs more."""
        self._group.limit_memory(None if spare_mb is None else spare_mb * 2**20)

    def _kill_init(self) -> None:
        if self._init.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.init_pid, signal.SIGKILL)

    def _kill_container(self) -> None:
        self._kill_init()
        if self._init.poll() is None:
            with contextlib.suppress(NoControllerError):
                self.limit_cpu(None)  # A process needs CPU time to exit.
            try:
                self._init.wait(15)
            except subprocess.TimeoutExpired:
                self._init.kill()
                self._init.wait()
        with contextlib.suppress(OSError):
            Path("/run/systemd/nspawn/propagate", self._container).rmdir()
        self._group.remove()

    def stop(self) -> None:
        self._kill_container()
        self._reap_spawned()
        if self._cleaner.returncode is None:
            self._cleaner.communicate()


def _is_systemd(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip() == "systemd"
    except OSError:
        return False
