"""Refuse a request with a field that its command would ignore, such as `dry_run`."""

from collections.abc import Callable
from typing import Any

from failoverd.text import listed, on_one_line, shortened

type Parser[T] = Callable[[str, dict[str, Any]], T]
"""Turns the caller's name and the fields of a request into a command. Raises ValueError."""


class _Fields(dict[str, Any]):
    """Records which fields a parser asks for, so that no list of them can become outdated."""

    def __init__(self, body: dict[str, Any]) -> None:
        super().__init__(body)
        self.known: set[str] = set()

    def get(self, key: str, default: Any = None, /) -> Any:
        self.known.add(key)
        return super().get(key, default)


def strict[T](parse: Parser[T]) -> Parser[T]:
    """Return a parser that also raises ValueError for the fields that `parse` does not read."""

    def parse_all(by: str, body: dict[str, Any]) -> T:
        fields = _Fields(body)
        parsed = parse(by, fields)
        if unknown := sorted(body.keys() - fields.known):
            name, expected = shortened(on_one_line(unknown[0]), 80), sorted(fields.known)
            raise ValueError(f"unknown field {name}; this route takes {listed(expected, 'none')}")
        return parsed

    return parse_all
