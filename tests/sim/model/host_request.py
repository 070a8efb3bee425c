"""The requests that the simulated host program receives, and its answers."""

from __future__ import annotations

from dataclasses import dataclass, field

from failoverd.core.facts.cluster import HostFacts, Lsn, NodeName, SavedSettings
from failoverd.core.state.effects import StopMode

DONE = 0
WRONG_CLUSTER = 10
NOT_DONE = 11
ALIVE = 13
STALE_EPOCH = 14
EXPIRED = 15
FOREIGN_GUARD = 17
BUSY = "another act is under way"


@dataclass(frozen=True, slots=True)
class Act:
    """A host verb with its arguments."""

    verb: str
    system: str = ""
    owner: str = ""
    epoch: int = 0
    boot: str = ""
    expires: float = 0.0
    mode: StopMode | None = None
    saved: SavedSettings | None = None
    marker_epoch: int = 0
    carried: tuple[int, ...] = ()
    standbys: tuple[NodeName, ...] = ()
    """The witnesses of a dead-man switch."""
    peers: tuple[NodeName, ...] = ()
    restarts: bool = False
    outdated_markers: frozenset[str] = frozenset()
    ttl_s: float = 0.0
    arming: str = ""
    sent: float = 0.0
    """The time that a renewal claims to have been sent at, by the host's clock."""
    closed: bool = False
    this_boot: bool = False
    as_primary: bool = False
    restart_id: int = 0
    timeline: int = 0
    until: Lsn | None = None
    """The position that the WAL of a restarted primary must reach."""
    began: float = 0.0
    by: str = ""
    """The name of the daemon that sent the request. Only the invariants read it."""
    automatic: bool = False
    """True for a fence that no operator ordered. Only the invariants read it."""


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    reason: str = ""
    facts: HostFacts | None = None
    fields: dict[str, object] = field(default_factory=dict[str, object])
