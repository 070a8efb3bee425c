"""When the watcher restarts a crashed primary by itself (rule 19)."""

import subprocess
from pathlib import Path

import pytest

from failoverd.host_program import program

SOURCE = Path(program.__file__).parent


def after_crash(settings: str, later: str) -> str:
    """Return the output of `later` in a watcher that has found its server gone at time 1000."""
    script = f"""
        for part in observe lease watcher watcher_overload watcher_starts; do
            . '{SOURCE}'/$part.sh
        done
        scan() {{ PROCESSES=; }}
        SERVER=0 PID_FILE_PID=0 CONTROL_STATE='in production' GATE_STATE=closed RESTARTS=yes
        PHASE=armed RENEWED=0 SUSPENDED=0 GONE=0 KILLED=0 CRASH_STARTS=0 EXITED=no WANTS_START=no
        NOW=1000 {settings}
        notice_exit
        {later}
    """
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True)
    assert result.stderr == ""
    return result.stdout


def wants_restart(settings: str, later: str = ":") -> bool:
    return after_crash(settings, f'{later}; ! has_crashed || echo "$WANTS_START"') == "yes\n"


@pytest.mark.parametrize(
    "obstacle", ["", "SERVER=", "GATE_STATE=open", "RESTARTS=no", "RENEWED=2000"]
)
def test_watcher_restarts_a_crashed_server_only_if_every_condition_holds(obstacle):
    assert wants_restart(obstacle, "NOW=2000; notice_exit") == (not obstacle)


def test_restart_is_immediate_if_the_daemon_was_already_missing():
    assert wants_restart("RENEWED=700")


@pytest.mark.parametrize(("settings", "due"), [("RENEWED=900", 1500), ("PHASE=released", 1250)])
def test_restart_waits_if_it_could_race_with_a_failover(settings, due):
    assert not wants_restart(settings, f"NOW={due - 1}; notice_exit")
    assert wants_restart(settings, f"NOW={due}; notice_exit")


def test_immediate_check_that_found_no_crash_is_repeated():
    no_crash = "event=unneeded first=1000; handle_start_event"
    assert not wants_restart("", no_crash)
    assert wants_restart("", f"{no_crash}; NOW=1050; notice_exit")


@pytest.mark.parametrize(
    ("change", "starts"),
    [("NOW=1140", True), ("NOW=1160", False), ("NOW=1140 RENEWED=1100", False), ("NOW=1500", True)],
)
def test_immediate_restart_is_put_off_if_it_is_late_or_the_daemon_returns(change, starts):
    peers_vouch = f"""
        report() {{ :; }}
        in_background() {{ echo "$1"; }}
        {change}
        notice_exit
        event=permitted first=$ID second=$NOW
        handle_start_event
    """
    assert ("permit_start" in after_crash("ID=lease DEADLINE=0", peers_vouch)) == starts
