"""Define the result of comparing a standby with the primary."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase

from failoverd.core.readiness.fixes import Fix


class Consequence(enum.StrEnum):
    """What a difference would mean if the standby were promoted. The worst comes first."""

    FAILURE = "failure"
    """Applications or replication would break."""
    WARNING = "warning"
    """Durability or backups would change, or some clients might be affected."""
    OTHER = "other"
    EXPECTED = "expected"
    """The difference follows from the node's role or identity."""


ABSENT, HIDDEN = "(none)", "(hidden)"


@dataclass(frozen=True, slots=True)
class Difference:
    """One way in which a standby differs from the primary. Every field is safe to print."""

    key: str
    """The name by which `accept_differences` refers to it."""
    primary: str
    standby: str
    consequence: Consequence = Consequence.OTHER
    effect: str = ""
    """What would happen after a promotion, or why the difference is expected."""
    fixes: tuple[Fix, ...] = ()
    after_restart: bool = False
    """Whether the values are those that the servers would have after a restart."""
    summary: str = ""
    """A clause that states the difference, if the key and the two values do not read well."""
    check: str = ""
    """The readiness check that reports it, if that is not the check for its consequence."""

    @property
    def sentence(self) -> str:
        verb = "would be" if self.after_restart else "is"
        values = f"{self.key} {verb} {self.standby}, but {self.primary} on the primary"
        if self.primary == self.standby:
            values = f"{self.key} {verb} different from the primary's"
        when = "after a restart, " if self.after_restart else ""
        return when + ": ".join(filter(None, (self.summary or values, self.effect)))

    def is_accepted(self, patterns: Iterable[str]) -> bool:
        """Return whether one of the patterns matches the key. Only `*` is a wildcard."""
        return any(
            fnmatchcase(self.key.lower(), pattern.lower().replace("[", "[[]").replace("?", "[?]"))
            for pattern in patterns
        )


@dataclass(frozen=True, slots=True)
class Comparison:
    """The differences between one standby and the primary."""

    primary: str
    differences: tuple[Difference, ...] = ()
    not_compared: tuple[str, ...] = ()
    """What could not be compared, each with the reason."""
    is_partial: bool = False
    """Whether only the running settings could be compared."""
