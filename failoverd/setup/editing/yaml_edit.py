"""Adds and removes keys and list items in a YAML text, and keeps its comments and layout."""

import sys
from collections.abc import Iterator, Mapping
from typing import Any

import yaml

from failoverd.config.document import Place, as_yaml


def with_additions(text: str, additions: Mapping[str, Any]) -> str | None:
    """Return the YAML text with new keys and list items added, or None if that is unsafe.

    Mappings in `additions` are merged into the existing ones. A list in `additions` must repeat the
    existing items, followed by the items to append.

    The edited text is parsed and compared with the expected data. This detects an edit that also
    changes another section through a YAML anchor.
    """
    repaired = as_yaml(text)
    try:
        expected = _merged(yaml.safe_load(repaired), additions)
        root = yaml.compose(repaired, Loader=yaml.SafeLoader)
        if root is None:
            return None
        # Insert from the end, so that earlier positions stay valid. At the same position, inner
        # additions must end up before outer ones.
        insertions = sorted(_insertions(root, additions, repaired), key=lambda entry: entry[0])
        edited = text
        for index, addition in reversed(insertions):
            at = _index_in_original(index, text, repaired)
            lines = addition.replace("\n", "\r\n") if "\r\n" in text else addition
            edited = edited[:at] + lines + edited[at:]
        return edited if yaml.safe_load(as_yaml(edited)) == expected else None
    except yaml.YAMLError, ValueError:
        return None


def without(text: str, place: Place) -> str | None:
    """Return the YAML text without the key or list item at `place`, or None if that is unsafe.

    Comments on the lines of that entry go with it, and all others stay.
    """
    repaired = as_yaml(text)
    try:
        expected = _removed(yaml.safe_load(repaired), place)
        node = yaml.compose(repaired, Loader=yaml.SafeLoader)
        for key in place[:-1]:
            node = _entries(node)[key][1]
        start, end = (
            _index_in_original(index, text, repaired) for index in _span(node, place[-1], repaired)
        )
        edited = text[:start] + text[end:]
        return edited if yaml.safe_load(as_yaml(edited)) == expected else None
    except yaml.YAMLError, ValueError, LookupError, TypeError:
        return None


def with_value(text: str, place: Place, value: object) -> str | None:
    """Return the YAML text with another value for an existing key, or None if that is unsafe."""
    repaired, change = as_yaml(text), value
    for key in reversed(place):
        change = {key: change}
    try:
        expected = _merged(yaml.safe_load(repaired), change)
        node: Any = yaml.compose(repaired, Loader=yaml.SafeLoader)
        for key in place:
            node = _entries(node)[key][1]
        marks = node.start_mark, node.end_mark
        start, end = (_index_in_original(mark.index, text, repaired) for mark in marks)
        edited = text[:start] + flow(value) + text[end:]
        return edited if yaml.safe_load(as_yaml(edited)) == expected else None
    except yaml.YAMLError, ValueError, LookupError:
        return None


def _removed(data: Any, place: Place) -> Any:
    """Return a copy of the data without the entry at `place`."""
    copied = data.copy()
    if len(place) == 1:
        del copied[place[0]]
    else:
        copied[place[0]] = _removed(data[place[0]], place[1:])
    return copied


def _entries(node: yaml.Node | None) -> dict[str | int, tuple[yaml.Node, yaml.Node]]:
    """Map each key or index of a YAML collection to the first and last parse node of its entry."""
    if isinstance(node, yaml.MappingNode):
        return {key.value: (key, value) for key, value in node.value}
    if isinstance(node, yaml.SequenceNode):
        return {number: (item, item) for number, item in enumerate(node.value)}
    raise ValueError("a mapping or a list was expected")


def _span(parent: Any, key: str | int, text: str) -> tuple[int, int]:
    """Return the start and end offsets of a YAML entry's text, including its separator."""
    entries = _entries(parent)
    (first, last), all_entries = entries[key], list(entries.values())
    start, number = first.start_mark.index, list(entries).index(key)
    if not parent.flow_style:
        previous_line_end = text.rindex("\n", 0, start)
        return previous_line_end - (text[previous_line_end - 1] == "\r"), _end_of_line(last, text)
    if number + 1 < len(entries):
        return start, all_entries[number + 1][0].start_mark.index
    if number and "#" not in text[(previous := all_entries[number - 1][1].end_mark.index) : start]:
        start = previous
    return start, last.end_mark.index


def flow(value: Any) -> str:
    """Format a value as YAML on one line."""
    in_list = yaml.safe_dump([value], default_flow_style=True, sort_keys=False, width=sys.maxsize)
    return in_list.strip()[1:-1]


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, Mapping):
        return {**old, **{key: _merged(old.get(key), value) for key, value in new.items()}}
    if isinstance(old, list) and isinstance(new, list):
        return old + new[len(old) :]
    return new


def _insertions(node: yaml.Node, additions: Any, text: str) -> Iterator[tuple[int, str]]:
    """Yield each piece of text to insert into a YAML document with its offset, innermost first."""
    if isinstance(node, yaml.MappingNode):
        children = {key.value: value for key, value in node.value}
        for key in children.keys() & additions.keys():
            yield from _insertions(children[key], additions[key], text)
        new_keys = [key for key in additions if key not in children]
        entries = [f"{flow(key)}: {flow(additions[key])}" for key in new_keys]
        column = node.value[0][0].start_mark.column if node.value else 0
    elif isinstance(node, yaml.SequenceNode):
        dash = "" if node.flow_style else "- "
        entries = [dash + flow(item) for item in additions[len(node.value) :]]
        column = node.start_mark.column
    else:
        raise ValueError("an existing value is never replaced")  # noqa: TRY004
    if not entries:
        return
    if not node.flow_style:
        yield _end_of_line(node, text), "".join(f"\n{' ' * column}{entry}" for entry in entries)
    elif node.value:
        yield _last_child(node).end_mark.index, "".join(f", {entry}" for entry in entries)
    else:
        yield node.end_mark.index - 1, ", ".join(entries)


def _last_child(node: yaml.CollectionNode) -> yaml.Node:
    child: yaml.Node = node.value[-1][1] if isinstance(node, yaml.MappingNode) else node.value[-1]
    return child


def _end_of_line(node: yaml.Node, text: str) -> int:
    """Return the offset of the end of a YAML node's last line, after any trailing comment."""
    while isinstance(node, yaml.CollectionNode) and not node.flow_style:
        node = _last_child(node)
    end = (text + "\n").index("\n", node.end_mark.index - 1)
    return end - 1 if text[end - 1] == "\r" else end


def _index_in_original(index: int, original: str, repaired: str) -> int:
    """Convert a position in the parsed text to the position in the original text.

    They can differ because `as_yaml` may insert a space after a line's first key.
    """
    *earlier, start_of_line = repaired[:index].split("\n")
    lines = original.split("\n")
    line, repaired_line = lines[len(earlier)], repaired.split("\n")[len(earlier)]
    is_shifted = not line.startswith(start_of_line)
    added = len(repaired_line) - len(line) if is_shifted else 0
    return sum(len(each) + 1 for each in lines[: len(earlier)]) + len(start_of_line) - added
