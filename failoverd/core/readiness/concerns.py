"""Define the decision that every warning needs: whether all can be well despite it.

The verdict is not `well` over a known fault that one ordinary event would turn into an outage, a
loss, a broken backup or a node that stays out of the cluster. Such events are a restart, a reboot,
a dropped connection, a failover, and the growth of the data.

A concern is a constant of any module in this package, from where docs/readiness.md collects it.
"""

import enum
from dataclasses import dataclass


class Weight(enum.Enum):
    HAZARD = enum.auto()
    """The warning degrades the verdict, unless the operator accepts it."""
    POLLED = enum.auto()
    """The verdict takes the same fault from the polls, which see its start and end sooner."""
    CAUTION = enum.auto()
    """It is unverified, follows the load, was chosen, or only makes a recovery slower."""


@dataclass(frozen=True, slots=True)
class Concern:
    """One kind of warning of a check."""

    check: str
    weight: Weight
    text: str
    as_primary: bool = False
    """Whether it does harm only on a node that is the primary, or may become it."""


def hazard(check: str, headline: str, *, as_primary: bool = False) -> Concern:
    """Declare a warning that degrades the verdict. Its headline may name the `{node}`."""
    return Concern(check, Weight.HAZARD, headline, as_primary)


def polled(check: str, fault: str) -> Concern:
    """Declare a warning that repeats a problem which the verdict has already."""
    return Concern(check, Weight.POLLED, fault)


def caution(check: str, reason: str) -> Concern:
    """Declare a warning despite which all is well. The reason is for the manual."""
    return Concern(check, Weight.CAUTION, reason)


def acceptance_key(check: str) -> str:
    """Return the entry of `accept_differences` that accepts a check's hazards."""
    return f"warning:{check}"
