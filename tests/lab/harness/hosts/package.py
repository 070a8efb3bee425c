"""Builds the release artifacts from the checkout, and provides hosts to install them on."""

from __future__ import annotations

import functools
import os
import subprocess
import sys
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import Self

from failoverd.durable_file import write_file
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.debian_13 import Debian13Server, OnDebian13
from tests.lab.harness.hosts.powered import DebianServer, PoweredMonitor
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import own_directory, run
from tests.lab.harness.python_tree import CHECKOUT
from tests.support.releases import package_before

INSTALLED_FROM = "/root/failoverd.deb"


class EmptyMonitor(PoweredMonitor):
    """Has neither failoverd nor a view of the checkout."""

    shown = {}  # noqa: RUF012

    def _install_failoverd(self) -> None:
        """Leave that to the package."""


class EmptyDebian13Monitor(OnDebian13, EmptyMonitor):
    pass


class PackagedCluster(InstalledCluster):
    monitor_kind = EmptyMonitor
    server_kind = DebianServer

    @classmethod
    def before_setup(cls, lab: Lab) -> Self:
        """Return a running pg1, a pg2 without a cluster, and a monitor with the package."""
        cluster = cls(lab, 1, cls.server_kind)
        cluster.create_cluster(with_standbys=False)
        cluster.prepare_login()
        install(cluster.monitor, debian_package())
        return cluster


class PackagedDebian13Cluster(PackagedCluster):
    monitor_kind = EmptyDebian13Monitor
    server_kind = Debian13Server


def install(monitor: PoweredMonitor, package: Path) -> None:
    """Copy a Debian package to the host, and install it."""
    monitor.path(INSTALLED_FROM).write_bytes(package.read_bytes())
    monitor.run(["dpkg", "--install", INSTALLED_FROM], timeout_s=300)


@functools.cache
def debian_package() -> Path:
    """Return the Debian package, which is built once for all tests of this process."""
    directory = own_directory("package") / "dist"
    (name,) = (name for name in build(directory) if name.endswith(".deb"))
    return directory / name


def debian_package_of(commit: str) -> Path:
    """Return the Debian package of an earlier commit. It is built once and cached."""
    cached = package_before(commit) / "failoverd.deb"
    if not cached.exists():
        with tempfile.TemporaryDirectory() as directory:
            source = Path(directory)
            run(["git", "clone", "--quiet", "--shared", "--no-checkout", CHECKOUT, source])
            run(["git", "-C", source, "checkout", "--quiet", commit])
            files = build(source / "dist", source, _python_311_in(source / ".venv"))
        (content,) = (files[name] for name in files if name.endswith(".deb"))
        write_file(cached, content)
    return cached


def _python_311_in(directory: Path) -> str:
    """Return a Python with the build tools. The builds of early releases refuse any but 3.11."""
    uv, python = [sys.executable, "-m", "uv", "--quiet"], str(directory / "bin/python")
    tools = [f"{name}=={version(name)}" for name in ("hatchling", "uv")]
    for arguments in (
        ["venv", "--python", "3.11", directory],
        ["pip", "install", "--python", python, *tools],
    ):
        subprocess.run([*uv, *arguments], timeout=300, check=True)
    return python


def build(to: Path, source: Path = CHECKOUT, python: str = sys.executable) -> dict[str, bytes]:
    """Build into that directory, and return the content of each file by name."""
    environment = {**os.environ, "PYTHON": python}
    result = subprocess.run(
        [source / "packaging/build", to],
        env=environment, capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stderr
    return {path.name: path.read_bytes() for path in sorted(to.iterdir())}
