"""A planted defect: a text replacement and a description of its effect."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mutation:
    name: str
    old: str
    """The text to replace, which must occur exactly once in the source."""
    new: str
    sentence: str
    test: str = ""
    """For a defect in a shell script, the test that must fail. The simulator runs no scripts."""


def of(*defects: tuple[str, str, str, str] | tuple[str, str, str, str, str]) -> list[Mutation]:
    return [Mutation(*defect) for defect in defects]
