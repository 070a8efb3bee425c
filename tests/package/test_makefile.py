"""The Makefile tells a user with an old Python what to do, and that advice works."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]


def make(directory, *arguments):
    command = ["make", "--silent", "-f", ROOT / "Makefile", "-C", directory, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


def test_old_python_is_refused_with_the_command_to_run(tmp_path):
    for name in ("requirements.lock", "pyproject.toml"):
        (tmp_path / name).touch()
    result = make(tmp_path, "PYTHON=false", "demo")
    assert result.returncode != 0
    assert "Then run: make PYTHON=python3.15 demo" in result.stderr
    assert not (tmp_path / ".venv").exists()


def test_chosen_python_is_not_taken_for_the_one_with_the_build_tools(tmp_path):
    build = tmp_path / "packaging/build"
    build.parent.mkdir()
    build.write_text('#!/bin/sh\necho "${PYTHON:-unset}"\n')
    build.chmod(0o755)
    result = make(tmp_path, "--old-file=.venv/ready", f"PYTHON={sys.executable}", "package")
    assert result.stdout == "unset\n", result.stderr
