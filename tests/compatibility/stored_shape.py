"""Derives the stored form of journaled classes from their current types."""

import dataclasses
import enum
import json
import typing
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NewType

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.values import Lsn, Now
from failoverd.core.policy import Policy
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.events import Event
from failoverd.core.state.machine import Machine
from failoverd.journal.codec import TAG, loads
from failoverd.journal.stored_names import stored_class, stored_field

ROOTS = (Machine, ClusterView, JournalEntry, *typing.get_args(Event), Now, Policy)


def stored_shape() -> dict[str, Any]:
    """Return the possible types of each field by stored name, and the values of each enum."""
    reached = reachable()
    return {
        "classes": {
            stored_class(kind): {
                stored_field(field): sorted({_stored_type(part) for part in _parts(hint)})
                for field, hint in _hints(kind).items()
            }
            for kind in reached
            if dataclasses.is_dataclass(kind)
        },
        "enumerations": sorted(
            sorted(part.value for part in kind) for kind in reached if issubclass(kind, enum.Enum)
        ),
    }


def reachable() -> list[type]:
    """Return the dataclasses and enums that a stored value can contain, sorted by name."""
    seen: set[type] = set()
    pending = [*ROOTS]
    while pending:
        kind = pending.pop()
        if kind in seen:
            continue
        seen.add(kind)
        if dataclasses.is_dataclass(kind):
            parts = [part for hint in _hints(kind).values() for part in _parts(hint)]
            pending += [part for part in parts if _is_ours(part)]
    return sorted(seen, key=lambda kind: kind.__name__)


def stored_examples() -> Mapping[str, tuple[type, str]]:
    """Return the type and the JSON of a fully populated example of each first-release class."""
    kinds = {stored_class(kind): kind for kind in reachable() if dataclasses.is_dataclass(kind)}
    lines = Path(__file__).with_name("every_class.jsonl").read_text().splitlines()
    return {(name := json.loads(line)[TAG]): (kinds[name], line) for line in lines}


def stored_example(name: str) -> Any:
    return loads(*stored_examples()[name])


def _hints(kind: type) -> Mapping[dataclasses.Field, Any]:
    hints = typing.get_type_hints(kind)
    return {field: hints[field.name] for field in dataclasses.fields(kind)}


def _parts(hint: Any) -> Iterator[Any]:
    """Yield the types that an annotation is composed of."""
    if isinstance(hint, NewType):
        yield from _parts(hint.__supertype__)
        return
    origin = typing.get_origin(hint)
    if origin is None:
        yield hint
        return
    if isinstance(origin, type) and issubclass(origin, (tuple, frozenset, Mapping)):
        yield origin
    for part in typing.get_args(hint):
        yield from _parts(part)


def _is_ours(kind: Any) -> bool:
    if not isinstance(kind, type) or kind is Lsn:
        return False
    return dataclasses.is_dataclass(kind) or issubclass(kind, enum.Enum)


def _stored_type(kind: Any) -> str:
    """Return the JSON type or stored class name of `kind`. Every enum counts as text."""
    if _is_ours(kind) and dataclasses.is_dataclass(kind):
        return stored_class(kind)
    if kind is Ellipsis or issubclass(kind, (tuple, frozenset)):
        return "list"
    if issubclass(kind, Mapping):
        return "object"
    if kind is Lsn or issubclass(kind, str):
        return "text"
    return {type(None): "null", bool: "boolean", int: "integer", float: "number"}[kind]
