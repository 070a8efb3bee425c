"""The list of past releases, and their code from git, for upgrade and downgrade tests."""

import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True, slots=True)
class Release:
    version: str
    journal_schema: int
    commit: str


RELEASES = (
    Release("0.1.0", 2, "87ea8972e906a1c7229340016483845dd8a271a3"),
    Release("0.2.0", 3, "c3376b131d567d2dc6ccce1d229b932c00958b9c"),
    Release("0.2.0", 5, "c6c250d950635a71e288970909f04aa2d5689eba"),
    Release("0.2.0", 6, "440f49884ea6656a03e65bdd873b5fe12bd6e7f5"),
    Release("0.3.0", 7, "7f514b5f028b6c564f44ab20a518a9034a764296"),
    Release("0.4.0", 8, "e023c8adca32c96477c440889cb89b689da37681"),
    Release("0.5.0", 9, "aa1ea73c74b13dae97f3ebd1d05afbc905896f33"),
)
"""Every past release, oldest first. Add one when CHANGELOG.md gets a section after it."""
PREVIOUS = RELEASES[-1]


def package_before(commit: str = PREVIOUS.commit) -> Path:
    """Return a release's directory, or skip the test if git history is missing."""
    try:
        return release_before(commit)
    except NoHistoryError as missing:
        pytest.skip(str(missing))


class NoHistoryError(Exception):
    """This checkout does not contain the release's commit."""


def release_before(commit: str = PREVIOUS.commit) -> Path:
    """Extract a release, and return the directory to put first in PYTHONPATH."""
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
        archive.extractall(new)
    try:
        new.rename(place)
    except OSError:
        if not place.is_dir():
            raise
        shutil.rmtree(new)  # A test that runs in parallel was faster.
    return place


def host_program_before(pinned: Mapping[str, str], commit: str) -> bytes:
    """Return the host program that a release installs on a database host."""
    made = [sys.executable, "-c", _MAKE_HOST_PROGRAM, json.dumps(dict(pinned))]
    environment = {"PYTHONPATH": str(package_before(commit))}
    return subprocess.run(made, env=environment, cwd="/", capture_output=True, check=True).stdout


_MAKE_HOST_PROGRAM = """
import json, sys
from failoverd.host_program.program import installed
print(installed(json.loads(sys.argv[1])), end="")
"""


def run_previous_release(module, *arguments) -> None:
    """Run one of the tests' modules as a script that imports the previous release."""
    environment = {**os.environ, "PYTHONPATH": str(package_before())}
    subprocess.run([sys.executable, module.__file__, *arguments], env=environment, check=True)
