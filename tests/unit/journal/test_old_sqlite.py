"""Run the journal's tests on the SQLite versions that RHEL 8 and 9 ship, from conda-forge."""

from __future__ import annotations

import asyncio
import os
import platform
import shutil
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from failoverd.demo.binaries import CHANNEL, alone_in, cache_directory
from failoverd.journal.database_file import OLDEST_SQLITE

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the pinned builds are for x86-64"),
]

CHECKOUT = Path(__file__).parents[3]
BUILDS = {
    "3.26.0": ("h67949de_1001", "fa9fe7f25c5643d57a5b7b60b54506b77b2821a3c0f2c0ba301e98499299845e"),
    "3.34.0": ("h74cdb3f_0", "513cc5889738984d1d3e0dfab6b2a102252c48ef52a8c0aa402333e7967c2eb4"),
}
"""The build string and SHA-256 of conda-forge's package, by version."""

TESTS = [
    "tests/unit/journal/test_schema.py",
    "tests/unit/journal/test_store.py",
    "tests/unit/journal/test_pruning.py",
    "tests/compatibility/test_stored_data.py",
]
RUN_TESTS = """
import sqlite3, sys, pytest
(running,) = sqlite3.connect(":memory:").execute("select sqlite_version()").fetchone()
assert running == sys.argv[1], f"SQLite {running} was loaded"
sys.exit(pytest.main(sys.argv[2:]))
"""


def old_library(version):
    """Return the path of that version's shared library, downloading it once."""
    import rattler  # noqa: PLC0415  (only this test needs it)

    directory = cache_directory() / f"sqlite-{version}"
    with alone_in(directory.parent):
        if not (directory / "complete").exists():
            shutil.rmtree(directory, ignore_errors=True)
            build, digest = BUILDS[version]
            package = rattler.PackageRecord(
                "sqlite", version, rattler.BuildString(build), 0, "linux-64",
                sha256=bytes.fromhex(digest),
            )  # fmt: skip
            channel, file = rattler.Channel(CHANNEL).base_url, f"sqlite-{version}-{build}.tar.bz2"
            record = rattler.RepoDataRecord(package, file, f"{channel}linux-64/{file}", channel)
            packages = directory.with_name(f"{directory.name}.packages")
            asyncio.run(
                rattler.install([record], directory, cache_dir=packages, show_progress=False)
            )
            shutil.rmtree(packages)
            (directory / "complete").touch()
    return directory / "lib/libsqlite3.so.0"


def own_library():
    """Return the path of the SQLite library that this process has loaded."""
    paths = {line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines()}
    libraries = [path for path in paths if "/libsqlite3.so" in path]
    if not libraries:
        assert "CI" not in os.environ, "CI needs a Python that links SQLite dynamically"
        pytest.skip(f"this Python has SQLite {sqlite3.sqlite_version} built in")
    return libraries[0]


def test_oldest_supported_version_is_tested():
    assert min(tuple(map(int, version.split(".")[:2])) for version in BUILDS) == OLDEST_SQLITE


@pytest.mark.parametrize("version", BUILDS)
@pytest.mark.campaign
def test_journal_works_on_old_sqlite(version, tmp_path):
    # The first library wins. The second only resolves the symbols that Python's module links but
    # that the old one lacks, such as sqlite3_serialize, which the journal never calls.
    preload = f"{old_library(version)} {own_library()}"
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}", "-m", "not long"]
    result = subprocess.run(
        [sys.executable, "-c", RUN_TESTS, version, *options, *TESTS],
        cwd=CHECKOUT, env={**os.environ, "LD_PRELOAD": preload},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stdout + result.stderr
