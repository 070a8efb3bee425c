"""Stores what `setup`, `add` and `remove` have changed, so that it can be undone or finished."""

import json
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from pydantic import TypeAdapter

from failoverd.changes import begin_change
from failoverd.host_program.program import utilities_for
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.record.record_entry import Entry, decode_entry, encode_entry, entry_of
from failoverd.setup.record.record_scope import Scope
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step, checksum, new_file

_STORED_ENTRIES = TypeAdapter(list[dict[str, str]])


def read_file(local: Shell, file: str) -> str:
    """Return the file's text, or "" if it is missing. Raises SetupError if it is unreadable."""
    result = local.run(f'file={shlex.quote(file)}; [ ! -e "$file" ] || cat "$file"')
    if result.status != 0:
        raise SetupError(f"cannot read {file}: {result.complaint}. Nothing was changed.")
    return result.output


def _private_file(path: str, title: str, data: object) -> Step:
    return new_file("", f"{path}: {title}", path, json.dumps(data, indent=1) + "\n", mode="600")


def _write_or_delete(local: Shell, step: Step, *, is_empty: bool) -> None:
    begin_change()
    path = step.arguments["path"]
    removal = f"remove_files {shlex.quote(path)}"
    result = local.run(utilities_for(removal) + removal if is_empty else step.act)
    if result.status != 0:
        raise SetupError(f"{path} could not be written: {result.complaint}")


def _latest_versions(entries: Iterable[Entry]) -> list[Entry]:
    latest: dict[tuple[str, ...], Entry] = {}
    for entry in entries:
        latest.pop(identity := (entry.cluster, entry.node, *entry.subject), None)
        latest[identity] = entry
    return list(latest.values())


