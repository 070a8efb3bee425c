"""When the watcher restarts a crashed primary by itself (rule 19)."""

import subprocess
from pathlib import Path

import pytest

from failoverd.host_program import program

SOURCE = Path(program.__file__).parent


@pytest.mark.parametrize(
    "obstacle", ["", "SERVER=", "GATE_STATE=open", "RESTARTS=no", "RENEWED=2000"]
)
def test_watcher_restarts_a_crashed_server_only_if_every_condition_holds(obstacle):
    script = f"""
        for part in observe lease watcher watcher_overload watcher_starts; do
            . '{SOURCE}'/$part.sh
        done
        scan() {{ PROCESSES=; }}
        SERVER=0 PID_FILE_PID=0 CONTROL_STATE='in production' GATE_STATE=closed RESTARTS=yes
        PHASE=armed RENEWED=0 SUSPENDED=0 GONE=0 KILLED=0 CRASH_STARTS=0
        {obstacle}
        for NOW in 1000 2000; do notice_exit; done
        if has_crashed; then echo "$WANTS_START"; else echo no; fi
    """
    result = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True)
    assert (result.stdout.strip(), result.stderr) == ("no" if obstacle else "yes", "")
