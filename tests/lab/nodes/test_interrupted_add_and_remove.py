"""Kill the command or the daemon at each step of `add` and `remove`. A rerun must finish the job.

`make every-step` runs every step. `EVERY_STEP_FROM`, `EVERY_STEP_STRIDE` and `EVERY_STEP_SECONDS`
select a part.
"""

import itertools
import os
import shutil
import signal
import sys
import time
from pathlib import Path

import pytest

from tests.lab.harness import python_tree
from tests.lab.harness.faults.journal_writes import KILL_BEFORE, intercept_journal_write
from tests.lab.harness.hosts.host import signal_all
from tests.lab.harness.operators.add_and_remove import Growing, our_files, slots
from tests.lab.harness.programs import interrupted_command

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(7200)]

PROGRAM = Path(interrupted_command.__file__).read_text()
ADD, REMOVE = "add pg3 --yes", "remove pg3 --yes"
STRIDES = {"command": 1, "daemon": 3, "journal": 1}
"""A killed daemon takes seconds to start again, so it also misses the calls that follow."""


def run_while_restarting_daemon(operator, command):
    """Run a command, and start the daemon again if it dies, as systemd would."""
    monitor, process = operator.monitor, operator.starts(command)

    def is_over():
        if monitor.daemons[-1].exit_status is not None:
            monitor.start_daemon()
        return process.poll() is not None and bool(monitor.status())

    monitor.wait_until(is_over, 200, f"{command} has ended")
    output = process.communicate()[0]
    assert "Traceback" not in output, output
    return process.returncode, output


def at_call(operator, words, number, *, kills_daemon):
    victim = operator.monitor.daemons[-1].pid if kills_daemon else 0
    command = f"{python_tree.PYTHON} /tmp/interrupted.py {number} {victim} {words}"
    status, output = run_while_restarting_daemon(operator, command)
    return interrupted_command.KILLED in output, status


def at_journal_write(operator, words, number):
    monitor, pid = operator.monitor, operator.monitor.daemons[-1].pid
    strace = intercept_journal_write(monitor, pid, KILL_BEFORE, number)
    status, _ = run_while_restarting_daemon(operator, f"failoverd {words}")
    signal_all(monitor, "strace", signal.SIGKILL)
    strace.communicate(timeout=10)
    if monitor.daemons[-1].exit_status is not None:
        monitor.start_daemon()
    return monitor.daemons[-1].pid != pid, status


INTERRUPTIONS = {
    "command": lambda *point: at_call(*point, kills_daemon=False),
    "daemon": lambda *point: at_call(*point, kills_daemon=True),
    "journal": at_journal_write,
}
"""The ways to interrupt a command.

Each function runs the command, and returns whether the kill point was reached and the exit status.
"""


@pytest.mark.parametrize("kind", INTERRUPTIONS)
def test_rerun_finishes_add_and_remove_after_a_kill_at_every_step(lab, kind):
    operator, interrupt = Growing(lab, empty=2), INTERRUPTIONS[kind]
    pg1, pg2, pg3 = lab.servers
    operator.sets_up("pg1", more="    synchronous: managed\n")
    operator.runs("failoverd add pg2 --yes")
    lab.monitor.run(["tee", "/tmp/interrupted.py"], input=PROGRAM)
    files = [operator.config, lab.monitor.etc / "known_hosts"]
    files += [server.data / "pg_hba.conf" for server in (pg1, pg2)]
    before = [file.read_text() for file in files]
    ledger = lab.app.start_ledger([pg1, pg2], rate=5)
    until = time.monotonic() + float(os.environ.get("EVERY_STEP_SECONDS", "inf"))
    first = int(os.environ.get("EVERY_STEP_FROM", "0")) + 1
    stride = int(os.environ.get("EVERY_STEP_STRIDE", STRIDES[kind]))
    for number in itertools.count(first, stride):
        in_add, add_status = interrupt(operator, ADD, number)
        operator.sees(operator.status, "the daemon answers")
        if add_status != 0:  # A command that reports success must not need a rerun.
            operator.runs(f"failoverd {ADD}")
        assert pg3.sql("select status from pg_stat_wal_receiver") == "streaming"
        assert slots(pg1) == ["pg2", "pg3"]
        assert list((pg3.home / ".failoverd/gate").rglob("main"))

        in_remove, remove_status = interrupt(operator, REMOVE, number)
        operator.sees(operator.status, "the daemon answers")
        if remove_status != 0:
            rerun = operator.types(f"failoverd {REMOVE}")
            assert rerun.returncode == 0, rerun
        assert (slots(pg1), our_files(pg3), pg3.postmaster) == (["pg2"], [], None)
        assert [file.read_text() for file in files] == before
        assert list(operator.status()["nodes"]) == ["pg1", "pg2"]
        assert not (lab.monitor.etc / "unfinished.json").exists()
        assert "pg3" not in (lab.monitor.etc / "setup.json").read_text()
        shutil.rmtree(pg3.data)
        sys.stdout.write(
            f"{kind} {number}: in add {in_add} (exit status {add_status}),"
            f" in remove {in_remove} (exit status {remove_status})\n"
        )
        assert number > 3 or (in_add and in_remove)
        if not (in_add or in_remove) or time.monotonic() > until:
            break
    operator.sees(lambda: operator.is_protected("pg2"), "the cluster is protected")
    assert (pg1.timeline, ledger.check(pg1, enough=5).lost) == (1, ())
