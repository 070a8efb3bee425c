"""A message whose parts stay apart until it is printed, like those of a PostgreSQL error."""

from dataclasses import dataclass

ADVICE_SEPARATOR = " To do: "
"""Separates the statement from the advice in a journal entry.

This is part of the stored format and must not be reworded.
"""


@dataclass(frozen=True, slots=True)
class Message:
    summary: str
    """One sentence that says what happened."""
    detail: str = ""
    """Further sentences, which a short form leaves out."""
    hint: str = ""
    """What the operator should do. It may end with a command, so it comes last, as written."""
    cause: str = ""
    """An error of another program, which is quoted in parentheses at the end of the summary."""

    @property
    def opening(self) -> str:
        """The summary with its cause."""
        return f"{self.summary.removesuffix('.')} ({self.cause})." if self.cause else self.summary

    @property
    def rest(self) -> str:
        """Everything that follows the opening."""
        return f"{self.detail}{ADVICE_SEPARATOR}{self.hint}".lstrip() if self.hint else self.detail

    def __str__(self) -> str:
        return f"{self.opening} {self.rest}" if self.rest else self.opening
