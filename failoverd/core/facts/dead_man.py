"""Track renewals of the dead-man switch, and compute when it has provably fired.

The switch stops its server when it has not been renewed for its TTL and none of its named standbys
answers it (host_program/dead_man_watcher.sh). The proof that it has fired, `dead_man_expired`, has
two parts. Every named standby is reachable and has been detached from the primary by us, so none
has answered since. And enough time has passed for the switch to query the standbys and kill the
server.

Two renewals matter, and they may differ. A renewal may have arrived without being acknowledged, so
the TTL counts from the last one *sent*. A renewal may also have been lost, so the time until the
switch disarms itself counts from the last one *acknowledged*. Each renewal is timestamped with the
host's last answer (`HostClockReading`). Renewals sent to a host that has stopped answering
therefore extend nothing, however often they are sent and however late they arrive.

All timestamps here use a clock that keeps running during suspend (CLOCK_BOOTTIME). On a clock that
stops, 50 s since a renewal could really be an hour. Renewals are kept only in memory
(daemon/dead_man_renewal.py).

A new process knows nothing about the renewals, and the switch may have disarmed itself since. It
can prove the fence only with a marker: a catalog row that exists while the watcher runs, on a host
whose start gate is closed. If every named standby is detached, has replayed all its WAL and still
shows the marker, the watcher was running when replication ended. That proof does not expire.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from failoverd.core.facts.cluster import Epoch, Instant, NodeName

TTL_S = 5.0
"""The recommended TTL of the dead-man switch: how long it may go without a renewal."""

HOLD_S = 60.0
"""How long after its last renewal the dead-man switch disarms itself.

This keeps a daemon that has died from causing an outage later.
"""

HOLD_MARGIN_S = 10.0
FIRES_WITHIN_S = 3.0
"""The time that the dead-man switch needs to stop its server once it is due to fire.

That is 1 s to poll the standbys, 1 s to kill the server, and 1 s of margin.
"""

FROZEN_WITHIN_S = 5.0
"""The time allowed for detaching the standbys from the primary.

That is done while the fencing methods that come before the dead-man switch are being tried.
"""

ASKS_BYTES_S = 1024.0
"""The WAL in bytes per second that the dead-man switch writes while it polls the standbys.

It makes five queries per second, and each writes 100 to 200 bytes.
"""

FIRED = "fired"
"""The status that a host reports after the switch has stopped its server."""

SHORTEST_TTL_S = 3.0
"""The shortest TTL that may be configured for the dead-man switch.

A renewal's timestamp can be two seconds old before the next renewal arrives, so a shorter TTL could
expire on a healthy host.
"""

LONGEST_TTL_S = 30.0
"""The longest TTL that may be configured for the dead-man switch.

With a longer one, the switch would have almost no time to fire before it disarms itself.
"""


@dataclass(frozen=True, slots=True)
class ServerRun:
    """Identifies the one postmaster process for which a dead-man switch is armed."""

    boot_id: str
    postmaster_pid: int
    postmaster_started: str


@dataclass(frozen=True, slots=True)
class DeadMan:
    """A dead-man switch that this daemon process armed, and the times of its last renewals."""

    arming: Arming
    armed_for: ServerRun
    sent_at: Instant
    """The latest time from which the switch may be counting its TTL.

    It is an upper bound on the timestamp of every renewal that was sent. Arming the switch counts
    as the first renewal.
    """
    acknowledged_at: Instant
    """The earliest time from which the switch may be counting down to disarming itself.

    It is a lower bound on the timestamp of the last renewal that the host acknowledged.
    """
    latest: HostClockReading
    """The last reading of the host's clock. The next renewal is sent with this timestamp."""


@dataclass(frozen=True, slots=True)
class ExpiryWindow:
    """The period in which a dead-man switch can be proved to have stopped its server.

    It lasts from `begin` to `end`, both excluded.
    """

    begin: Instant
    end: Instant

    def holds(self, now: Instant) -> bool:
        return self.begin < now < self.end

    def opens(self, now: Instant) -> Instant | None:
        """Return the earliest time in this period that is not before `now`, or None."""
        return max(self.begin, now) if self.begin < self.end and now < self.end else None


def window(
    dead_man: DeadMan | None, last_seen: ServerRun | None, frozen: Mapping[NodeName, Instant]
) -> ExpiryWindow | None:
    """Return the period in which the dead-man switch has provably stopped the primary, or None.

    `last_seen` identifies the postmaster that was last seen on the primary. `frozen` maps each
    reachable standby that we detached from the primary to the time of the last probe that showed it
    detached.
    """
    if dead_man is None or last_seen is None or dead_man.armed_for != last_seen:
        return None
    standbys = dead_man.arming.standbys
    if not standbys or not standbys <= frozen.keys():
        return None
    frozen_at = max(frozen[name] for name in standbys)
    silent_from = max(dead_man.sent_at + dead_man.arming.ttl_s, frozen_at)
    ends = dead_man.acknowledged_at + HOLD_S - HOLD_MARGIN_S
    return ExpiryWindow(Instant(silent_from + FIRES_WITHIN_S), Instant(ends))


