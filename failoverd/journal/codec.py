"""Converts core values to JSON and back, guided by their type annotations.

Each dataclass carries its stored name under `TAG`, so a union is decoded by name. A WAL position is
a string (`0/3000148`). A field that an older version did not write takes its default. Unknown or
malformed data raises a RecordError that gives its path.
"""

import dataclasses
import enum
import functools
import json
import math
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, NewType

from failoverd.core.facts.storage import default_of, marks_of
from failoverd.core.facts.values import Lsn
from failoverd.journal.stored_names import stored_class, stored_field

VERSION = 1
HIDDEN = "***"
Writer = Callable[[Any], str]
Decoder = Callable[[object, str], Any]
"""A function that decodes JSON data. It also takes the data's path, for error messages."""

TAG = "_kind"
"""The JSON key that holds an object's class name.

The underscore avoids a clash with fields that are named `kind`.
"""


class RecordError(Exception):
    """A value cannot be encoded, or data is not in this version's format."""


# Writing.
def encode(value: object, *, secrets: bool = True) -> Any:
    """Return the value as JSON data.

    If `secrets` is false, the values of saved PostgreSQL settings are replaced with `***`. Raises
    RecordError for a value that could not be decoded again.
    """
    encoded = json.loads(_text(value))
    return encoded if secrets else _without_secrets(encoded)


def dumps(value: object, *, secrets: bool = True) -> str:
    """Return compact JSON text. It is pure ASCII, so any string survives a round trip."""
    return _text(value) if secrets else _COMPACT(encode(value, secrets=False))


_COMPACT = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


def _without_secrets(data: Any) -> Any:
    match data:
        case {"_kind": "SavedSettings", "values": values}:
            return {**data, "values": [[name, None if v is None else HIDDEN] for name, v in values]}
        case dict():
            return {key: _without_secrets(item) for key, item in data.items()}
        case list():
            return [_without_secrets(item) for item in data]
        case _:
            return data


def _text(value: object) -> str:
    return _writer(type(value))(value)


def _writer_of(kind: type) -> Writer:
    if kind in (bool, type(None)):
        return {True: "true", False: "false", None: "null"}.__getitem__
    if issubclass(kind, str):
        return _quoted
    if issubclass(kind, enum.Enum):
        return lambda member: _text(member.value)
    if issubclass(kind, int):
        return int.__repr__
    if issubclass(kind, float):
        return _finite
    if issubclass(kind, Lsn):
        return '"{}"'.format
    if issubclass(kind, tuple):
        return lambda value: f"[{','.join(map(_text, value))}]"
    if issubclass(kind, frozenset):
        return lambda value: f"[{','.join(sorted(map(_text, value)))}]"
    if issubclass(kind, Mapping):
        return lambda value: f"{{{','.join(map(_item, value.items()))}}}"
    if dataclasses.is_dataclass(kind):
        return _cached(_fields(kind))
    raise RecordError(f"cannot encode a value of type {kind.__name__}")


_writer: Callable[[type], Writer] = functools.cache(_writer_of)
"""Returns the function that encodes a given class as JSON.

It is cached because one journal write encodes hundreds of values.
"""

_quoted = json.encoder.encode_basestring_ascii


def _finite(value: float) -> str:
    if not math.isfinite(value):
        raise RecordError(f"not a finite number: {value}")
    return float.__repr__(value)


def _item(item: tuple[object, object]) -> str:
    key, value = item
    if not isinstance(key, str):
        raise RecordError(f"a key is not a string: {type(key).__name__}")
    return f"{_quoted(key)}:{_text(value)}"


def _fields(kind: type) -> Writer:
    tag = _item((TAG, stored_class(kind)))
    kept = (f for f in dataclasses.fields(kind) if not marks_of(f).get("omitted"))
    fields = [(f, f.name, _quoted(stored_field(f))) for f in kept]
    always = [(name, key) for f, name, key in fields if not marks_of(f).get("added")]
    added = [(name, key, default_of(f)) for f, name, key in fields if marks_of(f).get("added")]

    def write(value: Any) -> str:
        written = always + [(n, key) for n, key, default in added if getattr(value, n) != default]
        items = [f",{key}:{_text(getattr(value, name))}" for name, key in written]
        return f"{{{tag}{''.join(items)}}}"

    return write


CACHED_PER_CLASS = 4
"""Number of recently encoded values to cache per class."""


def _cached(write: Writer) -> Writer:
    """Wrap a JSON writer so that it reuses its output for recently written objects.

    This is safe because values are immutable, and useful because consecutive records share most of
    them.
    """
    latest: tuple[tuple[object, str], ...] = ()  # Replaced as a whole, for thread safety.

    def write_cached(value: object) -> str:
        nonlocal latest
        for cached, text in latest:
            if cached is value:
                return text
        text = write(value)
        latest = ((value, text), *latest[: CACHED_PER_CLASS - 1])
        return text

    return write_cached


# Reading.
def decode[T](expected: type[T], data: object) -> T:
    """Decode JSON data into the type or union given as `expected`.

    Raises RecordError with the path of the first invalid value.
    """
    value: T = _decoder(expected)(data, "$")
    return value


def loads[T](expected: type[T], text: str) -> T:
    """Parse JSON text and decode it into the expected type. Raises RecordError."""
    try:
        data = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise RecordError(f"not JSON: {error}") from error
    return decode(expected, data)


