"""Finds Python 3.6, which runs the health check responder on RHEL 8."""

import functools
import os
import shutil
import subprocess
from pathlib import Path

import pytest


@functools.cache
def python_3_6() -> Path | None:
    """Return the interpreter from pyenv or PATH, without any shim in between."""
    versions = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"), "versions")
    for candidate in filter(None, (*versions.glob("3.6.*/bin/python"), shutil.which("python3.6"))):
        command = [candidate, "-c", "import sys; print(sys.executable)"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
        if result.returncode == 0:
            return Path(result.stdout.strip()).resolve()
    return None


needs_python_3_6 = pytest.mark.skipif(
    python_3_6() is None, reason="Python 3.6 is missing: neither one of pyenv's nor python3.6"
)
