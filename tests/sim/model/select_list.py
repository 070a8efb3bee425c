"""Evaluates a `select` without a `from` clause, given the meaning of its simplest expressions.

This lets the text of a statement decide what it does: a condition that is removed from it is no
longer checked, and one that is added must be known.
"""

from collections.abc import Callable, Mapping
from typing import Any

Evaluate = Callable[[Any], Any]


def compile_select(statement: str, expressions: Mapping[str, Evaluate]) -> Evaluate:
    """Return a function that computes the statement's row. Raises KeyError with an unknown part."""
    text = " ".join(statement.split())
    if not text.startswith("select ") or len(_split(text, " from ")) > 1:
        raise KeyError(text)
    columns = {}
    for column in _split(text.removeprefix("select "), ", "):
        parts = _split(column, " as ")
        columns[parts[-1]] = _compile(parts[0], expressions)
    return lambda query: {name: evaluate(query) for name, evaluate in columns.items()}


def _compile(text: str, expressions: Mapping[str, Evaluate]) -> Evaluate:
    if text in expressions:
        return expressions[text]
    if text.startswith("case when ") and text.endswith(" end"):
        condition, branches = _split(text[len("case when ") : -len(" end")], " then ")
        parts = (condition, *_split(branches, " else "), "null")
        test, value, otherwise = (_compile(part, expressions) for part in parts[:3])
        return lambda query: value(query) if test(query) else otherwise(query)
    if len(conditions := _split(text, " and ")) > 1:
        tests = [_compile(condition, expressions) for condition in conditions]
        return lambda query: all(test(query) for test in tests)
    if text.startswith("not "):
        negated = _compile(text.removeprefix("not "), expressions)
        return lambda query: not negated(query)
    if len(sides := _split(text, " = $")) > 1:
        left, index = _compile(sides[0], expressions), int(sides[1]) - 1
        return lambda query: left(query) == query.arguments[index]
    if text.endswith("::text"):
        inner = _compile(text.removesuffix("::text"), expressions)
        return lambda query: None if (result := inner(query)) is None else str(result)
    raise KeyError(text)


def _split(text: str, separator: str) -> list[str]:
    """Split the text at each separator that is outside all parentheses."""
    parts: list[str] = []
    for piece in text.split(separator):
        if parts and parts[-1].count("(") > parts[-1].count(")"):
            parts[-1] += separator + piece
        else:
            parts.append(piece)
    return parts
