"""Stored journals of earlier schemas, and a small file system to run a journal on."""

import subprocess
import sys
from pathlib import Path

KEPT = Path(__file__).parent / "journals"
CHECKOUT = Path(__file__).parents[2]


def in_a_file_system(prepare, program, place):
    """Run a program on a file system mounted in a private namespace, without needing root."""
    script = f'{prepare} && exec "$0" -c "$1" "$2"'
    process = subprocess.run(
        ["unshare", "--map-root-user", "--mount", "sh", "-ec", script,
         sys.executable, program, str(place)],
        cwd=CHECKOUT, capture_output=True, text=True, timeout=100, check=False,
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "PYTHONPATH": str(CHECKOUT)},
    )  # fmt: skip
    assert process.returncode == 0, process.stderr
    return process.stdout
