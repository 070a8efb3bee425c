"""Undoes one recorded change, for `failoverd setup --undo` and `failoverd remove`."""

import enum
from collections.abc import Sequence
from dataclasses import dataclass

from failoverd.changes import begin_change
from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record_entry import Entry
from failoverd.setup.steps import steps
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import TO_DO, Step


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
    was_modified: bool = False
    """Whether the change was kept because someone has modified its result."""

    def __str__(self) -> str:
        reason = f"\n      {self.reason}" if self.reason else ""
        return f"{self.result}  {label(self.entry)}{reason}"


def label(entry: Entry) -> str:
    """Describe a change that setup made, on one line that begins with the name of its host."""
    title = entry.title.splitlines()[0].rstrip(":")
    if entry.kind == Kind.ACCESS_RULES:
        title = f"the rules for {entry.arguments.get('from', 'failoverd')} {title}"
    elif entry.kind == Kind.SERVICE:
        title = "stop and disable failoverd.service"
    return f"{entry.node or 'this machine'}: {title}"


def undo_script(entry: Entry, keep_role: str = "") -> str:
    """Return the shell script that undoes a change that setup made.

    That is normally the script that was recorded with the change. For pg_hba.conf and known_hosts,
    whose lines change as nodes are added and removed, this release's script is used instead,
    because an earlier release's may not allow for that. The same goes for roles, whose verifiers
    an earlier script could log, for edits, which it would not write durably, and for the start
    gate and the responder, whose files may be newer than the record. pg_hba.conf rules for the role
    `keep_role` are kept.
    """
    additions: dict[str, dict[str, str]] = {
        Kind.ACCESS_RULES: {"keep_role": keep_role},
        Kind.ROLE: {"session_options": f"{steps.UNLOGGED} {steps.UNWAITED}"},
        Kind.LINES: {},
        Kind.EDIT: {},
        Kind.START_GATE: {},
        Kind.HEALTH_RESPONDER: {},
    }
    if entry.kind in additions:
        arguments = {**entry.arguments, **additions[entry.kind]}
        return Step(entry.node, entry.title, Kind(entry.kind), arguments).take_back
    return entry.take_back


def undo_entry(entry: Entry, shells: Sequence[Shell], keep_role: str = "") -> Undone:
    """Undo a change that setup made, trying each of the given hosts until one succeeds."""
    begin_change()
    complaints = []
    for shell in shells:
        answer = shell.run(undo_script(entry, keep_role))
        if answer.status == 0:
            return Undone(entry, Result.UNDONE)
        if answer.status != TO_DO:
            complaints.append(answer.complaint)
    if complaints:
        return Undone(entry, Result.KEPT, complaints[0])
    return Undone(entry, Result.KEPT, "it has changed since setup created it", was_modified=True)
