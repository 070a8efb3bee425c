"""The wheel and the source archive are complete and reproducible."""

import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from failoverd import __version__

pytestmark = pytest.mark.long

CHECKOUT = Path(__file__).parents[2]
EPOCH = "1700000000"


def build(to):
    command = [sys.executable, "-m", "hatchling", "build", "-d", str(to)]
    environment = {"SOURCE_DATE_EPOCH": EPOCH, "PATH": "/usr/bin:/bin"}
    result = subprocess.run(
        command, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    return {path.name: path.read_bytes() for path in sorted(to.iterdir())}


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    directory = tmp_path_factory.mktemp("built")
    build(directory)
    return directory


def test_wheel_contains_package_and_data_files(built):
    (wheel,) = built.glob("*.whl")
    names = set(zipfile.ZipFile(wheel).namelist())
    wanted = {
        str(path.relative_to(CHECKOUT))
        for path in (CHECKOUT / "failoverd").rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    assert wanted - names == set()
    data = {name.partition(".data/data/")[2] for name in names}
    assert {
        "share/failoverd/config.yaml",
        "share/failoverd/systemd/failoverd.service",
        "share/failoverd/systemd/failoverd@.service",
        "share/failoverd/systemd/failoverd.sysusers",
        "share/man/man8/failoverd.8",
    } <= data


def test_source_archive_contains_every_tracked_file(built):
    (archive,) = built.glob("*.tar.gz")
    with tarfile.open(archive) as opened:
        names = {name.partition("/")[2] for name in opened.getnames()}
    listed = subprocess.run(
        ["git", "ls-files"], cwd=CHECKOUT, capture_output=True, text=True, check=True
    ).stdout.split()
    assert set(listed) - names == set()


def test_version_is_defined_only_in_the_package(built):
    (wheel,) = built.glob("*.whl")
    assert wheel.name == f"failoverd-{__version__}-py3-none-any.whl"
    output = subprocess.run(
        [sys.executable, "-m", "failoverd", "--version"], capture_output=True, text=True, check=True
    ).stdout
    assert output == f"failoverd, version {__version__}\n"
    assert not re.search(r'^version = "', (CHECKOUT / "pyproject.toml").read_text(), re.MULTILINE)
