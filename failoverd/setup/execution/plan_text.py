"""Lists the changes that `setup`, `add`, `remove` and `setup --undo` are about to make."""

import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import PurePosixPath

from failoverd.setup.hosts.shell import Shell
from failoverd.setup.record.record_entry import Entry
from failoverd.setup.record.undo_steps import label
from failoverd.setup.steps.step_kinds import Kind
from failoverd.setup.steps.steps import Step
from failoverd.text import listed

WIDTH = 100
NO_INTERRUPTION = "Applications stay connected, and no server is restarted."

_SEE_VERBOSE = "(--verbose shows each file and rule)"
_REMOVALS: Mapping[str, str] = {
    Kind.ACCESS_RULES: "pg_hba.conf rules",
    Kind.AUTHORIZED_KEY: "failoverd's SSH key",
    Kind.EDIT: "setup's edits of the configuration",
    Kind.HEALTH_RESPONDER: "the health check responder",
    Kind.KEPT_WAL: "wal_keep_size = 1GB",
    Kind.SERVICE: "the start of failoverd.service at boot",
    Kind.START_GATE: "the start gate",
    Kind.SUDO_RULES: "sudo rules",
    Kind.SYNCHRONOUS: "synchronous_standby_names",
}


def wrapped(text: str, width: int = WIDTH) -> str:
    """Break the long lines of a text between words."""
    wrapper = textwrap.TextWrapper(width, break_long_words=False, break_on_hyphens=False)
    return "\n".join(map(wrapper.fill, text.split("\n")))


def describe_plan(pending: Sequence[Step], shells: Mapping[str, Shell]) -> Iterator[str]:
    """Yield the lines that list the pending changes in full, grouped by host."""
    for node in dict.fromkeys(step.node for step in pending):
        login = f" ({shells[node].called})" if node and shells[node].called != node else ""
        yield f"\nTo be changed on {node or 'this machine'}{login}:"
        yield from (_item(step.description) for step in pending if step.node == node)
    yield ""


def summarize_plan(pending: Sequence[Step], *, is_addition: bool = False) -> Iterator[str]:
    """Yield a short plan: routine steps are only named, and every other step is given in full."""
    yield "To be changed as well:" if is_addition else f"To be changed {_SEE_VERBOSE}:"
    yield from _summary_items((step.node, step.summary) for step in pending if step.summary)
    in_full = hosts_by_text((step.node, step.description) for step in pending if not step.summary)
    yield from (_item(wrapped(f"{hosts}: {text}", WIDTH - 6)) for text, hosts in in_full.items())


def describe_removals(entries: Sequence[Entry]) -> list[str]:
    """Return the lines that list the recorded changes that are to be undone."""
    return ["To be removed:", *(_item(label(entry)) for entry in entries), ""] if entries else []


def summarize_removals(entries: Sequence[Entry]) -> list[str]:
    items = _summary_items((entry.node, _removal_summary(entry)) for entry in entries)
    return [f"To be removed {_SEE_VERBOSE}:", *items] if entries else []


def _removal_summary(entry: Entry) -> str:
    if entry.is_role:
        return f"the role {entry.arguments['role']}"
    name = PurePosixPath(entry.path).name
    if entry.kind == Kind.LINES:
        return f"lines in {name}"
    if entry.kind == Kind.FILE:
        return "the host program" if name == "failoverd-host" else name
    return _REMOVALS.get(entry.kind) or entry.title.splitlines()[0]


def hosts_by_text(notes: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Take pairs of a node and a text, and return each distinct text with all of its hosts."""
    hosts: dict[str, set[str]] = {}
    for node, text in notes:
        hosts.setdefault(text, set()).add(node or "this machine")
    return {text: listed(sorted(names)) for text, names in hosts.items()}


def _summary_items(summaries: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield one item for each set of hosts, with line breaks only between its summaries."""
    items: dict[str, list[str]] = {}
    for summary, hosts in hosts_by_text(summaries).items():
        lines = items.setdefault(hosts, [f"{hosts}:"])
        if len(longer := f"{lines[-1]} {summary},") <= WIDTH - 6:
            lines[-1] = longer
        else:
            lines.append(f"{summary},")
    return (_item("\n".join(lines).removesuffix(",")) for lines in items.values())


def hosts_of(steps: Sequence[Step]) -> str:
    return listed(dict.fromkeys(step.node or "this machine" for step in steps))


def _item(text: str) -> str:
    return "  - " + text.replace("\n", "\n      ")
