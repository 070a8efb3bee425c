"""Decide which of several daemons may act, and until when.

The daemons share a store that grants a lease to one of them at a time. The holder counts the lease
from before it sent the request, and stops acting before the lease ends. By the time it ends, every
action that the holder sent has expired on its host, so the actions of two leaders never overlap.

Each new leader has a higher number (its term), and so does each new incident (its epoch). Hosts
order actions by epoch first and by term second. A new leader can therefore continue an incident
under the same epoch, and hosts refuse the former leader from then on.

A host refuses to start an action if, by its own clock, more than 2 s have passed since the probe
that justified it (rule 6).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NewType

from failoverd.core.facts.cluster import DaemonReport
from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.facts.values import Epoch, Instant

Term = NewType("Term", int)
"""The number of one daemon's period as the leader, or 0 if there is no leader election.

Each new leader gets a higher term. The term cannot replace the epoch, because a
recreated etcd counts from 1 again, which is below what the hosts have seen.
"""

ACTS_EXPIRE_S = 2.0
"""How long after the probe that justified an action a host still agrees to start it."""

BEAT_S = 1.0
"""Interval between lease renewals, and between checks of which daemon is the leader."""

SHORTEST_TTL_S = ACTS_EXPIRE_S + 2 * BEAT_S
"""Minimum lease TTL. It allows one renewal to be lost and the next one to arrive in time."""


@dataclass(frozen=True, slots=True)
class Lease:
    """The leadership lease that this daemon believes it holds."""

    term: Term
    renewed_at: Instant
    """When the last successful renewal of the lease was sent, rather than answered.

    The time comes from a clock that keeps running while the machine is suspended.
    """
    ttl_s: float

    @property
    def acts_until(self) -> Instant:
        """Return the latest time at which the leader may issue an action.

        Any action issued by then expires on its host before the leadership lease ends.
        """
        return Instant(self.renewed_at + self.ttl_s - ACTS_EXPIRE_S)


def may_act(lease: Lease | None, now: Instant) -> bool:
    """Return whether this daemon may start an action now. Without a known lease it may not."""
    return lease is not None and now < lease.acts_until


BLIND_FOR_S = 5.0
"""How long a leader may be unable to reach any node, or to journal, before it steps down."""


def should_step_down(
    blind_since: Instant | None, others: Iterable[DaemonReport], now: Instant
) -> bool:
    """Return whether to step down because only another daemon can reach the cluster."""
    if blind_since is None or now - blind_since < BLIND_FOR_S:
        return False
    return any(not daemon.blind and daemon.looked_at >= now - BLIND_FOR_S for daemon in others)


def owner(group: str, term: Term) -> str:
    """Return the name that identifies a daemon to the hosts: its group and its leadership term.

    A group is either a standalone daemon (term 0) or all daemons that share one etcd. The group's
    name must match `[0-9A-Za-z]+`.
    """
    return f"{group}.{term}" if term else group


def split_owner(name: str) -> tuple[str, Term]:
    """Split the name under which a daemon acts on hosts into its group and its leadership term."""
    group, _, term = name.partition(".")
    return group, Term(int(term)) if term.isdecimal() else Term(0)


def frozen_slot(epoch: Epoch, name: str) -> str:
    """Return the `primary_slot_name` that marks a standby as detached by this failover and leader.

    `name` identifies the daemon, as returned by `owner`. A standby is promoted only if it still has
    this slot name.
    """
    _, term = split_owner(name)
    return f"{FROZEN_SLOT}{epoch}_{term}" if term else f"{FROZEN_SLOT}{epoch}"


@dataclass(frozen=True, slots=True)
class LeadershipStatus:
    """The leadership as shown in the status output."""

    kind: str
    leads: bool
    leader: str = ""
    """The name of the leading daemon, or empty if it is unknown."""
    address: str = ""
    """The address of the leader's status page."""
    term: int = 0
    failing: str = ""
    """Why this daemon cannot take part in the leader election, or "" if it can."""
    others: tuple[str, ...] = ()
    state_unreadable: bool = False
    """Whether this daemon cannot lead because the state stored in etcd is unreadable.

    If this is false, any problem that `failing` describes is about reaching etcd.
    """

    @property
    def sentence(self) -> str:
        """Describe the leadership in one sentence.

        Return an empty string for a standalone daemon that acts.
        """
        if self.kind == "none" and not self.leads:
            return (
                f"the failoverd at {self.leader} already manages this cluster, so this daemon only"
                " observes until that one has stopped"
            )
        if self.kind == "none":
            return ""
        if self.failing and self.state_unreadable:
            return f"this daemon cannot become the leader: {self.failing}"
        if self.failing:
            effect = "automatic failover is off, and PostgreSQL keeps running"
            return f"etcd is unavailable ({self.failing}): {effect}"
        if self.leads:
            others = f"; other daemons: {', '.join(self.others)}" if self.others else ""
            return f"this daemon is the leader (election term {self.term}){others}"
        if not self.leader:
            return "no daemon is the leader: automatic failover is off"
        address = f" ({self.address})" if self.address else ""
        return f"{self.leader}{address} is the leader; this daemon only monitors"
