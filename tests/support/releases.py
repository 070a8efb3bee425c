"""The previous release, extracted from git, for upgrade and downgrade tests."""

from __future__ import annotations

import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
BEFORE = "466497b76a74e91a7f8e4931b05e7f10841e9358"
"""The commit of version 0.1.0. Update it with each release."""
FIRST_SETUP = "c3376b131d567d2dc6ccce1d229b932c00958b9c"
"""The first released commit that had `failoverd setup`."""
BEFORE_LEASE = "c6c250d950635a71e288970909f04aa2d5689eba"
"""The last commit whose `setup` installed a dead-man switch without the primary's lease."""
BEFORE_SCHEMA_7 = "440f49884ea6656a03e65bdd873b5fe12bd6e7f5"
"""The last commit that wrote journals of schema 6 with only the fields of that schema."""
BEFORE_SMART_SHUTDOWN = "7f514b5f028b6c564f44ab20a518a9034a764296"
"""The last commit with journals of schema 7, whose watcher holds a smart shutdown open."""


def package_before(commit: str = BEFORE) -> Path:
    """Return the previous release's directory, or skip the test if git history is missing."""
    try:
        return release_before(commit)
    except NoHistoryError as missing:
        pytest.skip(str(missing))


class NoHistoryError(Exception):
    """This checkout does not contain the previous release's commit."""


def release_before(commit: str = BEFORE) -> Path:
    """Extract the previous release, and return the directory to put first in PYTHONPATH."""
    place = ROOT / ".cache" / "release-before" / commit[:12]
    if place.is_dir():
        return place
    packed = subprocess.run(
        ["git", "-C", str(ROOT), "archive", commit, "failoverd"], capture_output=True, check=False
    )
    if packed.returncode:
        raise NoHistoryError(f"git has no {commit[:12]} here: {packed.stderr.decode().strip()}")
    new = place.with_suffix(f".{os.getpid()}")
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extractall(new, filter="data")
    try:
        new.rename(place)
    except OSError:
        if not place.is_dir():
            raise
        shutil.rmtree(new)  # A test that runs in parallel was faster.
    return place


def host_program_before(pinned: Mapping[str, str]) -> bytes:
    """Return the host program that the previous release installs on a database host."""
    made = [sys.executable, "-c", _MAKE_HOST_PROGRAM, json.dumps(dict(pinned))]
    environment = {"PYTHONPATH": str(package_before())}
    return subprocess.run(made, env=environment, cwd="/", capture_output=True, check=True).stdout


_MAKE_HOST_PROGRAM = """
import json, sys
from failoverd.host_program.program import installed
print(installed(json.loads(sys.argv[1])), end="")
"""
