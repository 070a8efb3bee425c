"""Follows a rolling restart to its end, and prints its progress and its verdict."""

import math

import click

from failoverd.cli.context import Context, fail
from failoverd.cli.following import DAEMON_IS_AWAY, exit_still_in_progress, status_despite_restart
from failoverd.cli.verification import print_verdict
from failoverd.cli.waiting import now_s, polls, wait_until
from failoverd.core.state.rolling_restart import PROGRAM_PLACEHOLDER
from failoverd.observability.documents import RollingRestartStatus, Status
from failoverd.text import shell_word, span
lazy from failoverd.cli.rolling_restart_program import Program
lazy from failoverd.cli.rolling_restart_reboot import monitor_advice

SETTLES_WITHIN_S = 30.0
"""How long the safeguards may take to return before the closing verdict is printed."""

DAEMON_RETURNS_WITHIN_S = 60.0
"""How long to keep following a rolling restart while the daemon does not answer."""


def is_active(rolling: RollingRestartStatus) -> bool:
    return rolling["step"] not in ("finished", "stopped")


def follow_restart(obj: Context, program: Program | None) -> None:
    """Print the progress until the rolling restart has finished. Exit with 1 if it stops."""
    if not obj.wait:
        click.echo("Accepted. To follow it: failoverd status --watch")
        return
    try:
        status, rolling = _wait_for_the_end(obj, program)
    except KeyboardInterrupt:
        if program is not None:
            program.cancel()
        fail("\nThe daemon continues the rolling restart. To stop it: failoverd restart --cancel")
    if rolling["step"] == "stopped":
        command = rolling["command"]
        if program is not None and program.text:
            command = command.removesuffix(PROGRAM_PLACEHOLDER) + shell_word(program.text)
        given = click.get_current_context().params
        for option in ("ssh-user", "reboot-timeout"):
            if value := given.get(option.replace("-", "_")):
                command += f" --{option} {shell_word(value)}"
        lines = (rolling["sentence"], status["headline"][1], f"To resume it: {command}")
        fail("\n".join(lines))
    if program is not None and program.reboots:
        _print_reboot_verdict(obj, status, rolling)
    else:
        click.echo(f"{rolling['sentence']} {status['primary']} is the primary.")
        print_verdict(obj)


def _passing_problems(status: Status) -> list[str]:
    """Return the problems that end by themselves once the safeguards have returned."""
    problems = status["verdict"]["problems"]
    return [p["kind"] for p in problems if p["level"] == "pending" or p["kind"] == "coverage"]


def _print_reboot_verdict(obj: Context, status: Status, rolling: RollingRestartStatus) -> None:

    click.echo(rolling["sentence"])
    if _passing_problems(status):
        status = wait_until(lambda: _status(obj), _passing_problems, SETTLES_WITHIN_S)
    click.echo(status["headline"][0])
    if set(rolling["done"]) == set(status["nodes"]):
        click.echo(monitor_advice(obj, status))


def _status(obj: Context) -> Status:
    return status_despite_restart(
        obj,
        DAEMON_RETURNS_WITHIN_S,
        lambda: click.echo(DAEMON_IS_AWAY),
        "The daemon is not answering, so there is no automatic failover. Start it, then"
        " repeat this command: systemctl start failoverd",
    )


class _Milestones:
    """Prints each host's return from its reboot, and the result of the switchover."""

    def __init__(self) -> None:
        self._rebooted_at: dict[str, float] = {}
        self._old_primary: str | None = None

    def note(self, status: Status, rolling: RollingRestartStatus) -> None:
        step, now = rolling["step"], now_s()
        if step == "rebooting" and rolling["awaits_client"]:
            self._rebooted_at.setdefault(rolling["remaining"][0], now)
        for node in list(self._rebooted_at):
            if step == "checking" or node in rolling["done"]:
                streams = " and streams" * (status["nodes"][node]["receiver"] == "streaming")
                duration = span(now - self._rebooted_at.pop(node))
                click.echo(f"{node} is back after {duration}{streams}.")
        if step == "switching":
            self._old_primary = rolling["remaining"][0]
        elif self._old_primary not in (None, status["primary"]) and is_active(rolling):
            self._old_primary, incident = None, status["last_incident"]
            outage_s = incident["outage_max_s"] if incident else None
            pause = f" It took over in at most {span(outage_s)}." if outage_s else ""
            click.echo(f"{status['primary']} is the primary.{pause}")


def _wait_for_the_end(obj: Context, program: Program | None) -> tuple[Status, RollingRestartStatus]:
    restart_id, printed_step, printed_detail = None, "", ""
    milestones = _Milestones()
    for status, _ in polls(lambda: _status(obj), obj.timeout_s or math.inf):
        rolling = status["rolling_restart"]
        if rolling is None or restart_id not in (None, rolling["id"]):
            fail("The rolling restart was cancelled or replaced. For details: failoverd status")
        milestones.note(status, rolling)
        if not is_active(rolling):
            return status, rolling
        restart_id = rolling["id"]
        if rolling["sentence"] != printed_step:
            printed_step, printed_detail = rolling["sentence"], ""
            click.echo(printed_step)
        if rolling["detail"] not in ("", printed_detail):
            printed_detail = rolling["detail"]
            click.echo(f"  {printed_detail}")
        if program is not None:
            program.take_turn(rolling)
    exit_still_in_progress()
