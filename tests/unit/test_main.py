"""The entry point refuses a Python that is too old, before any import that would fail there."""

import subprocess
import sys
import tomllib
from pathlib import Path

from failoverd.__main__ import OLDEST_PYTHON


def test_old_python_is_refused_with_the_required_version():
    script = "import sys, failoverd.__main__ as m; sys.version_info = (3, 9, 18); m.main()"
    result = subprocess.run(
        [sys.executable, "-c", script, "--version"], capture_output=True, text=True, check=False
    )
    assert result.returncode == 78
    assert result.stderr.startswith("failoverd needs Python 3.15 or later")


def test_oldest_python_is_the_one_that_the_package_declares():
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == ">={}.{}".format(*OLDEST_PYTHON)
