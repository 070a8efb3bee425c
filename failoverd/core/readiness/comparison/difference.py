"""Define the result of comparing a standby with the primary."""

import enum
from collections.abc import Collection
from dataclasses import dataclass

from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.readiness.fixes import Fix


class Consequence(enum.StrEnum):
    """How serious a standby's difference from the primary would be after its promotion.

    The values are listed from worst to harmless.
    """

    FAILURE = "failure"
    """Promoting the standby would break applications or replication."""
    WARNING = "warning"
    """Promoting the standby would change durability or backups, or might affect some clients."""
    OTHER = "other"
    EXPECTED = "expected"
    """The difference is normal, because it follows from the node's role or identity."""


ABSENT, HIDDEN = "(none)", "(hidden)"


@dataclass(frozen=True, slots=True)
class Difference:
    """One way in which a standby differs from the primary. Every field is safe to print."""

    key: str
    """The name of this difference, which an operator can list in `accept_differences`."""
    primary: str
    standby: str
    consequence: Consequence = Consequence.OTHER
    effect: str = ""
    """What would happen after a promotion, or why the difference is expected."""
    fixes: tuple[Fix, ...] = ()
    after_restart: bool = False
    """Whether the two servers would differ in this setting only after they are restarted."""
    summary: str = ""
    """A description of the difference for messages, or "" to build one from the two values."""
    check: str = ""
    """The name of the readiness check that reports this difference, if it has a specific one.

    If this is empty, one of the general checks reports it, according to how serious it is.
    """
    assignment: str = ""
    """The argument of the `failoverd set` that the standby may have missed, quoted for a shell."""
    is_hazard: bool = False
    """Whether this is a warning that is known to break backups or indexes after a promotion."""

    @property
    def sentence(self) -> str:
        verb = "would be" if self.after_restart else "is"
        values = f"{self.key} {verb} {self.standby}, but {self.primary} on the primary"
        if self.primary == self.standby:
            values = f"{self.key} {verb} different from the primary's"
        when = "after a restart, " if self.after_restart else ""
        return when + ": ".join(filter(None, (self.summary or values, self.effect)))

    def is_accepted(self, patterns: Collection[str]) -> bool:
        """Return whether this is accepted. `collation_versions` stands for every database."""
        is_version = self.key.startswith("collation_versions:")
        keys = (self.key, "collation_versions") if is_version else (self.key,)
        return any(is_accepted(key, patterns) for key in keys)


@dataclass(frozen=True, slots=True)
class Comparison:
    """The differences between one standby and the primary."""

    primary: str
    differences: tuple[Difference, ...] = ()
    not_compared: tuple[str, ...] = ()
    """The parts of the two servers, such as pg_hba.conf, that could not be compared, and why."""
    is_partial: bool = False
    """Whether only the running settings could be compared, because a host did not report more."""
    missing_data: str = ""
    """A summary of the data that the standby lacks, or "" if none is known."""
    is_data_compared: bool = False
    are_collations_compared: bool = False
    """Whether the versions of the collations in use were read in every database of both nodes."""
