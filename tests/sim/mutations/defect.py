"""A deliberate defect: a replacement of text, and what it comes to."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mutation:
    name: str
    old: str
    """Stands once in all of the source."""
    new: str
    sentence: str


def of(*defects: tuple[str, str, str, str]) -> list[Mutation]:
    return [Mutation(*defect) for defect in defects]
