"""Reads the constants of the watcher's script and runs its functions, as a host receives them."""

import re
import subprocess

from failoverd.host_program.program import shell_text, source

PARTS = (
    "observe",
    "lease",
    "vouch",
    "watcher",
    "watcher_expiry",
    "watcher_overload",
    "watcher_session",
    "watcher_starts",
)


def constant(name: str) -> float:
    """Return the number that the host program assigns to a variable outside its functions."""
    (value,) = re.findall(rf"^(?:\w+=\S* )*{name}=([0-9.]+)\s", source(), re.MULTILINE)
    return float(value)


def seconds(name: str) -> float:
    """Return a constant of the host program, which counts in centiseconds, in seconds."""
    return constant(name) / 100


def run_in_watcher(script: str) -> str:
    """Run a script after the watcher's definitions, and return its output."""
    text = "".join(map(shell_text, PARTS)) + script
    result = subprocess.run(["sh", "-c", text], capture_output=True, text=True, check=False)
    assert result.stderr == ""
    return result.stdout.strip()
