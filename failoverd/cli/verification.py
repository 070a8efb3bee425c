"""Wait until a probe that was made after a command shows the command's effect."""

import sys
from collections.abc import Callable, Sequence

import click

from failoverd.cli.context import EXIT_TIMED_OUT, Context, fail
from failoverd.cli.following import DAEMON_RETURNS_WITHIN_S, StatusReader, verdict_text
from failoverd.cli.waiting import QUIET_S, polls, wait_until
from failoverd.observability.documents import Status

VERIFY_S = 30.0
VERDICT_S = 10.0
FIRST_PROBE_S = 15.0

Missing = Callable[[Status], Sequence[str]]
"""A function that returns the effects of a command that a status does not show."""


def pending(command: str) -> Missing:
    """Return a function that reads a command's pending effects from the status."""
    return lambda status: status["pending"][command]


def await_names(obj: Context, status: Status) -> Status:
    """Wait briefly for a new primary to name the unlogged tables that its promotion has emptied."""

    def is_unnamed(now: Status) -> bool:
        incident = now.get("last_incident")
        return incident is not None and incident.get("awaits_names", False)

    if not (is_unnamed(status) and any(n["job"] == "equipping" for n in status["nodes"].values())):
        return status
    return next((now for now, _ in polls(obj.status, VERDICT_S) if not is_unnamed(now)), status)


def verify(obj: Context, missing: Missing) -> Status:
    """Return the first status that shows all effects of the command that was just accepted.

    After --timeout, exit with status 4 and say what is missing. --no-wait exits immediately.
    """
    if not obj.wait:
        click.echo("Accepted. To see the effect: failoverd status")
        sys.exit(0)
    reasons = announced = ""
    for status, waited_s in polls(obj.status, obj.timeout_s):
        reasons = "; ".join(missing(status) or _missing_probe(status, waited_s))
        if not reasons:
            return status
        if QUIET_S <= waited_s < obj.timeout_s and reasons != announced:
            click.echo(f"Waiting: {reasons}")
            announced = reasons
    fail(
        f"Accepted, but not in effect: {reasons}\n"
        "The request still stands. To follow it: failoverd status --watch",
        EXIT_TIMED_OUT,
    )


def warn_of_rejoins(status: Status) -> None:
    """Warn of each rejoin or rebuild, because its host carries on with it during a pause."""
    for name, node in status["nodes"].items():
        if status["paused_by"] and node["job"] == "rejoining":
            click.echo(
                f"A rejoin or rebuild may still stop {name}, replace its data and start it."
                " A pause does not interrupt it.",
                err=True,
            )


def await_host_probes(obj: Context) -> Status:
    """Give a daemon that has just started or reloaded time to probe the running servers' hosts."""

    def missing(status: Status) -> list[str]:
        if status["state"] == "starting" and status["primary"]:  # It has resumed from its journal.
            return ["the daemon is starting"]
        return [
            f"the host of {name} is being probed"
            for name, node in status["nodes"].items()
            if node["host"] == "not_tried" and node["up"]
        ]

    return wait_until(obj.status, missing, FIRST_PROBE_S if obj.wait else 0.0, announces=True)


def await_rejoined(obj: Context, node: str, last: Status | None = None) -> Status:
    """Give the daemon time to probe a node that has just rejoined, and still seems to be down."""

    def missing(status: Status) -> list[str]:
        is_down = node in status["nodes"] and not status["nodes"][node]["up"]
        return [f"{node} is being probed"] if is_down else []

    reader = StatusReader(obj, DAEMON_RETURNS_WITHIN_S, last)
    return wait_until(reader.read, missing, VERDICT_S, announces=True)


def await_checks(obj: Context) -> Status:
    """Return the status once its verdict no longer depends on running checks, or at --timeout."""

    def missing(status: Status) -> list[str]:
        kinds = {problem["kind"] for problem in status["verdict"]["problems"]}
        return ["the checks are running"] if kinds == {"starting"} else []

    return wait_until(obj.status, missing, obj.timeout_s, announces=True)


def print_verdict(obj: Context) -> None:
    """End a successful command with the verdict of a later probe. The exit status is unaffected."""
    for status, waited_s in polls(obj.poll, VERDICT_S):
        if not isinstance(status, str) and not _missing_probe(status, waited_s):
            click.echo(verdict_text(status))
            return
    click.echo("The cluster has not been probed since. To see its state: failoverd status")


def _missing_probe(status: Status, waited_s: float) -> list[str]:
    primary = status["primary"]
    if primary is None or primary not in status["nodes"]:
        return []
    age_s = status["nodes"][primary]["seen_s_ago"]
    is_later = age_s is not None and age_s < waited_s
    return [] if is_later else [f"{primary} has not been probed since the command"]