class Record:
    """The list of changes that `setup` and `add` have made, stored so that they can be undone.

    Only its owner can read the file. An entry is identified by its cluster, node and subject.
    Lookups by node see only the changes of the cluster that `scope` selects.
    """

    def __init__(self, local: Shell, folder: str, scope: Scope | None = None) -> None:
        self.local, self.folder, self._scope = local, folder, scope or Scope()
        self._path = f"{folder}/setup.json"
        try:
            stored = _STORED_ENTRIES.validate_json(read_file(local, self._path) or "[]")
            self.made = _latest_versions(map(decode_entry, stored))
        except ValueError:
            raise SetupError(
                f"{self._path} is damaged, so setup does not know what it has created. Restore the"
                " file, or move it away; `--undo` then removes what it finds on the hosts."
            ) from None

    def add(self, step: Step, target: str) -> None:
        """Record a setup step so that it can be undone, replacing any earlier version of it."""
        self.add_all([(step, target)])

    def add_all(self, steps: Sequence[tuple[Step, str]]) -> None:
        """Record the setup steps that can be undone, each with the SSH destination of its host."""
        entries = [entry_of(step, target) for step, target in steps if step.reversible]
        if not entries:
            return
        nodes = {entry.node for entry in entries}
        earlier = (
            self._claim(entry) if entry.node in nodes and self._scope.includes(entry) else entry
            for entry in self.made
        )
        latest = _latest_versions([*earlier, *map(self._claim, entries)])
        self.save(replace(entry, daemon_stopped=False) for entry in latest)

    def _claim(self, entry: Entry) -> Entry:
        """Return the entry as that of a current node of this cluster."""
        cluster = self._scope.cluster if entry.node else ""
        return replace(entry, node_removed=False, cluster=cluster or entry.cluster)

    def add_missing(self, steps: Sequence[tuple[Step, str]]) -> None:
        """Record those steps that someone else has applied, such as an earlier monitor."""
        self.add_all([(step, target) for step, target in steps if not self._is_current(step)])

    def _is_current(self, step: Step) -> bool:
        """Return whether a step is recorded, with the rules that `add` and `remove` must keep."""
        if step.kind is Kind.ACCESS_RULES:
            recorded = self.rules_on(step.node).get(step.arguments["from"], {})
            if recorded.get("rules") != step.arguments["rules"]:
                return False
        if step.kind is Kind.HEALTH_RESPONDER:  # `check` compares its password with the file's.
            entries = (entry for entry in self.of_node(step.node) if entry.kind == step.kind)
            password_sum = step.arguments.get("password_sum")
            if any(entry.arguments.get("password_sum") != password_sum for entry in entries):
                return False
        return self.has(step)

    def has(self, step: Step) -> bool:
        """Return whether some version of this step is recorded."""
        own = filter(self._scope.includes, self.made)
        return any((entry.node, entry.subject) == (step.node, step.subject) for entry in own)

    def mark_daemon_stopped(self) -> None:
        self.save(replace(entry, daemon_stopped=True) for entry in self.made)

    def mark_node_removed(self, node: str) -> None:
        own = self.on_host_of(node)
        self.save(replace(e, node_removed=True) if e in own else e for e in self.made)

    def follow_edit(self, path: str, old: str, new: str) -> None:
        """Update the recorded checksum of a file that setup created and failoverd has now edited.

        Otherwise `setup --undo` would take the edit for the operator's, and refuse to remove the
        file. Setup's own edits since the creation are forgotten, because the removal undoes them.
        """
        expected_sum, edits = checksum(old), []
        for entry in reversed(self.made):
            if (entry.node, entry.path, entry.arguments.get("sum")) != ("", path, expected_sum):
                continue
            if entry.kind == Kind.EDIT:
                expected_sum = entry.arguments["old_sum"]
                edits.append(entry)
            elif entry.kind == Kind.FILE:
                step = Step("", entry.title, Kind.FILE, {**entry.arguments, "sum": checksum(new)})
                updated = replace(entry, arguments=step.arguments, take_back=step.take_back)
                self.save(updated if e is entry else e for e in self.made if e not in edits)
                return

    def has_made(self, node: str, path: str) -> bool:
        return any(entry.path == path for entry in self.on_host_of(node))

    def of_node(self, node: str) -> list[Entry]:
        """Return the changes that were made through a node, oldest first."""
        return [entry for entry in self.made if entry.node == node and self._scope.includes(entry)]

    def on_host_of(self, node: str) -> list[Entry]:
        """Return the changes that were recorded for a node's host, oldest first.

        PostgreSQL roles are left out, because they belong to the whole cluster.
        """
        return [entry for entry in self.of_node(node) if not entry.is_role]

    def target_of(self, node: str) -> str:
        """Return the SSH destination by which the operator last reached a node, or ""."""
        return next((entry.target for entry in reversed(self.on_host_of(node))), "")

    def rules_on(self, node: str) -> dict[str, Mapping[str, str]]:
        """Return the blocks of rules that setup added to a node's pg_hba.conf, by block name.

        Each value holds the arguments of the setup step that wrote the block.
        """
        blocks = (e.arguments for e in self.on_host_of(node) if e.kind == Kind.ACCESS_RULES)
        return {block["from"]: block for block in blocks}

    @property
    def step(self) -> Step:
        """Return the setup step that saves the list of recorded changes to setup.json."""
        stored = [encode_entry(entry) for entry in self.made]
        return _private_file(self._path, "the record for --undo", stored).routine("setup.json")

    def save(self, entries: Iterable[Entry]) -> None:
        """Replace the list of changes atomically and durably. An empty list deletes the file."""
        self.made = list(entries)
        _write_or_delete(self.local, self.step, is_empty=not self.made)

    def forget(self, *entries: Entry) -> None:
        """Remove changes that were undone from the record."""
        self.save(entry for entry in self.made if entry not in entries)


_NAMES = TypeAdapter(list[str])


class RemovedNodes:
    """The nodes that `failoverd remove` has taken out, to tell a repeated command from a typo."""

    def __init__(self, record: Record, cluster: str) -> None:
        self._record, self._cluster = record, cluster
        self._path = f"{record.folder}/removed.json"
        try:
            self._all = _NAMES.validate_json(read_file(record.local, self._path) or "[]")
        except ValueError:
            raise SetupError(f"{self._path} is damaged. Delete it, then try again.") from None

    def __contains__(self, node: str) -> bool:
        return f"{self._cluster}/{node}" in self._all

    def add(self, node: str) -> None:
        if node not in self:
            self._all.append(f"{self._cluster}/{node}")
            step = _private_file(self._path, "the names of removed nodes", self._all)
            self._record.add(step, "")
            _write_or_delete(self._record.local, step, is_empty=False)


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
