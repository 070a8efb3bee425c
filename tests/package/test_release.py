"""A release is built only from a committed tree, and its demo runs outside the checkout."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from failoverd import __version__

pytestmark = pytest.mark.long

CHECKOUT = Path(__file__).parents[2]


def run(*command, cwd, check=True):
    environment = {**os.environ, "PYTHON": sys.executable}
    result = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, timeout=600, check=False
    )
    assert not (check and result.returncode), result.stdout + result.stderr
    return result


@pytest.fixture
def clone(tmp_path):
    run("git", "clone", "--quiet", "--shared", CHECKOUT, "clone", cwd=tmp_path)
    return tmp_path / "clone"


def commit(clone):
    identity = ("-c", "user.name=test", "-c", "user.email=test@localhost")
    options = ("--all", "--allow-empty", "--no-gpg-sign", "--message=Test")
    run("git", *identity, "commit", *options, cwd=clone)


def prepare_release(clone):
    """Commit the changelog's heading. `make qualify` has no results for that new commit."""
    changelog = clone / "CHANGELOG.md"
    changelog.write_text(changelog.read_text().replace("## Unreleased", f"## {__version__}"))
    commit(clone)


def refusal(clone):
    result = run("packaging/release", cwd=clone, check=False)
    assert result.returncode == 1
    assert not (clone / "dist").exists()
    return result.stderr


def test_uncommitted_change_and_version_without_a_changelog_section_are_refused(clone):
    (clone / "failoverd/__init__.py").write_text('__version__ = "99.0.0"\n')
    assert "M failoverd/__init__.py" in refusal(clone)
    commit(clone)
    assert '"## 99.0.0"' in refusal(clone)


@pytest.mark.campaign
def test_builds_that_differ_are_refused(clone):
    script = '#!/bin/sh\ncd "${0%/*}/.." && mkdir dist && pwd >dist/failoverd.txt\n'
    (clone / "packaging/build").write_text(script)
    prepare_release(clone)
    assert "two builds of this commit differ" in refusal(clone)


@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_release_has_four_packages_their_checksums_and_what_was_tested(clone):
    prepare_release(clone)
    run("packaging/release", cwd=clone)
    tested = (clone / "dist" / __version__ / "TESTED.txt").read_text()
    assert tested.count("Nothing was run on commit") == 2
    lines = run("sha256sum", "--check", "SHA256SUMS", cwd=clone / "dist" / __version__).stdout
    names = [line.partition(":")[0] for line in lines.splitlines()]
    assert sorted(Path(name).suffix for name in names) == [".deb", ".gz", ".rpm", ".whl"]
    assert all(__version__ in name for name in names)


@pytest.mark.campaign
@pytest.mark.timeout(900)
@pytest.mark.parametrize("source", ["wheel", "git"])
def test_installation_outside_the_checkout_runs_the_demo(clone, tmp_path, source):
    requirement = f"git+{clone.as_uri()}"
    if source == "wheel":
        run(sys.executable, "-m", "hatchling", "build", "--target=wheel", cwd=clone)
        (requirement,) = clone.glob("dist/*.whl")
    run(sys.executable, "-m", "venv", "venv", cwd=tmp_path)
    run("venv/bin/pip", "install", "--quiet", requirement, cwd=tmp_path)
    clone.rename(tmp_path / "moved")
    assert "of which lost: 0" in run("venv/bin/failoverd", "demo", cwd=tmp_path).stdout
