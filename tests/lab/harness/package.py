"""Builds the release artifacts from the checkout, and provides hosts to install them on."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.lab.harness.booted_cluster import FailoverdSite
from tests.lab.harness.powered import PoweredMonitor
from tests.lab.harness.python_tree import CHECKOUT


class EmptyMonitor(PoweredMonitor):
    """Has neither failoverd nor a view of the checkout."""

    shown = {}  # noqa: RUF012

    def _install_failoverd(self) -> None:
        """Leave that to the package."""


class PackagedSite(FailoverdSite):
    monitor_kind = EmptyMonitor


def build(to: Path) -> dict[str, bytes]:
    """Build into that directory, and return the content of each file by name."""
    environment = {**os.environ, "PYTHON": sys.executable}
    result = subprocess.run(
        [CHECKOUT / "packaging/build", to],
        env=environment, capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stderr
    return {path.name: path.read_bytes() for path in sorted(to.iterdir())}
