"""Setup keeps working if a package upgrade or downgrade removes its files while it runs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import failoverd

pytestmark = pytest.mark.long

REMOVED_DURING_SETUP = """
import shutil
from failoverd.cli.main import cli
from failoverd.host_program import program
from failoverd.setup.install import command
from failoverd.setup.scripts import read_scripts

def set_up(*_):
    program.utilities_for("")  # The inspection of the hosts begins with this.
    shutil.rmtree("failoverd")
    assert read_scripts("steps/start_gate.sh", "health/health_server.py")
    assert program.installed({}) and program.start_gate()
    return 0

command.set_up = set_up
cli(["-c", "config.yaml", "--socket", "control.sock", "setup"])
"""


@pytest.mark.campaign
def test_setup_has_its_scripts_and_ends_normally_after_its_files_are_removed(tmp_path):
    shutil.copytree(Path(failoverd.__file__).parent, tmp_path / "failoverd")
    result = subprocess.run(
        [sys.executable, "-c", REMOVED_DURING_SETUP],
        cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, "")
    assert not (tmp_path / "failoverd").exists()
