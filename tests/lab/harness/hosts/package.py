"""Builds the release artifacts from the checkout, and provides hosts to install them on."""

import functools
import os
import subprocess
import sys
import tempfile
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
INSTALLERS = {
    ".deb": ("dpkg", "--install"),
    # A checkout keeps the last release's version until the next, so nothing may be refused.
    # The RPM database of a Debian host is empty, so no dependency is satisfied.
    ".rpm": ("rpm", "--upgrade", "--force", "--nodeps"),
}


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
    """Copy a Debian package or an RPM to the host, and install it."""
    copy = str(Path(INSTALLED_FROM).with_suffix(package.suffix))
    monitor.path(copy).write_bytes(package.read_bytes())
    monitor.run([*INSTALLERS[package.suffix], copy], timeout_s=300)


def remove_python(host: PoweredMonitor) -> None:
    """Delete the system's interpreters and their standard libraries."""
    script = "rm -rf /usr/bin/python* /usr/local/bin/python* /usr/lib/python3.*"
    host.run(["sh", "-ec", f"{script}; ! command -v python3"], timeout_s=180)


@functools.cache
def debian_package() -> Path:
    """Return the Debian package, which is built once for all tests of this process."""
    directory = own_directory("package") / "dist"
    (name,) = (name for name in build(directory) if name.endswith(".deb"))
    return directory / name


def rpm_package() -> Path:
    """Return the RPM that was built together with the Debian package."""
    (package,) = debian_package().parent.glob("*.rpm")
    return package


def debian_package_of(commit: str) -> Path:
    return _package_of(commit, ".deb")


def rpm_package_of(commit: str) -> Path:
    return _package_of(commit, ".rpm")


def _package_of(commit: str, suffix: str) -> Path:
    """Return a package of an earlier commit. It is built once and cached."""
    cached = package_before(commit) / f"failoverd{suffix}"
    if not cached.exists():
        with tempfile.TemporaryDirectory() as directory:
            source = Path(directory)
            run(["git", "clone", "--quiet", "--shared", "--no-checkout", CHECKOUT, source])
            run(["git", "-C", source, "checkout", "--quiet", commit])
            files = build(source / "dist", source)
        for name, content in files.items():
            if (kind := Path(name).suffix) in INSTALLERS:
                write_file(cached.with_suffix(kind), content)
    return cached


def build(to: Path, source: Path = CHECKOUT) -> dict[str, bytes]:
    """Build into that directory, and return the content of each file by name."""
    environment = {**os.environ, "PYTHON": sys.executable}
    result = subprocess.run(
        [source / "packaging/build", to],
        env=environment, capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stderr
    return {path.name: path.read_bytes() for path in sorted(to.iterdir())}
