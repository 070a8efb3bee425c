"""Shows the progress of a node's base backup or pg_rewind until it has finished."""

import math
import sys

import click

from failoverd.cli.context import Context, fail
from failoverd.cli.following import (
    DAEMON_RETURNS_WITHIN_S,
    exit_still_in_progress,
    status_despite_restart,
)
from failoverd.cli.waiting import POLL_S, now_s, polls
from failoverd.observability.documents import NodeStatus, Status
from failoverd.observability.progress import progress_bar
from failoverd.text import as_sentence, visible

WAITING = "Waiting for the daemon, which does not respond. The copy continues on the node's host."

HOST_RETURNS_WITHIN_S = 300.0
"""How long a command without --timeout waits for a host that has stopped responding."""

_SILENT = ("refused", "timed_out", "host_unreachable")

SLOW_POLL_S = 1.0
"""The polling interval during a long copy. The daemon updates the progress once a second."""

LINE_EVERY_S = 10.0
"""How often the progress is printed if the output is not a terminal."""


def follow_copy(
    obj: Context,
    node: str,
    *,
    is_rebuild: bool = False,
    verbose: bool = True,
    is_announced: bool = False,
) -> Status:
    """Show a node's progress while it is being made a standby, then return the cluster's status.

    Exit immediately with --no-wait, and with status 4 once --timeout has passed.

    `is_announced` means that the job's first message would only repeat the command's own.
    """
    if not obj.wait:
        sys.exit(0)
    display, reached_s = _Display(verbose=verbose, is_announced=is_announced), 0.0

    def read() -> Status:
        return status_despite_restart(obj, DAEMON_RETURNS_WITHIN_S, lambda: display.say(WAITING))

    try:
        for status, waited_s in polls(
            read, obj.timeout_s or math.inf, lambda now: _poll_s(now, node)
        ):
            if node not in status["nodes"]:
                fail(f"{node} is no longer in the configuration.")
            # Check for the rebuild's result, because an automatic rejoin may start right after a
            # failure.
            has_result = is_rebuild and status["nodes"][node]["last_rebuild"] is not None
            stands_by = status["nodes"][node]["stands_by"]
            if has_result or stands_by or status["nodes"][node]["job"] != "rejoining":
                return status
            display.show(status["nodes"][node])
            if status["nodes"][node]["host"] not in _SILENT or obj.timeout_s:
                reached_s = waited_s
            elif waited_s - reached_s > HOST_RETURNS_WITHIN_S:
                display.say(f"The host of {node} does not respond. The daemon keeps trying.")
                break
    except KeyboardInterrupt:
        display.say("The daemon continues the copy. To follow it: failoverd status --watch")
        raise
    finally:
        display.end_line()
    exit_still_in_progress()


def _poll_s(status: Status, node: str) -> float:
    """Return the time until the next poll. It is short only when the copy may be about to end."""
    progress = status["nodes"][node]["progress"]
    remaining_s = None if progress is None else progress["remaining_s"]
    return SLOW_POLL_S if remaining_s is not None and remaining_s > 5 else POLL_S / 2


class _Display:
    """Prints the progress of a base backup or rewind: one line per phase, and a progress bar.

    On a terminal, the bar is redrawn in place. Unless `verbose`, a later phase is named only once
    it has lasted for LINE_EVERY_S.
    """

    def __init__(self, *, verbose: bool, is_announced: bool = False) -> None:
        self._verbose, self._is_announced = verbose, is_announced
        self._phase, self._phase_since = "", 0.0
        self._redraws = sys.stdout.isatty()
        self._sentence = self._bar = self._request = ""
        self._printed_at = 0.0

    def say(self, sentence: str) -> None:
        if sentence != self._sentence:
            self.end_line()
            click.echo(visible(sentence))
        self._sentence = sentence

    def _name_phase(self, sentence: str) -> None:
        now = now_s()
        if sentence != self._phase:
            self._phase, self._phase_since = sentence, now
        is_first = self._sentence in ("", WAITING) and not self._is_announced
        if self._verbose or is_first or now - self._phase_since >= LINE_EVERY_S:
            self.say(sentence)

    def show(self, node: NodeStatus) -> None:
        progress, detail = node["progress"], node["job_detail"]
        if progress is None:
            if self._is_announced and not self._phase:
                self._phase, self._phase_since, self._request = detail, now_s(), detail
            is_repeated = detail == self._request and now_s() - self._phase_since < LINE_EVERY_S
            if detail and not is_repeated:
                self._name_phase(detail)
            return
        if progress["activity"]:
            self._name_phase(as_sentence(progress["activity"]))
        bar, now = progress_bar(progress), now_s()
        if self._redraws and bar != self._bar and (self._verbose or progress["done_bytes"]):
            click.echo(f"\r{bar.ljust(len(self._bar))}", nl=False)
            self._bar = bar
        elif (
            not self._redraws and progress["done_bytes"] and now - self._printed_at >= LINE_EVERY_S
        ):
            click.echo(bar)
            self._printed_at = now

    def end_line(self) -> None:
        if self._bar:
            click.echo()
        self._bar = ""
