"""`failoverd status --watch`.

On a terminal, it redraws a single screen. In a pipe it prints a block for each change, or a line
with `--json`. If the daemon does not respond, it keeps retrying.
"""

import json
import math
import os
import shutil
import sys
from collections.abc import Sequence
from datetime import datetime
from typing import Any

import click

from failoverd.cli.client import TimedOut, Unreachable, ask
from failoverd.cli.context import Context
from failoverd.cli.status import status_screen
from failoverd.cli.waiting import polls
from failoverd.observability.documents import Status
from failoverd.text import visible

EVERY_S = 0.5
SHOWN_EVENTS = 10
HOME, CLEAR_LINE, CLEAR_BELOW = "\x1b[H", "\x1b[K", "\x1b[J"
ENTER_FULL_SCREEN, LEAVE_FULL_SCREEN = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"

VOLATILE_KEYS = frozenset(
    {
        "since_s",
        "seen_s_ago",
        "retry_in_s",
        "rejoin_in_s",
        "in_s",
        "cooldown_remaining_s",
        "lag_bytes",
        "lag_s",
        "replay_lag_bytes",
        "writes_down_s",
        "write_outage",
        "lsn",
        "start",
        "end",
        "exclusive_bytes",
        "dropped_bytes",
        "used_bytes",
        "room_bytes",
        "flush_s",
        "headline",
        "details",
        "pending",
        "problems",
    }
)
"""The status fields that change constantly, such as lag.

When `status --watch` writes to a pipe, a change in only these fields prints nothing.
"""

Seen = tuple[list[Status], list[dict[str, Any]]]
"""The statuses of the clusters, and the recent events, oldest first."""


def watch(obj: Context, *, as_json: bool) -> None:
    """Show the status continuously until interrupted."""
    try:
        if as_json or not sys.stdout.isatty():
            _watch_in_pipe(obj, as_json=as_json)
        else:
            _watch_on_terminal(obj)
    except KeyboardInterrupt:
        return
    except BrokenPipeError:
        # The reader has exited. Redirect the output so that the final flush cannot fail.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _fetch(obj: Context) -> Seen | str:
    """Return the statuses and recent events, or an error message."""
    try:
        _, body = ask(obj.daemon, "GET", "/api/v1/clusters")
        _, recent = ask(obj.daemon, "GET", "/api/v1/events", accept="application/json")
    except Unreachable as error:
        return obj.why_unreachable(error)
    except TimedOut as error:
        return str(error)
    statuses = [item for item in body["clusters"] if obj.wanted in (None, item["cluster"])]
    if not statuses:
        return f"unknown cluster {obj.wanted}"
    names = {item["cluster"] for item in statuses}
    return statuses, [item for item in recent["events"] if item["cluster"] in names]


def _watch_in_pipe(obj: Context, *, as_json: bool) -> None:
    printed: Any = None
    for seen, _ in polls(lambda: _fetch(obj), math.inf, EVERY_S):
        stable = seen if isinstance(seen, str) else [_at_rest(item) for item in seen[0]]
        if stable != printed:
            printed = stable
            click.echo(_format_update(seen, as_json=as_json))
            sys.stdout.flush()


def _format_update(seen: Seen | str, *, as_json: bool) -> str:
    if as_json:
        document = {"error": seen} if isinstance(seen, str) else {"clusters": seen[0]}
        return json.dumps(document)
    at = _now()
    if isinstance(seen, str):
        return f"{at}  {seen}\n"
    return f"{at}\n" + "\n\n".join(status_screen(item) for item in seen[0]) + "\n"


def _at_rest(value: Any) -> Any:
    """Return the status data without the keys that change on every poll, for comparison."""
    match value:
        case dict():
            return {
                k: _at_rest(v) for k, v in value.items() if k not in VOLATILE_KEYS | {"outlook"}
            }
        case list():
            return [_at_rest(item) for item in value]
        case _:
            return value


def _watch_on_terminal(obj: Context) -> None:
    write = sys.stdout.write
    write(ENTER_FULL_SCREEN)
    try:
        for seen, _ in polls(lambda: _fetch(obj), math.inf, EVERY_S):
            size = shutil.get_terminal_size()
            write(frame(seen, _now(), size.columns, size.lines))
            sys.stdout.flush()
    finally:
        write(LEAVE_FULL_SCREEN)
        sys.stdout.flush()


def frame(seen: Seen | str, at: str, columns: int, lines: int) -> str:
    """Return one screen of `status --watch`: the clusters, then as many events as fit."""
    head = f"failoverd  {at}  (Ctrl-C to quit)"
    if isinstance(seen, str):
        body = seen.splitlines()
    else:
        body = "\n\n".join(status_screen(item) for item in seen[0]).splitlines()
        room = max(0, lines - len(body) - 5)
        body += _events(seen[1], min(SHOWN_EVENTS, room))
    text = [head, "", *body][: max(1, lines - 1)]
    return HOME + "".join(f"{_fit(line, columns)}{CLEAR_LINE}\r\n" for line in text) + CLEAR_BELOW


def _events(events: Sequence[dict[str, Any]], room: int) -> list[str]:
    if not events or room < 1:
        return []
    shown = [
        f"  {event['at'][11:23]}  {event['cluster']}  {event['state']:<11} {event['sentence']}"
        for event in reversed(events[-room:])
    ]
    return ["", "events, newest first (UTC):", *shown]


def _fit(line: str, columns: int) -> str:
    line = visible(line)
    return line if len(line) <= columns else line[: max(0, columns - 1)] + "…"


def _now() -> str:
    return datetime.now().astimezone().strftime("%H:%M:%S")  # noqa: TID251 - for people to read
