"""The results of connecting as an application does, and the rule that combines them.

These results are only reported. The state machine never sees them, so they can neither delay nor
trigger a failover.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from failoverd.core.facts.cluster import NodeName, TargetName
from failoverd.core.readiness.fixes import Fix


class Reach(enum.StrEnum):
    """Whether a client's connection reaches the primary. The worst result comes first."""

    FAILED = "failed"
    """The connection was refused, or it reached another server."""
    UNVERIFIED = "not_verified"
    """There is no endpoint to try, or failoverd cannot reach it or log in there."""
    VERIFIED = "verified"


ANSWERS = {
    Reach.FAILED: "EndToEndFailed",
    Reach.UNVERIFIED: "EndToEndUnverified",
    Reach.VERIFIED: "EndToEndVerified",
}
"""The `answer` of the journal entry for each result. These names are stored."""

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

    @property
    def sentence(self) -> str:
        return f"{LABELS[self.reach]}: {self.detail}"


def worst_of(paths: Sequence[Verification]) -> Verification:
    """Combine the results of all paths through one target, such as each of its name servers."""
    reach = min((path.reach for path in paths), key=list(Reach).index)
    details = dict.fromkeys(path.detail for path in paths if path.reach is reach)
    return Verification(reach, "; ".join(details))


@dataclass(frozen=True, slots=True)
class RedirectProblem:
    """A reason why a future redirect would fail, or would not bring clients to the new primary."""

    sentence: str
    fixes: tuple[Fix, ...] = ()
    node: NodeName | None = None
    """The node that is affected, or None if every redirect of the target is."""
    is_certain: bool = True


@dataclass(frozen=True, slots=True)
class EndToEndFindings:
    """The latest results. A target or login that has not been tried yet is absent."""

    targets: Mapping[TargetName, Verification] = field(
        default_factory=dict[TargetName, Verification]
    )
    problems: Mapping[TargetName, tuple[RedirectProblem, ...]] = field(
        default_factory=dict[TargetName, tuple[RedirectProblem, ...]]
    )
    application: Verification | None = None
    """The result of the application's login and query through its own connection string."""
    login_errors: Mapping[NodeName, str] = field(default_factory=dict[NodeName, str])
    """Why the application's login or query fails directly on each node. Empty if it works."""
