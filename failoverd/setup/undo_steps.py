"""Undoes one recorded change, for `failoverd setup --undo` and `failoverd remove`."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.setup import steps
from failoverd.setup.hosts import Shell
from failoverd.setup.record import Entry, arguments_of
from failoverd.setup.steps import TO_DO, Step

CHANGED = "it has changed since setup created it"


class Result(enum.StrEnum):
    UNDONE = "undone"
    LEFT = "left"
    """The change was deliberately not undone. This does not count as a failure."""
    KEPT = "kept"
    """The change should have been undone, but was not."""


@dataclass(frozen=True, slots=True)
class Undone:
    """The result of undoing one change that `failoverd setup` had made."""

    entry: Entry
    result: Result
    reason: str = ""

    def __str__(self) -> str:
        reason = f"\n      {self.reason}" if self.reason else ""
        return f"{self.result}  {label(self.entry)}{reason}"


def label(entry: Entry) -> str:
    """Describe a change that setup made, on one line that begins with the name of its host."""
    arguments = arguments_of(entry)
    title = entry["title"].splitlines()[0].rstrip(":")
    subject = "the rules " if "rules" in arguments else ""
    return f"{entry['node'] or 'this machine'}: {subject}{title}"


def undo_script(entry: Entry, keep_role: str = "") -> str:
    """Return the shell script that undoes a change that setup made.

    That is normally the script that was recorded with the change. For pg_hba.conf and known_hosts,
    whose lines change as nodes are added and removed, this release's script is used instead,
    because an earlier release's may not allow for that. The same goes for roles, whose verifiers
    an earlier script could log, for edits, which it would not write durably, and for the start
    gate, whose files may be newer than the record. pg_hba.conf rules for the role `keep_role` are
    kept.
    """
    arguments = arguments_of(entry)
    if "rules" in arguments:
        file = entry["title"].splitlines()[0].removeprefix("at the top of ").removesuffix(":")
        arguments |= {"hba_file": file, "keep_role": keep_role}
        return Step("", "", "access_rules", arguments, undoes_partly=True).take_back
    if arguments.keys() == {"path", "text"}:
        return Step("", "", "lines", arguments, undoes_partly=True).take_back
    if "drop_in" in arguments:
        return Step("", "", "start_gate", arguments, undoes_partly=True).take_back
    if "old_content" in arguments:
        return Step("", "", "edit", arguments).take_back
    if entry["on"] == "primary" and "opposite" in arguments:
        options = f"{steps.UNLOGGED} {steps.UNWAITED}"
        return Step("", "", "sql", {**arguments, "session_options": options}).take_back
    return entry["take_back"]


def undo_entry(entry: Entry, shells: Sequence[Shell], keep_role: str = "") -> Undone:
    """Undo a change that setup made, trying each of the given hosts until one succeeds."""
    complaints = []
    for shell in shells:
        answer = shell.run(undo_script(entry, keep_role))
        if answer.status == 0:
            return Undone(entry, Result.UNDONE)
        if answer.status != TO_DO:
            complaints.append(answer.complaint)
    return Undone(entry, Result.KEPT, [*complaints, CHANGED][0])
