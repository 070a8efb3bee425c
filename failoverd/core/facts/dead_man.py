"""Track renewals of the dead-man switch, and compute when it has provably fired (rule 21).

An armed primary holds a lease, which its host's watcher enforces (watcher.sh). The
daemon renews it, and a witness can extend it briefly. Each grant counts from a time on the host's
clock that precedes the answer, so it ends no later than its length after the daemon sent it, or
after the witness was frozen. A renewal grants the TTL plus RENEWAL_SLACK_S, and a witness grants
WITNESS_GRANT_S. A witness answers in a new or an open session, and a freeze ends such sessions. The
proof is that every possible grant ended EXPIRY_MARGIN_S ago. While no daemon runs, the keeper can
grant as much as a renewal, from a time before the next daemon's start (keeper/lease.py).

While commits are synchronous, detaching the receivers protects them without any clock, so the lease
can be short. If the watcher has confirmed that it knows sized renewals, each one names its length:

- A short one grants SHORT_GRANT_S, and the proof adds only SHORT_MARGIN_S. The watcher suspends the
  server when it ends, so a late answer costs a pause and no session.
- The daemon keeps a slot, the hold, on each witness. The watcher drops it at most TAKE_HOLD_EVERY_S
  before each question that can extend the lease. A frozen witness that still has it has therefore
  granted nothing since shortly after its creation, and the proof need not count from the freeze.
- An overloaded host gets long ones instead of being disarmed. The journal has the longer TTL first.

Once the witnesses are frozen, a watcher that can be reached is asked to end the lease early. Its
confirmation replaces the wait, because it then ignores every grant that was given before.

The watcher may release the lease, but drops its marker from a witness first. So every witness must
show the marker after it was frozen. The watcher does that in these cases:

- It runs late. It then suspends the server, and continues it only with a valid or released lease.
- It is being stopped, or its gate or unit is gone.
- No daemon has renewed the lease for 60 s. A daemon that reaches only the witnesses postpones this
  by creating the hold again, which grants no time.
- The asynchronous commits that nobody else has seen could soon span more than the TTL plus 3 s.

A watcher that has died enforces nothing. The proof therefore needs one of three kinds of evidence
that it ran: systemd supervises it, this process got an acknowledgment in the last 50 s, or the
witnesses have replayed a temporary view that its session holds.

All timestamps here use a clock that keeps running during suspend (CLOCK_BOOTTIME). Renewals are
kept only in memory (daemon/dead_man_renewal.py).
"""

import enum
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from failoverd.core.facts.storage import CLEAR, CUSTOM, RETRY, stored
from failoverd.core.facts.values import Epoch, Instant, NodeName

TTL_S = 5.0
"""The recommended TTL of the dead-man switch: how long it may go without a renewal."""

SLOW_TTL_S = 20.0
"""The TTL of a sized lease on an overloaded host, where each step of a renewal can take seconds."""

HOLD_S = 60.0
"""How long after its last renewal the dead-man switch disarms itself.

This keeps a daemon that has died from causing an outage later. One that is only cut off postpones
that through the witnesses (daemon/dead_man_renewal.py).
"""

HOLD_MARGIN_S = 10.0

HOLD_LANDS_WITHIN_S = 15.0
"""How late an unanswered request can begin to create a hold: its deadline plus statement timeout.

No timeout interrupts the slot's fsync. Only the answer to a later request shows that it has ended.
"""

UNWATCHED_LIMIT_S = 2.5
"""How long a watcher may be missing, as while it reconnects, before its switch counts as lost."""

FIRES_WITHIN_S = 3.0
"""How long after its TTL the dead-man switch has stopped an isolated primary.

That is 2 s by which a renewal outlasts the TTL, and 1 s to kill the server.
"""

# host_program/program.py writes the next eight times into the watcher's script. A change alters
# the program's digest, and a host keeps its old value until `setup` replaces its scripts.

WITNESS_GRANT_S = 3.0
"""How long a witness's answer lets the primary run.

It must exceed ASK_EVERY_S plus the script's OVERSLEPT_GRACE (2.3 s together), or the witnesses
cannot keep the lease of a watcher that runs late. Shortening it does not shorten the fence proof,
which waits for LONGEST_WITNESS_GRANT_S. Lengthening it is safe only if every daemon is upgraded
before the hosts are (tests/compatibility/test_watcher_grants.py).
"""

ANSWER_WITHIN_S = WITNESS_GRANT_S - 0.5
"""How long the watcher waits for a witness. A later answer would leave too little of its grant."""

RENEWAL_SLACK_S = 2.0
"""How much longer than the TTL a renewal lets the primary run.

Shortening it makes the fence proof unsafe, because installed watchers keep their longer grant.
Lengthening it has the same condition as for WITNESS_GRANT_S.
"""

