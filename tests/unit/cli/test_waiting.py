"""The output and exit status of every command that waits, for each way in which the wait can end.

The output is in waiting.txt. After adding a row or rewording a message, rewrite that file with
`python -m tests.unit.cli.test_waiting`, and review the difference.
"""

import ast
import re
from pathlib import Path

import click
import pytest

from failoverd.cli import waiting
from failoverd.cli.daemon_link import Link
from failoverd.cli.main import cli
from failoverd.cli.rolling_restart_program import Program
from failoverd.cli.rolling_restart_progress import follow_restart
from failoverd.cli.rolling_restart_reboot import why_not_ready
from failoverd.cli.verification import print_verdict
from tests.support.waiting_commands import Wait, transcript

TRANSCRIPTS = Path(__file__).with_name("waiting.txt")
REWRITE = "python -m tests.unit.cli.test_waiting"

NEEDS_DAEMON, SURVIVES_RESTART = (0, 4, 3, 3), (0, 4, 3, 0)
GOES_ON, ALWAYS_SUCCEEDS = (0, 0, 3, 3), (0, 0, 0, 0)
"""The exit statuses for success, a timeout, a lost daemon and a restarted daemon."""


def node(name, **fields):
    return {"nodes": {name: fields}}


def pending(command):
    return {"pending": {command: ["the effect is not seen"]}}


def problem(kind):
    problems = [
        {"kind": kind, "level": "pending", "subject": "", "sentence": "Soon.", "detail": ""}
    ]
    return {"verdict": {"problems": problems}, "headline": ["The early verdict.", ""]}


def rolling(step, **fields):
    restart = {"id": 1, "step": step, "sentence": f"The restart is {step}.", "detail": ""}
    restart |= {"remaining": ["pg2"], "done": [], "awaits_client": False, "awaits_program": False}
    return {"rolling_restart": restart | fields}


def blocked(since_s):
    block = {"advice": "Repair pg1.", "command": "", "retrying": False}
    return {"state": "blocked", "sentence": "Blocked.", "blocked": block, "since_s": since_s}


def copying(remaining_s):
    progress = {"phase": "copying", "activity": "Copying pg2", "remaining_s": remaining_s}
    progress |= {"done_bytes": 1024, "total_bytes": 4096, "rate_bytes_s": 100}
    return node("pg2", job="rejoining", job_detail="Copying pg2.", progress=progress)


FENCING = {"state": "fencing", "sentence": "Fencing pg1."}
FAILED_OVER = {"primary": "pg2", "sentence": "Watching pg2."}
STOPPED = node("pg2", job="quarantined")
DRILL = {"scheduled": {"obstacles": ["pg1 lags"]}}
PAUSED = {"state": "paused", "paused_by": "ann"}
WINDOW = {"until": 4e9, "wait": "", "pending": [], "commits_would_hang": False}
RELAXED = {"synchronous": {"relaxed_by": "ann", "relaxed_until": 4e9}}
HOLD = {"node": "pg1", "purpose": "restore", "phase": "held", "detached": ["pg2"]}
HELD = {"hold": HOLD | {"lacking_bytes": {}, "open_targets": [], "responder_closed": True}}
RESTORED = {"restore": {"adoptable": {"pg1": ""}}}
MOVED = node("pg2", changed={"data_dir": "its data directory has changed"})
REBUILT = node("pg2", last_rebuild={"succeeded": True, "sentence": "pg2 was rebuilt"})
NOT_PROBED = node("pg1", seen_s_ago=1000.0)
STARTING = {"state": "starting"}
ARMING = {"dead_man": {"armed": False, "phase": "arming", "arming": True}}
FAILURE = {"node": "pg2", "check": "ssh", "verdict": "fail", "sentence": "it is refused"}
FAILURE |= {"downgraded": False, "overdue": False}
PASS = FAILURE | {"verdict": "pass"}


def follow_reboot(obj):
    follow_restart(obj, Program(obj, "", {}, reboots=True))


def report_step(obj):
    program, step = Program(obj, "true", {}, reboots=False), rolling("program")["rolling_restart"]
    click.echo(f"The result counts: {program._report_result(step, '')}")


