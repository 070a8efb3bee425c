"""Stores what `setup`, `add` and `remove` have changed, so that it can be undone or finished."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence

from pydantic import TypeAdapter

from failoverd.host_program.program import utilities_for
from failoverd.setup.hosts import SetupError, Shell
from failoverd.setup.record_scope import Scope
from failoverd.setup.steps import Step, checksum, new_file

Entry = dict[str, str]

EARLIER_TITLES = {
    "the service failoverd: started, and in the boot": "enable and start failoverd.service",
    "the password of its role": "the monitoring role's password",
    "the password for replication": "the replication role's password",
    "the keys of the hosts": "the SSH host keys",
    "which watches (no superuser)": "for monitoring (not a superuser)",
    "by which an old primary comes back as a standby": "for rejoining an old primary as a standby",
    "all that failoverd may run there": "the host program, the only command that failoverd may run",
    "for that program alone": "restricted to that program",
    "a standby that was away for a while finds its WAL": "lets a disconnected standby catch up",
}
"""Maps phrases in setup step titles that earlier releases recorded to their current wording."""

_ENTRIES = TypeAdapter(list[Entry])
_ENTRY_KEYS = frozenset({"target", "node", "title", "take_back", "on"})
_ASSIGNMENT = re.compile(r"""(\w+)=((?:[\w@%+=:,./-]|'[^']*'|"'")*)\n""")


def read_file(local: Shell, file: str) -> str:
    """Return the file's text, or "" if it is missing. Raises SetupError if it is unreadable."""
    result = local.run(f'file={shlex.quote(file)}; [ ! -e "$file" ] || cat "$file"')
    if result.status != 0:
        raise SetupError(f"cannot read {file}: {result.complaint}. Nothing was changed.")
    return result.output


def _private_file(path: str, title: str, data: object) -> Step:
    return new_file("", f"{path}: {title}", path, json.dumps(data, indent=1) + "\n", mode="600")


def _write_or_delete(local: Shell, step: Step, *, is_empty: bool) -> None:
    path = step.arguments["path"]
    removal = f"remove_files {shlex.quote(path)}"
    result = local.run(utilities_for(removal) + removal if is_empty else step.act)
    if result.status != 0:
        raise SetupError(f"{path} could not be written: {result.complaint}")


def _current_title(title: str) -> str:
    for earlier, current in EARLIER_TITLES.items():
        title = title.replace(earlier, current)
    return title


def arguments_of(entry: Mapping[str, str]) -> dict[str, str]:
    """Return the arguments of a recorded setup step, by parsing the start of its undo script."""
    script, arguments = entry["take_back"].partition("cd /\n")[2], {}
    position = 0
    while match := _ASSIGNMENT.match(script, position):
        arguments[match[1]], position = "".join(shlex.split(match[2])), match.end()
    return arguments


def _identity(entry: Mapping[str, str]) -> tuple[str, ...]:
    """Return the key that identifies a recorded change, so that a newer version replaces it.

    The key is normally the cluster, the node and the title. For pg_hba.conf, the rules in the title
    are ignored, because they change when nodes are added or removed.
    """
    arguments, host = arguments_of(entry), (entry.get("cluster", ""), entry["node"])
    if "rules" in arguments:
        return *host, entry["title"].splitlines()[0], arguments.get("from", "")
    return *host, entry["title"]


def entry_of(step: Step, target: str) -> Entry:
    """Return the record's entry for a setup step on the host with this SSH destination."""
    return {
        "target": target, "node": step.node, "title": step.title,
        "take_back": step.take_back, "on": "primary" if step.on_primary else "",
    }  # fmt: skip


