"""The release before this one, from git: what an upgrade begins with, and a way back leads to."""

from __future__ import annotations

import io
import json
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
BEFORE = "466497b76a74e91a7f8e4931b05e7f10841e9358"
"""Version 0.1.0. To be raised with the version."""


def package_before() -> Path:
    """For a test, which is skipped where there is no history."""
    try:
        return release_before()
    except NoHistoryError as missing:
        pytest.skip(str(missing))


class NoHistoryError(Exception):
    """This checkout doesn't have that commit."""


def release_before() -> Path:
    """A folder with its package: first in PYTHONPATH, `python -m failoverd` is that release."""
    place = ROOT / ".cache" / "release-before" / BEFORE[:12]
    if place.is_dir():
        return place
    packed = subprocess.run(
        ["git", "-C", str(ROOT), "archive", BEFORE, "failoverd"], capture_output=True, check=False
    )
    if packed.returncode:
        raise NoHistoryError(f"git has no {BEFORE[:12]} here: {packed.stderr.decode().strip()}")
    new = place.with_suffix(".new")
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extractall(new, filter="data")
    new.rename(place)
    return place


def host_program_before(pinned: Mapping[str, str]) -> bytes:
    """The file that it has made for a database host."""
    made = [sys.executable, "-c", _MAKE_HOST_PROGRAM, json.dumps(dict(pinned))]
    environment = {"PYTHONPATH": str(package_before())}
    return subprocess.run(made, env=environment, cwd="/", capture_output=True, check=True).stdout


_MAKE_HOST_PROGRAM = """
import json, sys
from failoverd.host_program.program import installed
print(installed(json.loads(sys.argv[1])), end="")
"""