def marked_window(
    arming: Arming, renewed_until: Instant, frozen: Mapping[NodeName, Instant]
) -> ExpiryWindow | None:
    """Return the period in which an earlier daemon's dead-man switch must have fired, or None.

    This needs the switch's marker, a replicated catalog row which shows that the switch was still
    running when the standbys were detached. The switch therefore cannot have disarmed itself, and
    the period has no end.
    """
    if not arming.marker or not arming.standbys or not arming.standbys <= frozen.keys():
        return None
    frozen_at = max(frozen[name] for name in arming.standbys)
    silent_from = max(renewed_until + arming.ttl_s, frozen_at)
    return ExpiryWindow(Instant(silent_from + FIRES_WITHIN_S), Instant(math.inf))


def sent_by_host_clock(uptime_s: float, answered_at: Instant, now: Instant) -> int:
    """Return the host's estimated uptime in centiseconds, to timestamp a dead-man switch renewal.

    The host reported `uptime_s` in its last reply, which arrived at `answered_at`. It read its
    clock before the reply arrived, so the estimate is never ahead of that clock. A renewal that is
    delayed in transit therefore cannot keep the switch from firing for longer than we assume.
    """
    return int((uptime_s + max(0.0, now - answered_at)) * 100)


# The state of the switch as recorded in the machine.
@dataclass(frozen=True, slots=True)
class HostClockReading:
    """A reading of a host's clock, taken between `asked_at` and `answered_at`."""

    boot_id: str
    uptime_s: float
    asked_at: Instant
    answered_at: Instant


class Phase(enum.StrEnum):
    """The progress of arming a dead-man switch."""

    ASKED = "asked"
    """Arming was requested by this or an earlier process. The switch may or may not be running."""
    ARMED = "armed"
    """The host has confirmed to this daemon process that the switch is armed.

    The daemon renews the switch, and can rely on it to stop an isolated primary.
    """
    LOST = "lost"
    """The daemon can no longer rely on the switch to stop the primary. It may still be running."""
    DISARMING = "disarming"
    INHERITED = "inherited"
    """An earlier daemon process armed the switch, and this process does not renew it.

    The daemon can still rely on it, because a replicated catalog row (the marker) shows whether it
    is running.
    """


@dataclass(frozen=True, slots=True)
class Arming:
    """The record of one node's dead-man switch.

    It is journaled before the switch is armed, and kept until the switch is known to be gone.
    """

    node: NodeName
    standbys: frozenset[NodeName]
    """The standbys that the dead-man switch polls. It does not fire while any of them answers."""
    ttl_s: float
    epoch: Epoch
    phase: Phase
    number: int
    """A sequence number, so that a repeated request to arm or disarm runs as a new action."""
    failed: int = 0
    """The number of consecutive requests to arm or disarm the switch that have failed."""
    retry_at: Instant | None = None
    why: str = ""
    """Why the last request failed, why the switch stopped working, or why it is being disarmed."""
    name: str = ""
    """The name under which the host knows the switch."""
    armed_for: ServerRun | None = None
    reading: HostClockReading | None = None
    """The reading of the host's clock that was sent with the request to arm the switch.

    It counts as the timestamp of the first renewal.
    """
    gated: bool = False
    """Whether the node's start gate was closed when the daemon asked to arm the switch.

    A closed gate keeps a server that the switch has killed from starting again as a primary.
    """
    marker: str = ""
    """The name of the replicated view that shows that the switch is running, or "" if none.

    The name is cleared before the server is allowed to start again.
    """
    inherited_at: Instant | None = None
    """When this daemon process took over the switch from an earlier process.

    The earlier process cannot have renewed the switch after this time.
    """

    @property
    def can_prove(self) -> bool:
        """Return whether this dead-man switch can be used to prove that its server has stopped."""
        return self.phase in (Phase.ARMED, Phase.INHERITED)


def renewals_of(dead_man: DeadMan | None, arming: Arming | None) -> DeadMan | None:
    """Return the renewal times of a dead-man switch, or None if arming it is unconfirmed."""
    if arming is None or not arming.name or arming.armed_for is None or arming.reading is None:
        return None
    if dead_man is not None and dead_man.arming.name == arming.name:
        return dead_man
    first = arming.reading
    return DeadMan(arming, arming.armed_for, first.answered_at, first.asked_at, first)


def provable_dead_man(dead_man: DeadMan | None, arming: Arming | None) -> DeadMan | None:
    """Return the dead-man switch if this daemon process armed it and it is still armed.

    Only then do its renewal times show when it must have fired.
    """
    if arming is None or arming.phase is not Phase.ARMED:
        return None
    return renewals_of(dead_man, arming)


def after_request(dead_man: DeadMan) -> DeadMan:
    """Record that a renewal of the dead-man switch was sent.

    The renewal may delay the firing of the switch even if the host never acknowledges it.
    """
    return replace(dead_man, sent_at=max(dead_man.sent_at, dead_man.latest.answered_at))


def after_answer(dead_man: DeadMan, claimed: HostClockReading, latest: HostClockReading) -> DeadMan:
    """Record that the host acknowledged a renewal of the dead-man switch.

    `claimed` is the timestamp that was sent with the renewal.
    """
    at = max(dead_man.acknowledged_at, claimed.asked_at)
    return replace(dead_man, acknowledged_at=at, latest=latest)
