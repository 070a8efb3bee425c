"""The pytest plugin of `make qualify`, in a real pytest process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

INTERRUPTED_TEST = """
import subprocess, sys, pytest

@pytest.fixture
def lab(tmp_path, request):
    yield
    subprocess.run([sys.executable, "-m", "pytest", "test_short.py"], check=True)
    (request.config.rootpath / "directory exists").write_text(str(tmp_path.exists()))

def test_long(lab, tmp_path_factory):
    for later_run in range(1, 5):
        tmp_path_factory.getbasetemp().with_name(f"pytest-{later_run}").mkdir()
    raise KeyboardInterrupt
"""


@pytest.mark.long
def test_interrupted_test_keeps_its_directory_until_its_teardown(tmp_path):
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "test_long.py").write_text(INTERRUPTED_TEST)
    (tmp_path / "test_short.py").write_text("def test_short(tmp_path): pass")
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "PYTEST_DEBUG_TEMPROOT": str(tmp_path),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-p", "tests.qualify.plugin", "test_long.py"]
    command.append(f"--qualify-output={tmp_path / 'outcomes'}")
    subprocess.run(command, cwd=tmp_path, env=environment, timeout=60, check=False)
    assert (tmp_path / "directory exists").read_text() == "True"