ASK_EVERY_S = 0.5
"""How often the watcher asks the witnesses while renewals are missing."""

RELEASE_LEAD_S = RENEWAL_SLACK_S + ASK_EVERY_S + WITNESS_GRANT_S - FIRES_WITHIN_S
"""The watcher gives up the lease once unseen commits span a renewal's grant minus this time.

One more question and its grant can follow, so a failover loses at most the commits of the TTL plus
FIRES_WITHIN_S.
"""

SHORT_BELOW_S = 5.0
"""A sized renewal that grants less is short, and the watcher never lets the server outrun it."""

TAKE_HOLD_EVERY_S = 2.5
"""How long after it has dropped a witness's hold the watcher may take time from that witness.

Each further attempt writes an error to the witness's log. Lengthening it has the same condition as
for WITNESS_GRANT_S.
"""

SLOW_HEARTBEAT_S = 3.0
"""How often the watcher looks for a renewal while the last one was for SLOW_TTL_S or longer."""

SHORT_GRANT_S, SHORT_MARGIN_S = 3.5, 0.5
"""What a short renewal grants, and how long the proof waits after it.

Together they end with the default threshold. After one missed renewal, a second remains for the
login to a witness.
"""

LONGEST_WITNESS_GRANT_S = max(3.0, WITNESS_GRANT_S)
"""The longest witness grant of any release, which a host's installed watcher may still have."""

EXPIRY_MARGIN_S = 2.0
"""How long the fence proof waits after the last grant, for a watcher that runs late."""

FROZEN_WITHIN_S = 5.0
"""The time allowed for detaching the standbys from the primary.

That is done while the fencing methods that come before the dead-man switch are being tried.
"""


