"""The cgroups of a booted host, which limit its CPU, memory and disks under cgroup v1 or v2."""

import contextlib
import unittest
from collections.abc import Iterable
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
IS_V2 = (ROOT / "cgroup.controllers").exists()
CPU_PERIOD_US = 100_000


class NoControllerError(unittest.SkipTest):
    """This machine lacks a cgroup controller. pytest skips the test and prints the reason."""


def _v1_parents() -> dict[str, Path]:
    """Return this process's cgroup in each hierarchy, so that its limits bind the hosts too."""
    parents = {name: ROOT / name for name in ("systemd", "unified")}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        for name in {"cpu", "memory", "blkio"}.intersection(controllers.split(",")):
            own = ROOT / name / path.lstrip("/")
            parents[name] = own if own.is_dir() else ROOT / name  # A container sees only its own.
    return {name: parent for name, parent in parents.items() if parent.is_dir()}


class ControlGroup:
    """One cgroup of this name in each hierarchy. In every method, None removes the limit."""

    def __init__(self, name: str) -> None:
        parents = {"": ROOT} if IS_V2 else _v1_parents()
        self._folders = {hierarchy: parent / name for hierarchy, parent in parents.items()}
        self.folders = list(self._folders.values())

    def create(self) -> None:
        for controller in ("cpu", "memory", "io") if IS_V2 else ():
            with contextlib.suppress(OSError):  # A test that needs the controller is skipped.
                (ROOT / "cgroup.subtree_control").write_text(f"+{controller}")
        for folder in self.folders:
            folder.mkdir(exist_ok=True)

    def remove(self) -> None:
        for top in self.folders:
            for folder in [*sorted(top.rglob("*/"), reverse=True), top]:
                with contextlib.suppress(OSError):
                    folder.rmdir()

    def _file(self, name: str) -> Path:
        folder = self._folders.get("" if IS_V2 else name.split(".", maxsplit=1)[0])
        assert folder is None or folder.exists(), "the host is off"
        if folder is None or not (folder / name).exists():
            raise NoControllerError(f"this machine's cgroups have no {name}")
        return folder / name

    def limit_cpu(self, cores: float | None) -> None:
        quota_us = None if cores is None else round(cores * CPU_PERIOD_US)
        if IS_V2:
            self._file("cpu.max").write_text(f"{quota_us or 'max'} {CPU_PERIOD_US}")
        else:
            self._file("cpu.cfs_period_us").write_text(str(CPU_PERIOD_US))
            self._file("cpu.cfs_quota_us").write_text(str(quota_us or -1))

    def limit_memory(self, spare_bytes: int | None) -> None:
        """Allow that much more than is in use now, not counting the page cache, and no swap."""
        limit = None if spare_bytes is None else self._unreclaimable_bytes() + spare_bytes
        if IS_V2:
            with contextlib.suppress(NoControllerError):  # The kernel may have no swap.
                self._file("memory.swap.max").write_text("0")
            self._file("memory.max").write_text(str(limit or "max"))
        else:
            self._file("memory.swappiness").write_text("0")
            self._file("memory.limit_in_bytes").write_text(str(limit or -1))

    def _unreclaimable_bytes(self) -> int:
        used = int(self._file("memory.current" if IS_V2 else "memory.usage_in_bytes").read_text())
        counters = dict(map(str.split, self._file("memory.stat").read_text().splitlines()))
        prefix = "" if IS_V2 else "total_"
        return used - sum(int(counters[f"{prefix}{age}_file"]) for age in ("active", "inactive"))

    def limit_writes(self, devices: Iterable[str], per_s: int | None) -> None:
        for device in devices:
            if IS_V2:
                self._file("io.max").write_text(f"{device} wiops={per_s or 'max'}")
            else:
                self._file("blkio.throttle.write_iops_device").write_text(f"{device} {per_s or 0}")
