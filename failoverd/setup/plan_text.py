"""Lists the steps that `setup`, `add` and `remove` are about to run."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping, Sequence

from failoverd.setup.hosts import Shell
from failoverd.setup.record_entry import Entry
from failoverd.setup.steps import Step
from failoverd.setup.undo_steps import label
from failoverd.text import listed

WIDTH = 100


def describe_plan(pending: Sequence[Step], shells: Mapping[str, Shell]) -> Iterator[str]:
    """Yield the lines that list the pending changes in full, grouped by host."""
    for node in dict.fromkeys(step.node for step in pending):
        where = f"{node} ({shells[node].called})" if node else "this machine"
        yield f"\nTo be changed on {where}:"
        yield from (_item(step.description) for step in pending if step.node == node)
    yield ""


def summarize_plan(pending: Sequence[Step]) -> Iterator[str]:
    """Yield a short plan: routine steps are only named, and every other step is given in full."""
    yield "\nTo be changed (--verbose shows each file and rule):"
    routine: dict[str, list[str]] = {}
    for summary in dict.fromkeys(step.summary for step in pending if step.summary):
        hosts = hosts_of([step for step in pending if step.summary == summary])
        routine.setdefault(hosts, []).append(summary)
    for hosts, summaries in routine.items():
        yield _item(textwrap.fill(f"{hosts}: {', '.join(summaries)}", WIDTH - 6))
    yield from (_item(f"{hosts_of([s])}: {s.description}") for s in pending if not s.summary)


def describe_removals(entries: Sequence[Entry]) -> list[str]:
    """Return the lines that list the recorded changes that are to be undone."""
    return ["To be removed:", *(_item(label(entry)) for entry in entries), ""] if entries else []


def hosts_of(steps: Sequence[Step]) -> str:
    return listed(dict.fromkeys(step.node or "this machine" for step in steps))


def _item(text: str) -> str:
    return "  - " + text.replace("\n", "\n      ")
