"""Follows a procedure that the daemon carries out, and describes its result.

The daemon journals and carries out each command. The CLI only sends it and shows the progress, so
it can be interrupted at any time.
"""

import sys
from collections.abc import Callable
from typing import NoReturn

import click

from failoverd.cli.context import EXIT_TIMED_OUT, EXIT_UNREACHABLE, Context, fail
from failoverd.cli.waiting import now_s, polls
from failoverd.observability.documents import Status
from failoverd.observability.node_table import node_state
from failoverd.observability.step_lines import to_do_lines

SWITCHOVER_S = 300.0
DAEMON_RETURNS_WITHIN_S = 120.0
"""How long to wait for a daemon that has stopped responding, as it does while it restarts."""

DAEMON_IS_AWAY = "The daemon is not answering. Waiting for it to return."


def follow(
    obj: Context, over: Callable[[Status], bool], timeout_s: float | None = None, *, node: str = ""
) -> Status:
    """Poll the cluster's status and print progress until `over(status)` is true.

    Return the last status, or exit with status 4 on a timeout. If `timeout_s` is None, the
    command's --timeout applies, and --no-wait exits immediately. The daemon may restart meanwhile.

    With `node`, only that node's progress is printed. What the status says about the others may
    predate the command, and is not what the command verifies.
    """
    if timeout_s is None and not obj.wait:
        sys.exit(0)
    printed: set[str] = set()
    printed_to_do = ""
    limit_s = timeout_s or obj.timeout_s
    reader = StatusReader(obj, limit_s)
    for status, _ in polls(reader.read, limit_s):
        progress = [status["nodes"][node]["job_detail"]] if node else _progress(status)
        for sentence in filter(None, progress):
            if sentence not in printed:
                click.echo(sentence)
                printed.add(sentence)
        to_do = "\n".join(to_do_lines(status)) if status["blocked"] and not node else ""
        if to_do and to_do != printed_to_do:
            click.echo(to_do)
            printed_to_do = to_do
        if not reader.is_restarting and over(status):
            return status
    exit_still_in_progress()


def _progress(status: Status) -> list[str]:
    details = (node["job_detail"] for node in status["nodes"].values())
    # A primary that is merely known, as after an undone failover, is not announced.
    is_unverified = status["state"] == "watching" and status["diagnosis"] not in SERVES
    return ["" if is_unverified else status["sentence"], *details, *drill_notes(status)]


def exit_still_in_progress() -> NoReturn:
    fail("Still in progress. To follow it: failoverd status --watch", EXIT_TIMED_OUT)


class StatusReader:
    """Reads the status of a procedure that the daemon resumes from its journal after a restart."""

    def __init__(self, obj: Context, limit_s: float, last: Status | None = None) -> None:
        self._obj, self._deadline, self._last = obj, now_s() + limit_s, last
        self.is_restarting = False
        """Whether the daemon was away, and has not resumed its work yet."""

    def read(self) -> Status:
        """Return the status. If the daemon stays away, print what it last reported, and exit."""
        within_s = min(DAEMON_RETURNS_WITHIN_S, self._deadline - now_s())
        status = _await_daemon(self._obj, within_s, self._announce)
        if isinstance(status, str):
            if self._last is not None:
                click.echo(_last_seen_text(self._last), err=True)
            status = self._obj.status()  # Its exit status tells a stopped daemon from a hung one.
        self.is_restarting &= status["state"] == "starting"
        self._last = status
        return status

    def _announce(self) -> None:
        self.is_restarting = True
        click.echo(DAEMON_IS_AWAY)


def _last_seen_text(status: Status) -> str:
    lines = [f"The final result is not known. The daemon last reported: {status['sentence']}"]
    lines += (
        f"  {name}: {node_state(node)}"
        for name, node in status["nodes"].items()
        if node["job"] != "ok"
    )
    return "\n".join(lines)


def status_despite_restart(
    obj: Context, within_s: float, announce: Callable[[], None], failure: str = ""
) -> Status:
    """Return the cluster's status, waiting for a daemon that is being restarted.

    `announce` is called before waiting. If the daemon does not return in time, exit with status 3,
    and print `failure` or else the last error.
    """
    status = _await_daemon(obj, within_s, announce)
    if isinstance(status, str):
        fail(failure or status, EXIT_UNREACHABLE)
    return status


def _await_daemon(obj: Context, within_s: float, announce: Callable[[], None]) -> Status | str:
    """Return the cluster's status, or the last error if the daemon does not give it in time."""
    error = ""
    for status, _ in polls(obj.poll, within_s):
        if not isinstance(status, str):
            return status
        if not error:
            announce()
        error = status
    return error


def drill_notes(status: Status) -> list[str]:
    """Return a sentence that says what a drill is waiting for, if it is waiting."""
    plan = status["scheduled"]
    why = "; ".join(plan["obstacles"]) if plan else ""
    return [f"The drill is waiting to switch back, because {why}"] if why else []


SERVES = frozenset({"healthy", "read_only", "sync_blocked"})
"""The diagnoses which mean that the primary is running and accepts connections."""


def current_state(primary: str, now: Status) -> str:
    """Describe the primary after a failover attempt that did not replace it."""
    if now["diagnosis"] in SERVES:
        return f"{primary} is still the primary."
    to_do = to_do_lines(now) or ["To follow it: failoverd status"]
    return "\n".join([f"{primary} is not working and has not been replaced.", *to_do])


def is_retrying(now: Status) -> bool:
    """Return whether the daemon is retrying the step at which a failover was blocked."""
    block = now["blocked"]
    return bool(block and block["retrying"])


def is_blocked(now: Status) -> bool:
    """Return whether the failover is blocked, and the daemon is not retrying it right now."""
    return now["state"] == "blocked" and not is_retrying(now)


def was_reverted(now: Status) -> bool:
    """Return whether a failover attempt has ended with a working primary or in a blocked state."""
    return is_blocked(now) or (now["state"] == "watching" and now["diagnosis"] in SERVES)


def over_since(accepted_at: float) -> Callable[[Status], bool]:
    """Return a function that tells from a cluster's status whether a command has finished.

    It has finished when the cluster is back to normal monitoring or is in a blocked state. A
    blocked state that began before `accepted_at` does not count, because the daemon has yet to
    retry.
    """

    def over(now: Status) -> bool:
        if is_blocked(now):
            return bool(now["since_s"] <= now_s() - accepted_at)
        return now["state"] == "watching" or (now["state"] == "paused" and bool(now["hold"]))

    return over


def result(after: Status, *, has_followed: bool = True) -> str:
    """Return the last failover's outage and data loss, and then the cluster's verdict.

    While a failover is blocked, the details explain the verdict, so they follow it.
    """
    verdict, details = verdict_text(after, has_followed=has_followed), after["details"]
    return "\n".join([verdict, *details] if after.get("blocked") else [*details, verdict])


def verdict_text(status: Status, *, has_followed: bool = False) -> str:
    """Return the verdict, followed by the steps if it asks for the operator.

    `follow` prints the steps of a blocked failover, so they are not repeated after it.
    """
    headline = status["headline"][0]
    needs_operator = status["verdict"]["needs_operator"]
    needs_steps = needs_operator and not (has_followed and status["blocked"])
    return "\n".join([headline, *(to_do_lines(status) if needs_steps else ())])
