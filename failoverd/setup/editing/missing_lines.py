"""Describes what to change in a template, as text and for `--json` (docs/automation.md)."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import yaml

from failoverd.changes import add_detail
from failoverd.setup.editing.yaml_edit import flow
from failoverd.setup.hosts.shell import SetupError
from failoverd.text import listed

CONFIG, HBA = "config.yaml", "pg_hba.conf"
"""The values of the key `templated`. They do not depend on what the files are really called."""


@dataclass(frozen=True, slots=True)
class Lines:
    """The lines to add to one place of a file, and those to remove. The fields are public."""

    file: str
    path: str
    nodes: tuple[str, ...] = ()
    place: str = ""
    """The rule that the new ones must precede, or the dotted key under which the lines are."""
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()

    def __str__(self) -> str:
        file = f"{self.path} on {listed(self.nodes)}" if self.nodes else self.path
        if self.file == HBA:
            place = f", above `{self.place}`" if self.place else ", in any position"
        else:
            place = f", under `{self.place}`" if self.place else ""
        verb = "Set in" if self.file == CONFIG and self.place else "Add to"
        parts = [
            (f"{verb} {file}{place}:", self.add),
            (f"Remove from {file}{place if self.file == CONFIG else ''}:", self.remove),
        ]
        return "\n".join("\n    ".join([heading, *lines]) for heading, lines in parts if lines)


class MissingLinesError(SetupError):
    """Raised instead of editing a templated file."""

    def __init__(self, lines: Sequence[Lines]) -> None:
        super().__init__(
            "\n".join([
                "nothing was changed, because your templates first need these changes.",
                *map(str, lines),
                "Then run the same command again.",
            ])
        )  # fmt: skip


def reported(lines: list[Lines]) -> list[Lines]:
    """Put the lines into the command's JSON object, and return them."""
    if lines:
        add_detail("lines", list(map(asdict, lines)))
    return lines


def grouped(lines: Iterable[Lines]) -> list[Lines]:
    """Merge the lines for the same place on a node, and then the nodes that need the same lines."""
    by_place: dict[Lines, Lines] = {}
    for entry in lines:
        earlier = by_place.get(place := replace(entry, add=(), remove=()), place)
        add, remove = (*earlier.add, *entry.add), (*earlier.remove, *entry.remove)
        by_place[place] = replace(
            entry, add=tuple(dict.fromkeys(add)) if entry.nodes else add, remove=remove
        )
    nodes: dict[Lines, list[str]] = {}
    for entry in by_place.values():
        nodes.setdefault(replace(entry, nodes=()), []).extend(entry.nodes)
    return [replace(entry, nodes=tuple(sorted(names))) for entry, names in nodes.items()]


def configuration_lines(path: str, old: str, new: str) -> Iterator[Lines]:
    """Yield the differences between two versions of the configuration. `old` is "" for none."""
    if not old:
        yield Lines(CONFIG, path, add=tuple(new.splitlines()))
        return
    for place, add, remove in _differences(yaml.safe_load(old), yaml.safe_load(new), ()):
        yield Lines(CONFIG, path, (), ".".join(place), add, remove)


def _differences(
    old: Any, new: Any, place: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]]:
    """Yield the place of each difference between two mappings or lists, with the lines for it.

    A removed key is given without its value, which may be secret.
    """
    if isinstance(old, list) and len(old) != len(new):
        add = tuple(f"- {flow(item)}" for item in new if item not in old)
        yield place, add, tuple(f"- {flow(item)}" for item in old if item not in new)
        return
    old, new = (data if isinstance(data, Mapping) else dict(enumerate(data)) for data in (old, new))
    for key, value in new.items():
        if isinstance(value, dict | list) and type(value) is type(old.get(key)):
            yield from _differences(old[key], value, (*place, str(key)))
        elif key not in old or old[key] != value:
            yield place, (f"{flow(key)}: {flow(value)}",), ()
    yield from ((place, (), (f"{flow(key)}:",)) for key in old if key not in new)