class Record:
    """The list of changes that `setup` and `add` have made, stored so that they can be undone.

    Only its owner can read the file. An entry is identified by its node and its step's title. If
    you reword a title, add the old one to EARLIER_TITLES. Lookups by node see only the changes of
    the cluster that `scope` selects.
    """

    def __init__(self, local: Shell, folder: str, scope: Scope | None = None) -> None:
        self.local, self.folder, self._scope = local, folder, scope or Scope()
        self._path = f"{folder}/setup.json"
        try:
            stored = _ENTRIES.validate_json(read_file(local, self._path) or "[]")
        except ValueError:
            stored = [{}]
        if any(_ENTRY_KEYS - entry.keys() or not entry["title"] for entry in stored):
            raise SetupError(
                f"{self._path} is damaged, so setup does not know what it has created. Restore the"
                " file, or move it away; `--undo` then removes what it finds on the hosts."
            )
        self.made: list[Entry] = []
        self._extend({**entry, "title": _current_title(entry["title"])} for entry in stored)

    def _extend(self, entries: Iterable[Entry]) -> None:
        latest = {_identity(entry): entry for entry in self.made}
        for entry in entries:
            latest.pop(identity := _identity(entry), None)
            latest[identity] = entry
        self.made = list(latest.values())

    def add(self, step: Step, target: str) -> None:
        """Record a setup step so that it can be undone, replacing any earlier version of it."""
        self.add_all([(step, target)])

    def add_all(self, steps: Sequence[tuple[Step, str]]) -> None:
        """Record the setup steps that can be undone, each with the SSH destination of its host."""
        entries = [entry_of(step, target) for step, target in steps if step.reversible]
        if not entries:
            return
        nodes = {entry["node"] for entry in entries}
        for entry in self.made:
            entry.pop("daemon_stopped", None)
        earlier = [e for e in self.made if e["node"] in nodes and self._scope.includes(e)]
        for entry in (*earlier, *entries):
            entry.pop("node_removed", None)
            if entry["node"] and self._scope.cluster:
                entry["cluster"] = self._scope.cluster
        self._extend(entries)
        self._write()

    def add_missing(self, steps: Sequence[tuple[Step, str]]) -> None:
        """Record those steps that someone else has applied, such as an earlier monitor."""
        known = {(e["node"], e["title"]) for e in self.made if self._scope.includes(e)}
        self.add_all([(s, target) for s, target in steps if (s.node, s.title) not in known])

    def mark(self, entries: Iterable[Entry], flag: str) -> None:
        """Set a flag on recorded changes, and save the record.

        `setup --undo` sets `daemon_stopped`, and `remove` sets `node_removed`.
        """
        for entry in entries:
            entry[flag] = "yes"
        self._write()

    def follow_edit(self, path: str, old: str, new: str) -> None:
        """Update the recorded checksum of a file that setup created and failoverd has now edited.

        Otherwise `setup --undo` would take the edit for the operator's, and refuse to remove the
        file.
        """
        before, after = (f"\nsum={checksum(text)}\n" for text in (old, new))
        for entry in self.made:
            arguments = arguments_of(entry)
            if not entry["node"] and arguments.get("path") == path and "old_sum" not in arguments:
                entry["take_back"] = entry["take_back"].replace(before, after)
        self._write()

    def has_made(self, node: str, path: str) -> bool:
        return any(entry["title"].split(":")[0] == path for entry in self.on_host_of(node))

    def on_host_of(self, node: str) -> list[Entry]:
        """Return the changes that were recorded for a node's host, oldest first.

        PostgreSQL roles are left out, because they belong to the whole cluster.
        """
        on_hosts = (entry for entry in self.made if not entry["on"])
        return [e for e in on_hosts if e["node"] == node and self._scope.includes(e)]

    def target_of(self, node: str) -> str:
        """Return the SSH destination by which the operator last reached a node, or ""."""
        return next((entry["target"] for entry in reversed(self.on_host_of(node))), "")

    def rules_on(self, node: str) -> dict[str, dict[str, str]]:
        """Return the blocks of rules that setup added to a node's pg_hba.conf, by block name.

        Each value holds the arguments of the setup step that wrote the block.
        """
        blocks = (arguments_of(entry) for entry in self.on_host_of(node))
        return {block["from"]: block for block in blocks if "rules" in block}

    @property
    def step(self) -> Step:
        """Return the setup step that saves the list of recorded changes to setup.json."""
        return _private_file(self._path, "the record for --undo", self.made).routine("setup.json")

    def _write(self) -> None:
        _write_or_delete(self.local, self.step, is_empty=not self.made)

    def restore(self, entries: list[Entry]) -> None:
        """Go back to an earlier list of changes, because a step that was recorded has failed."""
        if entries != self.made:
            self.made = entries
            self._write()

    def forget(self, *entries: Mapping[str, str]) -> None:
        """Remove changes that were undone from the record, and delete its file once it is empty."""
        self.made = [entry for entry in self.made if entry not in entries]
        self._write()


Notes = dict[str, list[str]]
_UNFINISHED = TypeAdapter(dict[str, Notes])


class Unfinished:
    """Notes on disk that let an interrupted `failoverd add` or `remove` be resumed."""

    def __init__(self, local: Shell, folder: str, cluster: str) -> None:
        self._local, self._cluster = local, cluster
        self._path = f"{folder}/unfinished.json"
        try:
            self._all = _UNFINISHED.validate_json(read_file(local, self._path) or "{}")
        except ValueError:
            raise SetupError(f"{self._path} is damaged. Delete it, then try again.") from None

    def of(self, node: str) -> Notes:
        return self._all.get(f"{self._cluster}/{node}", {})

    def keep(self, node: str, notes: Notes) -> None:
        """Save what is needed to resume adding or removing a node. Empty notes delete the entry."""
        if notes == self.of(node):
            return
        updated = {**self._all, f"{self._cluster}/{node}": notes}
        self._all = {key: value for key, value in updated.items() if value}
        step = _private_file(self._path, "unfinished commands", self._all)
        _write_or_delete(self._local, step, is_empty=not self._all)