WAITS = (
    Wait("failover --yes", SURVIVES_RESTART, FENCING, FAILED_OVER),
    Wait("failover --yes  # blocked again", (1, 4, 3, 1), blocked(1000.0), blocked(0.0)),
    Wait("failover --yes --accept-loss 1MB --timeout 5  # for the daemon's own attempt",
         NEEDS_DAEMON, FENCING, FAILED_OVER, before=None),
    Wait("confirm-fenced pg1 --reason off --yes", SURVIVES_RESTART, FENCING, FAILED_OVER),
    Wait("fence pg2 --yes", SURVIVES_RESTART, node("pg2", job="owed_fence"), STOPPED),
    Wait("fence pg2 --yes  # for a probe of the stopped node", SURVIVES_RESTART,
         blocked(5.0) | node("pg2", job="quarantined", role="primary"), STOPPED),
    Wait("fence pg2 --yes  # for the daemon's own attempt", (0, 1, 3, 3), FENCING, STOPPED,
         before=None, is_refused_meanwhile=True),
    Wait("unfence pg1 --yes", SURVIVES_RESTART, {"state": "reverting"}),
    Wait("ack", SURVIVES_RESTART, FENCING, FAILED_OVER, blocked(5.0)),
    Wait("switchover --yes", SURVIVES_RESTART, FENCING, FAILED_OVER),
    Wait("switchover --yes --to pg1  # for the first probe of a host", GOES_ON,
         node("pg2", host="not_tried"), before=None),
    Wait("switchover --yes  # for a probe of the old primary", (0, 0, 3, 0),
         FAILED_OVER | node("pg1", up=False), FAILED_OVER),
    Wait("drill --yes", SURVIVES_RESTART, DRILL,
         {"timeline": 3, "plan_ended": "The drill is over."}),
    Wait("adopt pg2 --yes", NEEDS_DAEMON, {}, FAILED_OVER | node("pg2", role="primary")),
    Wait("adopt pg1 --yes --timeout 20  # for the recovery of a restored node", GOES_ON,
         HELD | {"diagnosis": "recovering"}, HELD, before=None),
    Wait("adopt pg1 --yes  # for the verdict after a restore", GOES_ON, problem("coverage"),
         before=RESTORED),
    Wait("rejoin pg2 --yes --timeout 20", SURVIVES_RESTART, copying(1.0)),
    Wait("rejoin pg2 --yes --timeout 20  # without a copy", SURVIVES_RESTART,
         node("pg2", job="rejoining", job_detail="pg2 runs as a standby on its own data"),
         node("pg2", job="rejoining", stands_by=True)),
    Wait("rebuild pg2 --yes --timeout 20", SURVIVES_RESTART, copying(60.0), REBUILT),
    Wait("accept pg2 --yes", NEEDS_DAEMON, MOVED, before=MOVED),
    Wait("pause", NEEDS_DAEMON, FENCING | {"paused_by": "ann"} | pending("pause"), PAUSED),
    Wait("pause  # for a later probe", NEEDS_DAEMON, PAUSED | NOT_PROBED, PAUSED),
    Wait("resume", NEEDS_DAEMON, pending("resume"), before=PAUSED),
    Wait("relax --for 1h", NEEDS_DAEMON, RELAXED | pending("relax"), RELAXED),
    Wait("maintenance on pg2", NEEDS_DAEMON,
         node("pg2", maintenance=WINDOW | {"pending": ["pg2 is synchronous"]}),
         node("pg2", maintenance=WINDOW)),
    Wait("maintenance on pg2  # behind a load balancer", NEEDS_DAEMON,
         node("pg2", maintenance=WINDOW | {"pending": ["pg2 is synchronous"]}),
         node("pg2", maintenance=WINDOW, has_responder=True)),
    Wait("maintenance on pg1 --restore", NEEDS_DAEMON, HELD | pending("hold"), HELD),
    Wait("maintenance off  # for the checks", GOES_ON, problem("starting"), before=PAUSED),
    Wait("maintenance off  # for a probe during a hold", GOES_ON, HELD | NOT_PROBED, before=None),
    Wait("restart --yes --timeout 20", SURVIVES_RESTART, rolling("restarting", detail="It stops."),
         rolling("finished")),
    Wait("restart --reboot  # for the verdict", (0, 0, 3, 0),
         rolling("finished") | problem("coverage"), rolling("finished"), None, part=follow_reboot),
    Wait("restart --reboot  # for a host's checks", ALWAYS_SUCCEEDS,
         {"readiness": {"checks": [FAILURE]}}, {"readiness": {"checks": [PASS]}}, None,
         part=lambda obj: click.echo(f"Failures: {why_not_ready(obj, 'pg2')}")),
    Wait("restart --run  # to report a result", ALWAYS_SUCCEEDS, rolling("program"), before=None,
         is_refused_meanwhile=True, part=report_step),
    Wait("set  # for the verdict", ALWAYS_SUCCEEDS, NOT_PROBED, before=None, part=print_verdict),
    Wait("setup  # for the daemon", SURVIVES_RESTART, STARTING, before=None,
         part=lambda obj: Link(obj).require("it starts the keeper")),
    Wait("add --verbose  # for the daemon", SURVIVES_RESTART, STARTING, before=None,
         part=lambda obj: Link(obj, verbose=True).start_copy("pg2")),
    Wait("add  # for a login with the new host key", (0, 1, 3, 3),
         node("pg2", host="misconfigured"), before=None, is_refused_meanwhile=True,
         part=lambda obj: Link(obj).start_copy("pg2")),
    Wait("remove  # for the dead-man switch", ALWAYS_SUCCEEDS, ARMING, before=None,
         part=lambda obj: Link(obj).settle()),
)  # fmt: skip

