"""A unit is the smallest piece of work that has a result of its own, such as a test or a seed."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Job:
    """One process. All units that share an expensive fixture have the same job."""

    group: str
    """The row of the report that counts its units."""
    command: tuple[str, ...]
    environment: tuple[tuple[str, str], ...] = ()
    success_pattern: str | None = None
    """What a campaign prints only if it did all its work. It is None for pytest."""
    needs_idle_machine: bool = False
    xdist_group: str = ""
    """Divides the tests of a file among several jobs."""
    files: tuple[str, ...] = ()
    """Its own file and the pages that it reads. A change to one voids its results."""


@dataclass(frozen=True, slots=True)
class Unit:
    name: str
    job: Job
    estimate_s: float
    """The expected duration, until one has been measured."""
    node_id: str = ""
    """The test's name in pytest, which its variants share."""


@dataclass(frozen=True, slots=True)
class Suite:
    """Everything that there is to run in a checkout."""

    list_units: Callable[[], Sequence[Unit]]
    environment: Mapping[str, str]
    citing_pages: Sequence[str] = ()


class QualifyError(Exception):
    """Nothing can be run or reported."""
