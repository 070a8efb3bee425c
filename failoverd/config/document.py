"""Parses YAML, recording the position of every key and avoiding YAML 1.1's implicit types.

YAML 1.1 reads `1:30` as 90 and `010` as 8. This parser keeps both as text, and converts only plain
decimal numbers.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from failoverd.text import visible


@dataclass(frozen=True, slots=True)
class Message:
    """One configuration error, printed as `file:line:column: key: problem; write fix`."""

    file: Path
    line: int
    column: int
    key: str
    text: str

    def __str__(self) -> str:
        where = f"{self.file}:{self.line}:{self.column}" if self.line else str(self.file)
        text = f"{where}: {self.key}: {self.text}" if self.key else f"{where}: {self.text}"
        return visible(text).replace("\n", "\\n")


class ConfigurationErrors(Exception):  # noqa: N818  # it carries several errors
    """All errors found in one file, sorted by line. No part of the file is applied."""

    def __init__(self, messages: list[Message]) -> None:
        self.messages = tuple(sorted(messages, key=lambda m: (m.line, m.column, m.key)))
        super().__init__("\n".join(str(message) for message in self.messages))


Place = tuple[str | int, ...]

LONGEST = 4 << 20
"""The maximum size of the configuration file in bytes. A thousand clusters take about 0.5 MB."""

_MAX_VALUES = 100_000
_MERGE = "<<"
_CONTAINS_ITSELF = (
    "this value contains itself through a YAML alias; write the value without the alias"
)
_NUMBER = re.compile(r"-?(0|[1-9][0-9]{0,17})")
_FRACTION = re.compile(r"-?[0-9]{1,18}\.[0-9]{1,18}")
_YAML = "tag:yaml.org,2002:"
_PLAIN = {_YAML + word for word in ("str", "bool", "int", "float", "null", "timestamp", "value")}


_BLANKS = str.maketrans(dict.fromkeys("\u00a0\u2007\u202f", " "))
_ADDRESS = re.compile(r"(?<=[\s\[{,])\[([0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*)\](?=[\s,}\]:]|$)|(?<=\s)::")
_KEY_WITHOUT_SPACE = re.compile(r"^( *[A-Za-z_][A-Za-z0-9_-]*:)(?=[^\s:/])", re.MULTILINE)
_TO_PLACEHOLDERS = str.maketrans("[]:", "\ue000\ue001\ue002")
_FROM_PLACEHOLDERS = str.maketrans("\ue000\ue001\ue002", "[]:")


def as_yaml(text: str) -> str:
    """Repair commonly pasted text that is not valid YAML.

    Non-breaking spaces become spaces, and `port:5432` gets a space after the colon. The brackets
    and colons of IPv6 addresses (`[::]:9187`, `{host: ::1}`) become placeholders, which `_scalar`
    restores.
    """
    text = _KEY_WITHOUT_SPACE.sub(r"\1 ", text.translate(_BLANKS))
    return _ADDRESS.sub(lambda match: match[0].translate(_TO_PLACEHOLDERS), text)


@dataclass(slots=True)
class Document:
    """A parsed YAML file, with the line and column of each key.

    A value is addressed by a `Place`: the tuple of keys and list indices that leads to it.
    """

    file: Path
    data: Any = None
    positions: dict[Place, tuple[int, int]] = field(default_factory=dict)
    messages: list[Message] = field(default_factory=list)
    values: int = 0
    open_nodes: set[int] = field(default_factory=set)

    def message(self, place: Place, text: str, position: tuple[int, int] | None = None) -> Message:
        """Build an error message for the key at the path `place`.

        Its line and column are `position` if given, and otherwise those of the nearest key that
        exists in the file.
        """
        nearest = place
        while nearest and nearest not in self.positions:
            nearest = nearest[:-1]
        line, column = position or self.positions.get(nearest, (1, 1))
        return Message(self.file, line, column, ".".join(str(part) for part in place), text)

    def add(self, place: Place, text: str, position: tuple[int, int] | None = None) -> None:
        """Record an error that does not stop the parsing."""
        self.messages.append(self.message(place, text, position))


def read(file: Path, text: str | None = None) -> Document:
    """Parse the file or its `text`. Raises ConfigurationErrors if it is unreadable or not YAML."""
    text = as_yaml(read_text(file) if text is None else text)
    document = Document(file)
    try:
        root = yaml.compose(text, Loader=yaml.SafeLoader)
        if root is not None:
            document.data = _value(root, (), document)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        position = (mark.line + 1, mark.column + 1) if mark else (1, 1)
        raise _fatal_error(file, position, f"invalid YAML: {_problem(error)}") from None
    except yaml.reader.ReaderError as error:
        before = text[: error.position]
        position = (before.count("\n") + 1, len(before) - before.rfind("\n"))
        # PyYAML's type stubs declare a str, but the value is the code point.
        code = error.character if isinstance(error.character, int) else ord(error.character)
        message = f"the file contains the character #x{code:04x}; write only printable text"
        raise _fatal_error(file, position, message) from None
    except RecursionError:
        raise _fatal_error(
            file, (1, 1), "the YAML is nested too deeply; write fewer levels"
        ) from None
    if root is None:
        raise _fatal_error(file, (1, 1), "the file is empty; write clusters:")
    return document


def _fatal_error(file: Path, position: tuple[int, int], text: str) -> ConfigurationErrors:
    return ConfigurationErrors([Message(file, *position, "", text)])


def read_text(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            raw = stream.read(LONGEST + 1)
    except OSError as error:
        raise _fatal_error(file, (0, 0), f"the file cannot be read: {error.strerror}") from None
    if len(raw) > LONGEST:
        raise _fatal_error(file, (0, 0), "the file is larger than 4MB; write a smaller file")
    try:
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = raw[: error.start].count(b"\n") + 1
        column = error.start - raw.rfind(b"\n", 0, error.start)
        message = "the file contains invalid UTF-8; write the file in UTF-8"
        raise _fatal_error(file, (line, column), message) from None


def _problem(error: yaml.MarkedYAMLError) -> str:
    problem = str(error.problem)
    if "\\t" in problem:
        return f"{problem}; indent with spaces, not tabs"
    if "alias" in problem:
        # Omit the alias name, because it may be an unquoted password that begins with `*`.
        return (
            "this YAML alias (*) has no anchor (&); if you meant text that begins with *, put it in"
            " quotes"
        )
    if "another document" in problem:
        return "a second YAML document begins here; write a single document, without ---"
    return problem


def _value(node: yaml.Node, place: Place, document: Document) -> Any:
    position = _position(node)
    document.positions.setdefault(place, position)
    _count_values(1, position, document)
    if id(node) in document.open_nodes:
        document.add(place, _CONTAINS_ITSELF)
        return None
    document.open_nodes.add(id(node))
    try:
        return _content(node, place, document)
    finally:
        document.open_nodes.discard(id(node))


def _count_values(count: int, position: tuple[int, int], document: Document) -> None:
    """Count parsed values against a limit, so that YAML aliases cannot expand exponentially."""
    document.values += count
    if document.values > _MAX_VALUES:
        message = (
            f"the file has more than {_MAX_VALUES} values after expanding aliases; write fewer"
        )
        raise _fatal_error(document.file, position, message)


def _content(node: yaml.Node, place: Place, document: Document) -> Any:
    plain = _PLAIN if isinstance(node, yaml.ScalarNode) else {_YAML + "map", _YAML + "seq"}
    if node.tag not in plain:
        document.add(place, "this value has a YAML tag (!); write the value without it")
    match node:
        case yaml.MappingNode():
            return _mapping(node, place, document)
        case yaml.SequenceNode():
            items: list[yaml.Node] = node.value
            return [_value(item, (*place, n), document) for n, item in enumerate(items)]
        case _:
            return _scalar(node)


def _mapping(node: yaml.MappingNode, place: Place, document: Document) -> dict[str, Any]:
    mapping: dict[str, Any] = {}
    for key, (position, value_node) in _entries(node, place, document).items():
        document.positions[(*place, key)] = position
        mapping[key] = _value(value_node, (*place, key), document)
    return mapping


_Entries = dict[str, tuple[tuple[int, int], yaml.Node]]
"""The keys of a mapping, each with the position where it is written and its value."""


def _entries(node: yaml.MappingNode, place: Place, document: Document) -> _Entries:
    """Return a YAML mapping's entries, including those merged in with `<<`.

    The mapping's own keys override merged ones.
    """
    entries: _Entries = {}
    pairs: list[tuple[yaml.Node, yaml.Node]] = node.value
    merges = False
    for key_node, written in pairs:
        value_node = written
        position = _position(key_node)
        if not isinstance(key_node, yaml.ScalarNode):
            message = (
                "this section has a list or a mapping as a key; write a plain key followed by a"
                " colon"
            )
            document.add(place, message, position)
            continue
        key = str(key_node.value)
        if _KEY_WITHOUT_SPACE.match(key) and value_node.tag == _YAML + "null":  # {port:5432}
            key, _, value = key.partition(":")
            value_node = yaml.compose(value, Loader=yaml.SafeLoader) or value_node
        if key in entries:
            first_line = entries[key][0][0]
            fix = "write <<: [*FIRST, *SECOND]" if key == _MERGE else "write it once"
            message = f"this key is written twice (first on line {first_line}); {fix}"
            document.add((*place, key), message, position)
            continue
        entries[key] = position, value_node
        merges |= key == _MERGE and key_node.tag == _YAML + "merge"  # false if it is quoted
    if not merges:
        return entries
    position, sources = entries.pop(_MERGE)
    return _merged_entries(sources, position, place, document) | entries


def _merged_entries(
    node: yaml.Node, position: tuple[int, int], place: Place, document: Document
) -> _Entries:
    """Return the entries that a YAML merge key (`<<`) brings in.

    If it lists several mappings with the same key, the first one wins.
    """
    merged: _Entries = {}
    sources: list[yaml.Node] = node.value if isinstance(node, yaml.SequenceNode) else [node]
    for source in sources:
        _count_values(1, position, document)
        if not isinstance(source, yaml.MappingNode) or source.tag != _YAML + "map":
            message = "only mappings can be merged; write <<: *NAME, where &NAME marks a mapping"
            document.add((*place, _MERGE), message, position)
        elif id(source) in document.open_nodes:
            document.add((*place, _MERGE), _CONTAINS_ITSELF, position)
        else:
            document.open_nodes.add(id(source))
            entries = _entries(source, place, document)
            document.open_nodes.discard(id(source))
            # Overridden and duplicate keys never become values, but reading them takes time.
            _count_values(max(len(entries), len(source.value)), position, document)
            for key, entry in entries.items():
                merged.setdefault(key, entry)
    return merged


def _scalar(node: yaml.Node) -> Any:
    text: str = node.value.translate(_FROM_PLACEHOLDERS)
    quoted = getattr(node, "style", None) is not None
    match node.tag.removeprefix(_YAML):
        case "bool" if not quoted and text.lower() in ("true", "false"):
            return text.lower() == "true"
        case "int" if not quoted and _NUMBER.fullmatch(text):
            return int(text)
        case "float" if not quoted and _FRACTION.fullmatch(text):
            return float(text)
        case "null":
            return None
        case _:
            return text


def _position(node: yaml.Node) -> tuple[int, int]:
    mark = node.start_mark
    return (mark.line + 1, mark.column + 1) if mark is not None else (1, 1)
