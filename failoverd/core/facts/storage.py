"""Lets a journaled field declare how it is stored, and how long its value stays valid.

    retry_at: Instant | None = stored(None, added=True, on_restart=CLEAR, timer=RETRY)

The codec, the daemon's restart, the timers and the handling of clock changes read these marks,
wherever the field is nested in the cluster state. A test rejects a monotonic timestamp without
`on_restart` and `timer`, and a wall time without `shifts`, unless a field around it has the mark.
"""

import dataclasses
import enum
import functools
import typing
from collections.abc import Callable, Iterator
from typing import Any

from failoverd.fast_replace import replace

Field = dataclasses.Field[Any]


class OnRestart(enum.Enum):
    """What becomes of a value in a new daemon process, whose monotonic clock may be another."""

    CLEAR = enum.auto()
    """It returns to its default."""
    NOW = enum.auto()
    """It becomes the time of the restart."""
    CUSTOM = enum.auto()
    """state/daemon_restart.py has a rule for it."""


class Timer(enum.Enum):
    """A time at which the daemon wakes up."""

    RETRY = enum.auto()
    """It is cleared when it expires, so that the action that it delayed runs."""
    DEADLINE = enum.auto()
    """It stays set until the code that acts on it removes it."""


CLEAR, NOW, CUSTOM = OnRestart.CLEAR, OnRestart.NOW, OnRestart.CUSTOM
RETRY, DEADLINE = Timer.RETRY, Timer.DEADLINE


class Marks(typing.TypedDict, total=False):
    name: str
    """The stored name of a field that was renamed in the code."""
    added: bool
    """Whether the field is newer than its class.

    It is then written only if it differs from its default, because the previous release rejects a
    record with an unknown field.
    """
    omitted: bool
    """Whether the field is never written, because it is only displayed and decides nothing."""
    lazy: bool
    """Whether this field of `Machine` or `Memory` is journaled only along with other changes."""
    on_restart: OnRestart
    """Without this mark, the value is kept."""
    timer: Timer | None
    """None for a time in the past, or one that the next probe or a rule of `wake_at` checks."""
    shifts: bool
    """Whether this wall time moves when the clock is set, so that a period keeps its length."""


_MISSING: Any = dataclasses.MISSING


def stored[T](
    default: T = _MISSING,
    *,
    factory: Callable[[], T] = _MISSING,
    compare: bool = True,
    **marks: typing.Unpack[Marks],
) -> T:
    """Declare a dataclass field with marks, and with a default or a function that builds one."""
    declare: Callable[..., T] = dataclasses.field
    return declare(default=default, default_factory=factory, compare=compare, metadata=marks)


def marks_of(field: Field) -> Marks:
    return typing.cast("Marks", field.metadata)


def default_of(field: Field) -> Any:
    factory = field.default_factory
    return field.default if factory is dataclasses.MISSING else factory()


def types_in(annotation: Any) -> Iterator[Any]:
    """Yield an annotation and all its parts, such as the members of a union."""
    yield annotation
    for part in typing.get_args(annotation):
        yield from types_in(part)


@functools.cache
def _classes_by_field(kind: Any) -> dict[Field, list[Any]]:
    """Return the fields of a class, each with the dataclasses that its annotation names."""
    annotations = typing.get_type_hints(kind)
    return {
        field: [
            part for part in types_in(annotations[field.name]) if dataclasses.is_dataclass(part)
        ]
        for field in (dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ())
    }


def _fields_within(kinds: list[Any]) -> Iterator[Field]:
    """Yield the fields of the classes and of all that they can contain, which may be themselves."""
    pending = list(kinds)
    for kind in pending:
        for field, classes in _classes_by_field(kind).items():
            yield field
            pending += [part for part in classes if part not in pending]


class MarkedFields:
    """The fields whose marks meet a condition, in a dataclass and in all that it contains."""

    def __init__(self, condition: Callable[[Marks], object]) -> None:
        self._condition = condition
        self._layout: Callable[[Any], tuple[list[Field], list[str]]]
        self._layout = functools.cache(self._find_layout)

    def _is_marked(self, field: Field) -> bool:
        return bool(self._condition(marks_of(field)))

    def _find_layout(self, kind: Any) -> tuple[list[Field], list[str]]:
        """Return a class's marked fields, and the names of the others that can contain some."""
        fields = _classes_by_field(kind)
        marked = [field for field in fields if self._is_marked(field)]
        return marked, [
            field.name
            for field, classes in fields.items()
            if field not in marked and any(map(self._is_marked, _fields_within(classes)))
        ]

    def values(self, root: object) -> list[Any]:
        """Return the values of the marked fields, except None."""
        values: list[Any] = []
        pending: list[Any] = [root]
        for item in pending:
            marked, containers = self._layout(item.__class__)
            for field in marked:
                if (value := getattr(item, field.name)) is not None:
                    values.append(value)  # noqa: PERF401 - a comprehension is slower here
            for name in containers:
                if value := getattr(item, name):
                    _collect(value, pending)
        return values

    def replace[T](self, root: T, change: Callable[[Field, Any], object]) -> T:
        """Return a copy in which each marked field has the value `change(field, old_value)`."""

        def changed(item: Any) -> Any:
            marked, containers = self._layout(item.__class__)
            changes = {field.name: change(field, getattr(item, field.name)) for field in marked}
            changes |= {name: map_items(changed, getattr(item, name)) for name in containers}
            return replace(item, **changes) if changes else item

        return typing.cast("T", changed(root))


def _collect(value: Any, items: list[Any]) -> None:
    """Append a single value, or each item of a collection, to `items`."""
    kind = value.__class__
    if kind in (dict, tuple, frozenset):
        for item in value.values() if kind is dict else value:
            _collect(item, items)
    else:
        items.append(value)


def map_items(change: Callable[[Any], object], value: Any) -> Any:
    """Apply a function to each item of a collection, or to a single value unless it is None."""
    kind = value.__class__
    if kind is dict:
        return {key: map_items(change, item) for key, item in value.items()}
    if kind in (tuple, frozenset):
        return value.__class__(map_items(change, item) for item in value)
    return None if value is None else change(value)
