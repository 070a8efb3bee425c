"""The parts of the cluster state that track restarts, start gates and unfinished power-offs."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.safeguards import GATE_PARTS, Safeguard
from failoverd.core.facts.storage import CLEAR, CUSTOM, DEADLINE, NOW, RETRY, stored
from failoverd.core.facts.values import Instant, NodeName, Timeline, WallTime
from failoverd.core.state.effects import MaintainSlots, Restart, RetainWal

MAX_FAILED_STARTS = 3
FAILED_STARTS_WINDOW_S = 600.0
"""The period within which MAX_FAILED_STARTS failed starts make failoverd stop restarting."""

STABLE_AFTER_S = 5.0
"""A restarted server must stay up for this long, or else the start counts as failed."""


class RestartPhase(enum.StrEnum):
    """The progress of restarting one server."""

    REQUESTED = "requested"
    """failoverd has decided to start the server, and the result is not known yet."""
    STARTED = "started"
    """The server was started, but has not yet stayed up long enough to count as stable."""
    FAILED = "failed"
    """The start failed, and will be retried."""
    REFUSED = "refused"
    """The server was not started, because that was unsafe or its host did not respond.

    The restart will be tried again.
    """
    GAVE_UP = "gave_up"
    """The server failed to start too often, so failoverd has stopped trying.

    That lasts until the server is seen running, or an operator runs `failoverd ack`.
    """
    RUNNING = "running"
    """The server is running again.

    Its record is kept only so that its recent failed starts still count toward the limit.
    """


@dataclass(frozen=True, slots=True)
class ServerRestart:
    """The attempts to restart one server."""

    phase: RestartPhase
    as_primary: bool
    why: str
    """The reason for the restart, or else the reason why it failed or was refused."""
    number: int = 0
    """A sequence number, so that each attempt to start the server runs as a new action."""
    failed_starts: tuple[WallTime, ...] = stored((), shifts=False)
    """The times of recent failed starts. A start in progress counts as failed until it succeeds."""
    since: Instant = stored(Instant(0.0), on_restart=NOW, timer=None)
    """When the restart entered its current phase. Probes that began earlier are ignored."""
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=None)
    last_error: str = ""
    """The last fatal error in the server's own log."""
    request: Restart | None = stored(None, on_restart=CLEAR)
    """The start action that is pending while the phase is REQUESTED.

    A restarted daemon discards it, and decides again whether to start the server.
    """
    follows_refusal: bool = stored(False, added=True)
    """Whether the previous attempt was refused."""
    is_barred: bool = stored(False, added=True)
    """Whether the refusal is for a reason other than the server itself, such as a lost standby."""

    @property
    def has_unconfirmed_bar(self) -> bool:
        """Return whether an attempt could not check another node, and no probe has agreed yet."""
        return self.is_barred and self.retry_at is not None

    @property
    def is_refused(self) -> bool:
        """Return whether an attempt was refused. A retry changes that only by its result."""
        is_retry = self.phase is RestartPhase.REQUESTED and self.follows_refusal
        return is_retry or (self.phase is RestartPhase.REFUSED and not self.is_barred)

    @property
    def has_failed(self) -> bool:
        """Return whether the server was asked to start, and did not."""
        is_down = self.phase in (RestartPhase.FAILED, RestartPhase.REFUSED, RestartPhase.GAVE_UP)
        return is_down and bool(self.failed_starts)

    @property
    def is_under_way(self) -> bool:
        """Return whether the server is being started, or another attempt is about to follow."""
        return self.phase in (RestartPhase.REQUESTED, RestartPhase.STARTED, RestartPhase.FAILED)


@dataclass(frozen=True, slots=True)
class Gate:
    """The wanted state of a node's start gate, the script that can keep a primary from starting.

    It is journaled before the host is asked to change the gate.
    """

    closed: bool
    confirmed: bool = False
    """Whether the host has confirmed that it has stored the start gate's wanted state on disk."""
    attempt: int = 0
    since: Instant = stored(Instant(0.0), on_restart=CLEAR, timer=None)
    """When the gate's state was last requested or confirmed. Older probe results are ignored."""
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    this_boot: bool = stored(False, added=True)
    """Whether the gate is open only until its host reboots."""
    missing: frozenset[Safeguard] = stored(frozenset[Safeguard](), added=True)
    """The safeguards that were not in place when the host was last inspected."""
    closes_responder: bool = stored(False, added=True)
    """Whether the same request makes the host fail its primary check, for a hold."""

    @property
    def holds(self) -> bool:
        """Return whether the node's start gate is known to be closed and in place."""
        return self.closed and self.confirmed and self.missing.isdisjoint(GATE_PARTS)


@dataclass(frozen=True, slots=True)
class PrimaryRecord:
    """The record that the confirmed primary's host should have. It is journaled first."""

    node: NodeName
    timeline: Timeline
    peers: frozenset[NodeName]
    known_peers: frozenset[NodeName]
    """The peers that are in the host's record, whether or not the latest request has arrived."""
    login_stamp: str
    number: int = 0
    """A sequence number, so that each request runs as a new action."""
    confirmed: bool = False
    failed: int = 0
    since: Instant = stored(Instant(0.0), on_restart=CLEAR, timer=None)
    """When the host confirmed the record. Older probe results are ignored."""
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    restarts: bool = stored(False, added=True)
    """Whether the host's watcher may restart the primary after a crash."""


@dataclass(frozen=True, slots=True)
class PendingPowerOff:
    """A power-off that may have been requested, and that may still take effect."""

    timeout_s: float
    until: Instant = stored(on_restart=CUSTOM, timer=DEADLINE)


@dataclass(frozen=True, slots=True)
class SlotChange:
    """A change of a node's logical slots, or of the settings that they need."""

    request: MaintainSlots
    retry_at: Instant | None = stored(None, timer=None)
    """When the next change may be requested, or None while this one has not been answered."""


@dataclass(frozen=True, slots=True)
class WalRetention:
    """The latest request about the WAL that a node retains for the primary's consumers."""

    request: RetainWal
    settings_loaded: str
    """When the node had last loaded its configuration at the time of the request."""
    retry_at: Instant | None = stored(None, timer=None)
    """When the request may be repeated, or None while it has not been answered."""
    has_failed: bool = False