WITHOUT_WAIT = {
    "status", "list", "check", "diff", "report", "history", "explain", "reload", "grants", "schema",
    "host-program", "start-gate", "run", "keeper", "demo",
}  # fmt: skip


@pytest.mark.parametrize("wait", WAITS, ids=lambda wait: wait.line)
def test_wait_ends_with_its_exit_status_and_output(wait):
    exits, output = transcript(wait)
    assert exits == wait.exits, output
    title = output.partition("\n")[0]
    recorded = [t for t in TRANSCRIPTS.read_text().split("\n\n") if t.startswith(f"{title}\n")]
    assert output == "".join(recorded).rstrip(), f"if this output is right, run: {REWRITE}"


def test_every_command_that_waits_has_a_row():
    with_timeout = {
        name
        for name, command in cli.commands.items()
        if any("--timeout" in option.opts for option in command.params)
    }
    missing = (cli.commands.keys() - WITHOUT_WAIT | with_timeout) - {w.command for w in WAITS}
    assert not missing, "add a row to WAITS, or the command to WITHOUT_WAIT if it never waits"


def own_waits(source):
    """Yield the lines that sleep, read the monotonic clock, or ask the daemon in a `while` loop."""
    for item in ast.walk(ast.parse(source)):
        if isinstance(item, ast.Call):
            if re.fullmatch(r"(time\.)?sleep|(\w+\.)?monotonic", ast.unparse(item.func)):
                yield item.lineno
        elif isinstance(item, ast.While) and re.search(
            r"\b(ask|poll|status|statuses|with_primary)\(", ast.unparse(item)
        ):
            yield item.lineno


@pytest.mark.long
def test_no_command_has_a_polling_loop_of_its_own():
    loop = Path(waiting.__file__)
    assert list(own_waits("while not obj.status():\n    time.sleep(1)")) == [1, 2]
    places = [
        f"{path.name}:{line}"
        for path in sorted(set(loop.parent.rglob("*.py")) - {loop})
        for line in own_waits(path.read_text())
    ]
    assert not places, "wait with one of the functions that failoverd/cli/waiting.py names"


if __name__ == "__main__":
    TRANSCRIPTS.write_text("\n\n".join(transcript(wait)[1] for wait in WAITS) + "\n")
