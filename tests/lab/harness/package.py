"""Builds the release artifacts from the checkout."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from tests.lab.harness.python_tree import CHECKOUT


def build(to: Path) -> dict[str, bytes]:
    """Build into that directory, and return the content of each file by name."""
    environment = {**os.environ, "PYTHON": sys.executable}
    result = subprocess.run(
        [CHECKOUT / "packaging/build", to],
        env=environment, capture_output=True, text=True, timeout=600, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stderr
    return {path.name: path.read_bytes() for path in sorted(to.iterdir())}
