"""The host program applies logind's rules for killing a user's processes at logout."""

import subprocess

import pytest

from failoverd.host_program.program import shell_files

FUNCTIONS = shell_files()["readiness"].read_text()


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
def test_watcher_is_not_started_where_logind_would_kill_it(setting):
    verbs = shell_files()["dead_man"].read_text()
    surroundings = f"""
        FD_program=: DATA=/data HOST_STATE=/state AS_WATCHER=
        sed() {{ echo 1500; }}; id() {{ echo postgres; }}
        timeout() {{ echo KillUserProcesses={setting}; }}
        not_done() {{ echo "$*"; exit; }}
        in_quotes() {{ :; }}; setsid() {{ cat; }}; wait_for() {{ echo started; }}
    """
    script = f"{FUNCTIONS}\n{verbs}\n{surroundings}\nstart_watcher"
    reply = subprocess.run(["sh"], input=script, capture_output=True, text=True, check=True).stdout
    assert reply.startswith("not_armed logind would kill" if setting == "yes" else "started")
