"""Asks pytest which tests exist."""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.qualify.units import QualifyError

PYTEST = (
    sys.executable, "-m", "pytest", "-p", "tests.qualify.plugin", "-p", "no:randomly",
    "-p", "no:cacheprovider", "--no-summary", "--tb=short", "--verbose",
)  # fmt: skip


def collect(arguments: Sequence[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the node ID of each test that the arguments select, with its xdist group."""
    with tempfile.NamedTemporaryFile("r") as output:
        command = [*PYTEST, "--collect-only", "-qqq", f"--qualify-output={output.name}", *arguments]
        run = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if run.returncode:
            raise QualifyError(f"pytest cannot list the tests:\n{run.stdout}{run.stderr}")
        return {test["node_id"]: test["xdist_group"] for test in map(json.loads, output)}


def files_collected_only_by_name(folder: Path) -> list[str]:
    """Return the files that have tests, although pytest passes over their names."""
    return [
        str(file)
        for file in sorted(folder.rglob("*.py"))
        if not (file.name.startswith("test_") or file.name.endswith("_test.py"))
        and re.search(r"^((async )?def test_|class Test[A-Z])", file.read_text(), re.MULTILINE)
    ]
