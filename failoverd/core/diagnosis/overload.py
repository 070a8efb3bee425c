"""Tell an overloaded primary from a hung one.

Neither answers in time, although its host accepts the TCP connection. Only the overloaded one still
sends new WAL afterwards. Keepalives and answers to queries do not count, because they need no disk.
The primary may then be silent for far longer than the threshold, since each of its processes waits
for its turn. One that hangs without such a history, or whose host is lost, gets no extra time.
"""

from dataclasses import dataclass

from failoverd.core.facts.cluster import UNANSWERED, ClusterView, Look, NodeReport, Outcome
from failoverd.core.facts.values import Instant, Lsn

OVERLOADED_SILENCE_S = 30.0
"""How long an overloaded primary may be silent before it counts as hung."""

SLOW_SILENCE_S = 10.0
"""The same for one that has only answered slowly, and may have no WAL to send."""


@dataclass(frozen=True, slots=True)
class Overload:
    """The evidence that the primary is slow rather than hung."""

    unanswered_at: Instant | None = None
    """When a connection first went unanswered, unless one has succeeded since."""
    late_at: Instant | None = None
    """The last progress after that, while connections were still unanswered."""
    received: Lsn | None = None
    """The furthest position of the standbys in the previous round of that period."""


def _is_unanswered(look: Look) -> bool:
    return look.outcome is Outcome.TIMED_OUT and look.code == UNANSWERED


def update_overload(
    overload: Overload, primary: NodeReport, view: ClusterView, alive_at: Instant
) -> Overload:
    """Add a round of probes. `alive_at` is the primary's last sign of life."""
    if not _is_unanswered(primary.fresh):
        return overload if overload.unanswered_at is None else Overload(None, overload.late_at)
    servers = (report.server for report in view.others(primary.name))
    positions = [server.received_lsn for server in servers if server and server.received_lsn]
    before = overload.received
    received = max([*positions, before] if before else positions, default=None)
    if overload.unanswered_at is None:
        return Overload(primary.fresh.ended_at, overload.late_at, received)
    is_late = alive_at > overload.unanswered_at and received != before
    return Overload(overload.unanswered_at, alive_at if is_late else overload.late_at, received)


def is_overloaded(overload: Overload, primary: NodeReport) -> bool:
    """Return whether the primary's present silence is explained by its load."""
    if overload.late_at is None or not _is_unanswered(primary.fresh):
        return False
    return primary.began_at - overload.late_at < OVERLOADED_SILENCE_S
