"""Defines one change in setup.json, and converts the entries of earlier releases.

Earlier releases can read what is written here. They accept only strings as values, and keep the
keys that they do not know.
"""

import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass

from pydantic import TypeAdapter

from failoverd.setup.steps.step_kinds import Kind, subject_of
from failoverd.setup.steps.steps import SUDOERS, Step, assignments, with_later_revokes

_ARGUMENTS = TypeAdapter(dict[str, str])
_REQUIRED_KEYS = frozenset({"target", "node", "title", "take_back", "on"})


@dataclass(frozen=True, slots=True)
class Entry:
    """A change that can be undone."""

    target: str
    """The SSH destination of the host, or "" for failoverd's own host."""
    node: str
    kind: str
    """A `Kind`, unless a later release has recorded one that this release does not know."""
    arguments: Mapping[str, str]
    title: str
    take_back: str
    """The undo script of the release that made the change."""
    cluster: str = ""
    daemon_stopped: bool = False
    """Whether `setup --undo` has stopped the daemon since the last change."""
    node_removed: bool = False
    """Whether `remove` has taken the node out of the cluster without reaching its host."""

    @property
    def subject(self) -> tuple[str, ...]:
        return subject_of(self.kind, self.arguments)

    @property
    def path(self) -> str:
        return self.arguments.get("path", "")

    @property
    def is_role(self) -> bool:
        """Return whether this is a role, which belongs to the whole cluster and not to a host."""
        return self.kind == Kind.ROLE

    @property
    def is_gate(self) -> bool:
        return self.kind == Kind.START_GATE


def entry_of(step: Step, target: str) -> Entry:
    """Return the record's entry for a setup step on the host with this SSH destination."""
    return Entry(target, step.node, step.kind, step.undo_arguments, step.title, step.take_back)


def encode_entry(entry: Entry) -> dict[str, str]:
    optional = {
        "cluster": entry.cluster,
        "daemon_stopped": "yes" if entry.daemon_stopped else "",
        "node_removed": "yes" if entry.node_removed else "",
    }
    return {
        "target": entry.target, "node": entry.node, "kind": entry.kind, "title": entry.title,
        "arguments": json.dumps(entry.arguments), "take_back": entry.take_back,
        "on": "primary" if entry.is_role else "",
        **{key: value for key, value in optional.items() if value},
    }  # fmt: skip


def decode_entry(stored: Mapping[str, str]) -> Entry:
    """Return the entry that any release has stored. Raises ValueError if it is damaged."""
    if _REQUIRED_KEYS - stored.keys() or not stored["title"]:
        raise ValueError("the entry is incomplete")
    kind, arguments = stored.get("kind"), _ARGUMENTS.validate_json(stored.get("arguments", "{}"))
    # After a downgrade, `add` and `remove` update the configuration's checksum only in the script.
    if not kind or assignments(arguments) not in stored["take_back"]:
        kind, arguments = _convert_earlier_entry(stored)
    take_back = stored["take_back"]
    if kind == Kind.ROLE:  # This is saved again, so that it also works after a downgrade.
        if {"opposite", "role"} - arguments.keys():
            raise ValueError("the role's entry is incomplete")
        arguments["opposite"] = with_later_revokes(arguments["opposite"], arguments["role"])
        take_back = Step(stored["node"], stored["title"], Kind.ROLE, arguments).take_back
    return Entry(
        stored["target"], stored["node"], kind, arguments, stored["title"], take_back,
        stored.get("cluster", ""), "daemon_stopped" in stored, "node_removed" in stored,
    )  # fmt: skip


_ASSIGNMENT = re.compile(r"""(\w+)=((?:[\w@%+=:,./-]|'[^']*'|"'")*)\n""")
_KIND_BY_ARGUMENT = {
    "role": Kind.ROLE, "opposite": Kind.KEPT_WAL, "rules": Kind.ACCESS_RULES,
    "key": Kind.AUTHORIZED_KEY, "old_sum": Kind.EDIT, "drop_in": Kind.START_GATE,
    "socket_text": Kind.HEALTH_RESPONDER, "text": Kind.LINES, "path": Kind.FILE,
}  # fmt: skip
"""The first of these arguments that an entry of version 0.2.0 has gives its kind."""


def _convert_earlier_entry(stored: Mapping[str, str]) -> tuple[Kind, dict[str, str]]:
    """Return the kind and arguments of an entry of version 0.2.0, from its script and title."""
    script, title = stored["take_back"].partition("cd /\n")[2], stored["title"].splitlines()[0]
    arguments, position = {}, 0
    while match := _ASSIGNMENT.match(script, position):
        arguments[match[1]], position = "".join(shlex.split(match[2])), match.end()
    if stored["on"]:
        arguments.setdefault("role", title.removeprefix("the role ").rpartition(", ")[0])
    if "rules" in arguments:
        arguments.setdefault("hba_file", title.removeprefix("at the top of ").removesuffix(":"))
    if arguments.get("path") == SUDOERS:
        return Kind.SUDO_RULES, arguments
    kinds = (kind for name, kind in _KIND_BY_ARGUMENT.items() if name in arguments)
    return next(kinds, Kind.SERVICE), arguments
