"""Plays a command that waits against a scripted daemon, in virtual time, and records its output."""

import contextlib
import io
import itertools
import json
import re
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from failoverd.cli import client
from failoverd.cli.client import Unreachable
from failoverd.cli.context import QUERIES, Context
from failoverd.cli.main import cli
from failoverd.observability.status_document import status_document
from tests.support.builders import watching

ENDINGS = ("success", "timeout", "lost daemon", "restarted daemon")
LOST_AT_S, BACK_AT_S, DONE_AT_S = 1.0, 2.0, 4.0
OVERSLEEP_S = 1e-6
"""Keeps the virtual clock off the exact limits, where rounding would decide, as a real one is."""

PREVIOUS_RELEASE = json.loads(
    (Path(__file__).parents[1] / "compatibility/outputs.json").read_text()
)


@dataclass(frozen=True)
class Wait:
    """One wait of a command. `before`, `during` and `after` override fields of a healthy status."""

    line: str
    """The command line. A remark after `#` tells several waits of one command apart."""
    exits: tuple[int, int, int, int]
    """The exit status for each of the ENDINGS."""
    during: dict
    after: dict = field(default_factory=dict)
    before: dict | None = field(default_factory=dict)
    """The status until the daemon accepts the command, or None if the wait comes before that."""
    is_refused_meanwhile: bool = False
    part: Callable[[Context], object] | None = None
    """What to run instead of the whole command, if that needs real hosts."""

    @property
    def command(self):
        return self.line.split()[0]


def _merged(document, changes):
    merged = dict(document)
    for key, value in changes.items():
        is_nested = value and isinstance(value, dict) and isinstance(document.get(key), dict)
        merged[key] = _merged(document[key], value) if is_nested else value
    return merged


def healthy_status(**changes):
    """Return a real status of pg1 and pg2, but with fixed sentences, and with these changes."""
    daemon = watching()
    status = status_document("main", daemon.machine, daemon.now, daemon.policy)
    fixed = {
        "sentence": "Watching pg1.",
        "diagnosis_sentence": "It is healthy.",
        "headline": ["The verdict.", "The forecast."],
        "details": [],
        "verdict": {"level": "well", "problems": []},
        "outlook": {"would": "promote pg2", "why": "it streams", "obstacles": []},
    }
    return _merged(_merged(status, fixed), changes)


def as_previous_release(document, where=""):
    """Return a status without the fields that were added after the previous release."""
    if isinstance(document, list | tuple):
        return [as_previous_release(item, where) for item in document]
    if not isinstance(document, dict):
        return document
    return {
        key: as_previous_release(value, f"{where}{key}.")
        for key, value in document.items()
        if f"{where}{key}".replace("pg2", "pg1") in PREVIOUS_RELEASE["status"]
    }


class _ScriptedDaemon:
    """The daemon's API and the command's clock."""

    def __init__(self, wait, ending, statuses):
        self.wait, self.ending = wait, ending
        self.before, self.during, self.after = statuses
        self.now, self.intervals = 0.0, {}
        self.began_at = 0.0 if wait.before is None else None

    def sleep(self, seconds):
        self.intervals[seconds] = None
        self.now += seconds + OVERSLEEP_S
        assert self.now < 10_000, f"the wait has no limit: {self.wait.line}"

    def ask(self, _daemon, method, where, *_, **__):
        status, route = self._status(), where.rpartition("/")[2]
        if method == "GET":
            documents = {"clusters": {"clusters": [status]}, "main": status}
            return (200, documents[route]) if route in documents else (404, "")
        if route in QUERIES:
            plan = {"nodes": ["pg2"], "steps": [], "primary_by": None, "resumes": False}
            plan |= {"reboots": False, "warnings": []}
            return 200, {"refused": None, **plan, **status.get("readiness", {"checks": []})}
        if self.wait.is_refused_meanwhile and status is self.during:
            return 409, {"ok": False, "message": "the daemon is busy"}
        self.began_at = self.now if self.began_at is None else self.began_at
        return 200, {"ok": True}

    def _status(self):
        if self.began_at is None:
            return self.before
        waited_s = self.now - self.began_at
        back_at_s = {"lost daemon": float("inf"), "restarted daemon": BACK_AT_S}.get(self.ending, 0)
        if LOST_AT_S <= waited_s < back_at_s:
            raise Unreachable("no daemon answers")
        return self.during if self.ending == "timeout" or waited_s < DONE_AT_S else self.after


class _Stream(io.StringIO):
    def __init__(self, mark, daemon, lines):
        super().__init__()
        self.mark, self.daemon, self.lines = mark, daemon, lines

    def write(self, text):
        for line in re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d [\w+-]+", "TIME", text).splitlines():
            self.lines.append(f"{self.daemon.now:7.1f} {self.mark} {line}".rstrip())
        return len(text)


def _play(wait, ending, statuses):
    """Return a command's exit status and its lines, each with its time and its stream."""
    daemon, lines, exit_status = _ScriptedDaemon(wait, ending, statuses), [], 0
    with (
        pytest.MonkeyPatch.context() as patch,
        contextlib.redirect_stdout(_Stream("out", daemon, lines)),
        contextlib.redirect_stderr(_Stream("err", daemon, lines)),
    ):
        patch.setattr(client, "exchange", daemon.ask)
        patch.setattr(time, "monotonic", lambda: daemon.now)
        patch.setattr(time, "sleep", daemon.sleep)
        patch.setattr(sys, "stdin", io.StringIO())
        try:
            if wait.part:
                wait.part(Context(None, "/nonexistent", None))
            else:
                cli.main(["--socket", "/nonexistent", *wait.line.partition("#")[0].split()])
        except SystemExit as ended:
            exit_status = ended.code
    intervals = " and ".join(f"{seconds:g} s" for seconds in daemon.intervals)
    polling = f", after polling every {intervals}" if intervals else ""
    return exit_status, [*lines, f"{daemon.now:7.1f} exit {exit_status}{polling}"]


def transcript(wait):
    """Return the exit status for each ending, and the output, with its common beginning once."""
    statuses = [
        healthy_status(**changes or {}) for changes in (wait.before, wait.during, wait.after)
    ]
    runs = {ending: _play(wait, ending, statuses) for ending in ENDINGS}
    rows = zip(*(lines[:-1] for _, lines in runs.values()), strict=False)
    common = [row[0] for row in itertools.takewhile(lambda row: len(set(row)) == 1, rows)]
    text = [f"$ failoverd {wait.line}", *common]
    for ending, (_, lines) in runs.items():
        text += [f"{ending}:", *lines[len(common) :]]
    return tuple(runs[ending][0] for ending in ENDINGS), "\n".join(text)