def _decoder_of(expected: Any) -> Decoder:
    origin, arguments = typing.get_origin(expected), typing.get_args(expected)
    if isinstance(expected, NewType):
        return _decoder(expected.__supertype__)
    if origin in (types.UnionType, typing.Union):
        return _union(arguments)
    if origin is tuple:
        return functools.partial(_tuple, arguments)
    if origin is frozenset:
        return lambda data, path: frozenset(_tuple((arguments[0], ...), data, path))
    if origin is not None and issubclass(origin, Mapping):
        return functools.partial(_mapping, *arguments)
    if expected is None or expected is type(None):
        return _none
    if expected is Lsn:
        return _lsn
    if isinstance(expected, type) and issubclass(expected, enum.Enum):
        return functools.partial(_enum, expected)
    if expected in (str, bool, int, float):
        return functools.partial(_plain, expected)
    if isinstance(expected, type) and dataclasses.is_dataclass(expected):
        return _dataclass(expected)
    raise RecordError(f"cannot decode values of type {expected!r}")


_decoder: Callable[[Any], Decoder] = functools.cache(_decoder_of)
"""Returns the function that decodes a given type from JSON.

It is cached because reading type annotations is slow.
"""


def _plain(expected: type, data: object, path: str) -> Any:
    """Decode a scalar. A boolean is not accepted as a number; an integer is accepted as a float."""
    if expected is float and type(data) is int:
        return float(data)
    if type(data) is not expected:
        raise RecordError(f"{path}: expected {expected.__name__}, not {_shape(data)}")
    return data


def _none(data: object, path: str) -> None:
    if data is not None:
        raise RecordError(f"{path}: expected null, not {_shape(data)}")


def _lsn(data: object, path: str) -> Lsn:
    if not isinstance(data, str):
        raise RecordError(f"{path}: expected a WAL position, not {_shape(data)}")
    try:
        return Lsn.parse(data)
    except ValueError as error:
        raise RecordError(f"{path}: {error}") from error


def _enum(expected: type[enum.Enum], data: object, path: str) -> enum.Enum:
    try:
        return expected(data)
    except ValueError as error:
        raise RecordError(f"{path}: {error}") from error


def _union(members: tuple[Any, ...]) -> Decoder:
    classes = {
        stored_class(member): member
        for member in members
        if isinstance(member, type) and dataclasses.is_dataclass(member) and member is not Lsn
    }
    optional = type(None) in members
    plain = [
        member for member in members if member is not type(None) and member not in classes.values()
    ]
    if len(plain) > 1:
        raise RecordError(f"the members of this union cannot be distinguished in JSON: {plain}")
    plain_decoder = _decoder(plain[0]) if plain else None

    def read(data: object, path: str) -> Any:
        if data is None and optional:
            return None
        if isinstance(data, dict) and TAG in data and classes:
            member = classes.get(data[TAG]) if isinstance(data[TAG], str) else None
            if member is None:
                raise RecordError(f"{path}: {data[TAG]!r} is not one of {sorted(classes)}")
            return _decoder(member)(data, path)
        if plain_decoder is not None:
            return plain_decoder(data, path)
        raise RecordError(f"{path}: expected one of {sorted(classes)}, not {_shape(data)}")

    return read


def _tuple(expected: tuple[Any, ...], data: object, path: str) -> tuple[Any, ...]:
    if not isinstance(data, list):
        raise RecordError(f"{path}: expected a list, not {_shape(data)}")
    if expected[1:] == (Ellipsis,):
        expected = expected[:1] * len(data)
    if len(data) != len(expected):
        raise RecordError(f"{path}: expected {len(expected)} values, not {len(data)}")
    pairs = enumerate(zip(expected, data, strict=True))
    return tuple(_decoder(kind)(item, f"{path}[{index}]") for index, (kind, item) in pairs)


def _mapping(key: Any, value: Any, data: object, path: str) -> dict[Any, Any]:
    items = _object(data, path).items()
    return {_decoder(key)(k, path): _decoder(value)(v, f"{path}.{k}") for k, v in items}


def _dataclass(expected: type) -> Decoder:
    hints = typing.get_type_hints(expected)
    name = stored_class(expected)
    fields = {stored_field(field): field for field in dataclasses.fields(expected)}
    required = {n for n, field in fields.items() if default_of(field) is dataclasses.MISSING}

    # A class may contain itself, so field decoders are built on first use.
    field_decoder = functools.cache(lambda stored: _decoder(hints[fields[stored].name]))

    def read(data: object, path: str) -> Any:
        items = dict(_object(data, path))
        kind = items.pop(TAG, None)
        if kind != name:
            raise RecordError(f"{path}: expected {name}, not {kind!r}")
        if unknown := items.keys() - fields.keys():
            raise RecordError(f"{path}: {name} has no {', '.join(sorted(unknown))}")
        if absent := required - items.keys():
            raise RecordError(f"{path}: {name} lacks {', '.join(sorted(absent))}")
        values = {fields[n].name: field_decoder(n)(v, f"{path}.{n}") for n, v in items.items()}
        return expected(**values)

    return read


def _object(data: object, path: str) -> dict[str, object]:
    if not isinstance(data, dict):
        raise RecordError(f"{path}: expected an object, not {_shape(data)}")
    return data


def _shape(data: object) -> str:
    """Return the value's type name, never the value itself, which may be a secret."""
    return "null" if data is None else type(data).__name__
