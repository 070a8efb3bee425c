"""The results of test connections that take the same route to the primary as an application.

These results are only reported. The state machine never sees them, so they can neither delay nor
trigger a failover.
"""

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from failoverd.core.facts.values import NodeName, TargetName
from failoverd.core.readiness.concerns import Concern
from failoverd.core.readiness.fixes import Fix


class Reach(enum.StrEnum):
    """Whether a client's connection reaches the primary. The worst result comes first."""

    FAILED = "failed"
    """The test connection was refused, or it reached a server other than the primary."""
    UNVERIFIED = "not_verified"
    """It is unknown whether clients reach the primary.

    There is no endpoint to test, or failoverd cannot reach the endpoint or log in there.
    """
    VERIFIED = "verified"


ANSWERS = {
    Reach.FAILED: "EndToEndFailed",
    Reach.UNVERIFIED: "EndToEndUnverified",
    Reach.VERIFIED: "EndToEndVerified",
}
"""The code that is stored in a journal entry's `answer` for each result of a connection test.

The codes must not change.
"""

HANDOVER_ANSWERS = {
    Reach.FAILED: "HandoverFailed",
    Reach.UNVERIFIED: "HandoverUnverified",
    Reach.VERIFIED: "HandoverVerified",
}
"""The same for the verification that a new primary performs a duty of the old one."""


class Duty(enum.StrEnum):
    """What a new primary takes over from the old one. The values are stored in the journal."""

    DATA = "data"
    SLOTS = "slots"
    ARCHIVE = "archive"


LABELS = {
    Reach.FAILED: "FAILS end to end",
    Reach.UNVERIFIED: "not verified end to end",
    Reach.VERIFIED: "verified end to end",
}


@dataclass(frozen=True, slots=True)
class Verification:
    """The result of connecting through a redirect target, or with the application's login."""

    reach: Reach
    detail: str
    timed_out: bool = False

    @property
    def sentence(self) -> str:
        return f"{LABELS[self.reach]}: {self.detail}"


def worst_of(paths: Sequence[Verification]) -> Verification:
    """Combine several connection test results, such as one per name server, into the worst one."""
    reach = min((path.reach for path in paths), key=list(Reach).index)
    details = dict.fromkeys(path.detail for path in paths if path.reach is reach)
    return Verification(reach, "; ".join(details), any(path.timed_out for path in paths))


@dataclass(frozen=True, slots=True)
class RedirectProblem:
    """A reason why a future redirect would fail, or would not bring clients to the new primary."""

    sentence: str
    fixes: tuple[Fix, ...] = ()
    node: NodeName | None = None
    """The node to which a redirect would fail, or None if it would fail for every node."""
    is_certain: bool = True
    timed_out: bool = False
    """Whether this only says that a test did not finish."""
    hazard: Concern | None = None
    """Set if the problem degrades the verdict, although a redirect would work."""


@dataclass(frozen=True, slots=True)
class EndToEndFindings:
    """The latest results of testing connections through proxies and with the application's login.

    Anything that has not been tested yet has no entry.
    """

    targets: Mapping[TargetName, Verification] = field(
        default_factory=dict[TargetName, Verification]
    )
    problems: Mapping[TargetName, tuple[RedirectProblem, ...]] = field(
        default_factory=dict[TargetName, tuple[RedirectProblem, ...]]
    )
    application: Verification | None = None
    """The result of the application's login and query through its own connection string."""
    login_errors: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """For each node, the error from trying the application's login and query, or "" on success."""