MARGIN_BYTES_S = 1024.0
"""The margin, in bytes per second, on the estimated WAL rate of a primary that its switch stopped.

Without it, the estimate for a nearly idle primary can be lower than the real loss.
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
class Renewals:
    """What this daemon process knows about its renewals of the dead-man switch."""

    sent_at: Instant = Instant(-math.inf)
    """An upper bound on the timestamp of every full renewal sent, even if none was acknowledged."""
    acknowledged: str = ""
    """The ID of the lease that the host last acknowledged."""
    acknowledged_at: Instant = Instant(-math.inf)
    """A lower bound on the timestamp of the last renewal that the host acknowledged."""
    unwatched_since: Instant | None = None
    """Since when the primary has been answering without a sign of its watcher."""
    sized_until: Instant = Instant(-math.inf)
    """When every sized renewal that was sent has ended, with its margin."""
    held_by: Mapping[NodeName, Instant] = frozendict()
    """For each witness, a time after which no request of this process can create its hold.

    It is infinite while the last request is unanswered.
    """


def renewed_until(arming: Arming, renewals: Renewals, inherited_at: Instant | None) -> Instant:
    """Return an upper bound on the timestamp of every renewal that any daemon has sent.

    `inherited_at` is `Arming.inherited_at` on the clock of the renewals.
    """
    armed_at = None if arming.reading is None else arming.reading.answered_at
    return max(at for at in (renewals.sent_at, armed_at, inherited_at) if at is not None)


def expires_at(
    arming: Arming,
    renewed: Instant,
    asked: Mapping[NodeName, Instant],
    sized_until: Instant = Instant(-math.inf),
) -> Instant:
    """Return when the switch must have stopped the server, if it was armed and its watcher ran.

    `asked` maps every witness to a time after which no question to it has extended the lease.
    """
    vouched_until = max(asked[name] for name in arming.standbys) + LONGEST_WITNESS_GRANT_S
    granted_until = max(renewed + arming.ttl_s + RENEWAL_SLACK_S, vouched_until)
    return Instant(max(granted_until + EXPIRY_MARGIN_S, sized_until))


def last_asked_at(
    witness: NodeName, frozen_at: Instant, renewals: Renewals, inherited_at: Instant | None
) -> Instant:
    """Return that time for a witness that still had its hold after it was frozen (rule 21p)."""
    inherited_by = -math.inf if inherited_at is None else inherited_at + HOLD_LANDS_WITHIN_S
    held_by = max(renewals.held_by.get(witness, math.inf), inherited_by)
    return Instant(min(frozen_at, held_by + TAKE_HOLD_EVERY_S))


def watched_until(arming: Arming, renewals: Renewals) -> Instant:
    """Return until when the watcher is taken to be running, without a look at its view."""
    if arming.supervised:
        return Instant(math.inf)
    times = [] if arming.reading is None else [arming.reading.asked_at]
    if renewals.acknowledged in arming.names:
        times.append(renewals.acknowledged_at)
    if not times or renewals.unwatched_since is not None:
        return Instant(-math.inf)
    return Instant(max(times) + HOLD_S - HOLD_MARGIN_S)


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
    """An earlier daemon process armed the switch, and its marker shows whether it still is."""


@dataclass(frozen=True, slots=True)
class Arming:
    """The record of one node's dead-man switch.

    It is journaled before the switch is armed, and kept until the switch is known to be gone.
    """

    node: NodeName
    standbys: frozenset[NodeName]
    """The witnesses. The switch does not fire while any of them vouches for the primary."""
    ttl_s: float
    """No renewal grants more than this plus RENEWAL_SLACK_S."""
    epoch: Epoch
    phase: Phase
    number: int
    """A sequence number, so that a repeated request to arm or disarm runs as a new action."""
    failed: int = 0
    """The number of consecutive requests to arm or disarm the switch that have failed."""
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    why: str = ""
    """Why the last request failed, why the switch stopped working, or why it is being disarmed."""
    name: str = stored("", on_restart=CLEAR)
    """The name under which the host knows the switch."""
    armed_for: ServerRun | None = None
    reading: HostClockReading | None = stored(None, on_restart=CLEAR, timer=None)
    """The reading of the host's clock that was sent with the request to arm the switch.

    The first renewal lies between its `asked_at` and the host's confirmation, its `answered_at`.
    """
    gated: bool = stored(False, added=True)
    """Whether the node's start gate was closed when the daemon asked to arm the switch.

    A closed gate keeps a server that the switch has killed from starting again as a primary.
    """
    marker: str = stored("", added=True)
    """The switch's ID if another daemon process may rely on it, and otherwise "".

    It is cleared before the daemon lets the server start again.
    """
    inherited_at: Instant | None = stored(None, added=True, on_restart=CUSTOM, timer=None)
    """When this daemon process took over the switch from an earlier process.

    The earlier process cannot have renewed the switch after this time.
    """
    lease: bool = stored(False, added=True)
    """False in the record of an older release's switch, which never proves a fence."""
    supervised: bool = stored(False, added=True)
    """Whether the server cannot run without the watcher, even after a restart or a reboot."""
    refused: frozenset[NodeName] = stored(frozenset[NodeName](), added=True)
    """The standbys that should be witnesses, but did not answer the primary's host."""
    since: Instant = stored(Instant(0.0), added=True, on_restart=CUSTOM, timer=None)
    """When the switch was confirmed or got a longer TTL. Earlier probes may lack its markers."""
    keeper_host: str = stored("", added=True)
    """The host whose keeper may extend the lease while that host runs no daemon."""
    is_sized: bool = stored(False, added=True)
    """Whether the watcher has confirmed that it knows sized renewals, and takes the hold first."""

    @property
    def names(self) -> frozenset[str]:
        """The switch's ID as a set, which is empty until the host has confirmed the switch."""
        return frozenset({self.name, self.marker}) - {""}

    @property
    def can_prove(self) -> bool:
        """Return whether this dead-man switch can be used to prove that its server has stopped."""
        return self.lease and self.phase in (Phase.ARMED, Phase.INHERITED)


def after_request(renewals: Renewals, stamped_at: Instant) -> Renewals:
    """Record that a renewal is being sent, whose timestamp is not later than `stamped_at`."""
    return replace(renewals, sent_at=max(renewals.sent_at, stamped_at))


def after_sized_request(renewals: Renewals, stamped_at: Instant, grant_s: float) -> Renewals:
    """Record the same for a renewal that names its length."""
    margin_s = SHORT_MARGIN_S if grant_s < SHORT_BELOW_S else EXPIRY_MARGIN_S
    until = Instant(stamped_at + grant_s + margin_s)
    return replace(renewals, sized_until=max(renewals.sized_until, until))


def with_hold_by(renewals: Renewals, witness: NodeName, at: Instant) -> Renewals:
    return replace(renewals, held_by={**renewals.held_by, witness: at})


def after_acknowledgment(renewals: Renewals, name: str, at: Instant) -> Renewals:
    """Record that the watcher of the named lease was running at that time."""
    return replace(renewals, acknowledged=name, acknowledged_at=at, unwatched_since=None)


def after_unwatched_answer(renewals: Renewals, at: Instant) -> Renewals:
    """Record that the primary answered, and that its watcher did not."""
    return renewals if renewals.unwatched_since else replace(renewals, unwatched_since=at)


def is_watcher_missing(renewals: Renewals, now: Instant) -> bool:
    """Return whether the primary has answered without its watcher for too long to rely on it."""
    since = renewals.unwatched_since
    return since is not None and now - since >= UNWATCHED_LIMIT_S
