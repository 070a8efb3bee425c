"""The record of a hold: a pause in which an operator restores or upgrades the primary."""

import enum
from dataclasses import dataclass

from failoverd.core.facts.storage import CLEAR, NOW, RETRY, stored
from failoverd.core.facts.values import Instant, Lsn, NodeName, TargetName


class HoldPurpose(enum.StrEnum):
    RESTORE = "restore"
    UPGRADE = "upgrade"


class HoldPhase(enum.StrEnum):
    """The phases in their order. The last two follow `adopt`, which ends the pause."""

    CLOSING = "closing"
    CATCHING_UP = "catching_up"
    DETACHING = "detaching"
    READY = "ready"
    STARTING = "starting"
    """The adopted node was fenced. It is started once the node that it replaces is fenced."""
    ADMITTING = "admitting"
    """Applications wait until their commits would be as safe as configured."""


@dataclass(frozen=True, slots=True)
class PrimaryHold:
    node: NodeName
    purpose: HoldPurpose
    phase: HoldPhase
    since: Instant = stored(Instant(0.0), on_restart=NOW, timer=None)
    """When the phase began or a target was last closed. Earlier probes are ignored."""
    started: str = ""
    """The start time of the primary's postmaster when the hold began, if it was running."""
    position: Lsn | None = None
    """The primary's WAL position once applications were held back."""
    closed: frozenset[TargetName] = frozenset()
    has_stopped: bool = False
    """Whether the primary has been seen stopped or replaced since the hold became ready."""
    failure: str = ""
    """Why the last action failed."""
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)

    @property
    def is_adopted(self) -> bool:
        return self.phase in (HoldPhase.STARTING, HoldPhase.ADMITTING)

    @property
    def closes_responder(self) -> bool:
        """Whether the primary's host must fail its health check. An upgraded server does anyway."""
        return self.purpose is HoldPurpose.RESTORE

    @property
    def detaches(self) -> bool:
        """Whether the standbys and the keeper must not follow the primary.

        They cannot follow an upgraded server anyway. So they stay attached until the old one stops,
        and get the commits of the clients that were not held back.
        """
        if self.purpose is HoldPurpose.UPGRADE:
            return self.has_stopped
        return self.phase in (HoldPhase.DETACHING, HoldPhase.READY)
