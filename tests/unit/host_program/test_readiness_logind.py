"""The host program applies logind's rules for killing a user's processes at logout."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from failoverd import host_program
from failoverd.host_program.program import program

FUNCTIONS = (Path(host_program.__file__).parent / "readiness.sh").read_text()


@pytest.mark.parametrize(
    ("user", "properties", "is_killed"),
    [
        ("postgres", "", False),
        ("postgres", "KillUserProcesses=no\n", False),
        ("postgres", "KillUserProcesses=yes\n", True),
        ("root", "KillUserProcesses=yes\n", False),
        ("postgres", "KillUserProcesses=yes\nKillExcludeUsers=root postgres\n", False),
        ("postgres", "KillUserProcesses=yes\nKillExcludeUsers=postgres2\n", True),
        ("postgres", "KillUserProcesses=yes\nKillOnlyUsers=alice\n", False),
        ("postgres", "KillUserProcesses=no\nKillOnlyUsers=alice postgres\n", True),
    ],
)
def test_logind_kills_according_to_its_three_settings(user, properties, is_killed):
    command = ["sh", "-uc", f"{FUNCTIONS}\nlogind_kills {user}"]
    result = subprocess.run(command, input=properties, text=True, check=False)
    assert result.returncode == (0 if is_killed else 1)


@pytest.mark.parametrize("setting", ["yes", "no"])
def test_dead_man_switch_is_not_armed_where_logind_would_kill_its_watcher(tmp_path, setting):
    arguments = {
        "verb": "dead_man_arm", "nonce": "n", "port": "5432", "data_dir": str(tmp_path),
        "sent": "1", "ttl": "500", "hold": "500", "standbys": "pg2",
    }  # fmt: skip
    session = "sed() { echo 1500; }; id() { echo postgres; }\n"
    logind = f"timeout() {{ echo KillUserProcesses={setting}; }}\n"
    script = (session + logind).encode() + program(arguments)
    reply = subprocess.run(["sh"], input=script, capture_output=True, check=False).stdout
    assert (b"verdict=not_armed\nreason=logind would kill" in reply) == (setting == "yes")
