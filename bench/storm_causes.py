"""Attributes each second of a storm without a write to one cause.

This reads only what bench/storm_facts.py has saved, so it can be changed without playing again.
A cause says what the cluster was waiting for at that moment, not which earlier event led there.
"""

import enum
import math
from collections import Counter
from collections.abc import Iterable, Mapping

from bench.storm_facts import Facts, Milestone
from failoverd.core.state.states import StateName
from tests.lab.unattended.storms import APPLICATION, MONITOR, PRIMARY, Damage, Kind, damage_at

SAMPLES_PER_S = 10
RECONNECT_S = 3.5
"""The longest that the application needs to find a primary: its two timeouts and its pauses."""
PROMOTION_STATES = (StateName.ELECTING, StateName.SALVAGING, StateName.PROMOTING)


class Cause(enum.StrEnum):
    FORCED = "forced by the faults"
    """No database host reaches both the application and someone who could let it serve."""
    DETECTION = "detection"
    LEASE = "the lease"
    """The fence waits until the dead-man switch must have fired."""
    RELEASED_LEASE = "a released lease"
    """The primary's host is lost, and its dead-man switch can prove nothing."""
    BLOCKED = "a blocked failover"
    """The switch is armed, but the failover was refused, waits for a retry or is being undone."""
    PROMOTION = "the promotion"
    """This includes the election, and the fence of a primary whose host is up."""
    HELD_START = "a held start"
    """The primary's host is up, but its server has not been started."""
    UNSEEN_STANDBY = "a start held for an unreachable standby"
    """The daemon reaches the primary's host, but cannot rule out a promotion (rule 20)."""
    BOOT = "a boot"
    """A database host or its server is starting, or the only reachable server is stopped."""
    DAEMON_START = "the daemon's start"
    """This lasts until the first polls have ended, and includes a boot of the monitor's host."""
    CLIENT = "the client"
    OTHER = "other"
    """This includes waits for a synchronous standby, and all of Patroni's decisions."""


def attribute(facts: Facts, seconds: Iterable[int]) -> dict[int, Cause]:
    """Return the cause that takes up most of each of these seconds."""
    offsets_s = [(sample + 0.5) / SAMPLES_PER_S for sample in range(SAMPLES_PER_S)]
    return {
        second: Counter(cause_at(facts, second + s) for s in offsets_s).most_common(1)[0][0]
        for second in seconds
    }


def cause_at(facts: Facts, at_s: float) -> Cause:
    """Return why the application could not write at that time."""
    damage = damage_at(facts.faults, at_s, len(facts.servers) - 1)
    promotions = [(s, role) for s, role in facts.promotions if s <= at_s]
    _, primary = max(promotions, default=(0.0, PRIMARY))
    standbys = facts.servers.keys() - {primary}
    candidates = [role for role in standbys if _reaches(damage, role, APPLICATION, MONITOR)]
    if _reaches(damage, primary, APPLICATION):
        if cause := _cause_on_running_primary(facts, primary, at_s):
            return cause
        if _reaches(damage, primary, MONITOR) or _reaches(damage, primary, *standbys):
            return _cause_on_stopped_primary(facts, primary, at_s)
    if not candidates:
        return Cause.FORCED
    if all(_latest_milestone(facts, role, at_s)[1] is not Milestone.READY for role in candidates):
        return Cause.BOOT
    return _cause_in_daemon(facts, at_s, needs_lease=True)


def _reaches(damage: Damage, host: str, *others: str) -> bool:
    gone = damage.without_power | ({MONITOR} if damage.is_daemon_stopped else set())
    return (gone | damage.unreachable_from(host)).isdisjoint({host, *others})


def _milestones(facts: Facts, role: str) -> list[tuple[float, Milestone]]:
    ends = {Kind.POWER_LOSS: Milestone.POWER_LOST, Kind.POSTMASTER_KILL: Milestone.KILLED}
    faults = [f for f in facts.faults if f.kind in ends and f.hosts == (role,)]
    promotions = [(s, Milestone.PROMOTING) for s, promoted in facts.promotions if promoted == role]
    events = [*facts.servers[role], *promotions, *((f.start_s, ends[f.kind]) for f in faults)]
    milestones = [(-math.inf, Milestone.READY)]
    for at_s, milestone in sorted(events):
        is_down = milestones[-1][1] in (Milestone.POWER_LOST, Milestone.REQUESTED)
        if not (is_down and milestone is Milestone.KILLED):
            milestones.append((at_s, milestone))
    return milestones


def _latest_milestone(facts: Facts, role: str, at_s: float) -> tuple[float, Milestone]:
    return max(event for event in _milestones(facts, role) if event[0] <= at_s)


def _cause_on_running_primary(facts: Facts, primary: str, at_s: float) -> Cause | None:
    """Return None if the server is down. A fence leaves no milestone, but no commit follows it."""
    since_s, milestone = _latest_milestone(facts, primary, at_s)
    if milestone is not Milestone.READY:
        return {Milestone.STARTING: Cause.BOOT, Milestone.PROMOTING: Cause.PROMOTION}.get(milestone)
    until_s = min((s for s, _ in _milestones(facts, primary) if s > at_s), default=math.inf)
    if not any(at_s <= s < until_s for s in facts.commits[primary]):
        return None
    changes_s = [s for fault in facts.faults for s in (fault.start_s, fault.end_s) if s <= at_s]
    return Cause.CLIENT if at_s - max([since_s, *changes_s]) <= RECONNECT_S else Cause.OTHER


def _cause_on_stopped_primary(facts: Facts, primary: str, at_s: float) -> Cause:
    _, milestone = _latest_milestone(facts, primary, at_s)
    if not facts.decisions:
        return Cause.OTHER
    if milestone is Milestone.POWER_LOST:
        return Cause.BOOT
    damage = damage_at(facts.faults, at_s, len(facts.servers) - 1)
    cause = _cause_in_daemon(facts, at_s, needs_lease=False)
    has_unseen_standby = not all(
        _reaches(damage, standby, MONITOR) or _reaches(damage, standby, primary)
        for standby in facts.servers.keys() - {primary}
    )
    if has_unseen_standby and cause in (Cause.BLOCKED, Cause.DAEMON_START):
        return Cause.UNSEEN_STANDBY
    is_failing_over = cause is Cause.PROMOTION
    is_detecting = milestone is Milestone.KILLED and cause in (Cause.DETECTION, Cause.DAEMON_START)
    has_daemon = any(_reaches(damage, MONITOR, role) for role in facts.servers)
    return cause if has_daemon and (is_failing_over or is_detecting) else Cause.HELD_START


def _cause_in_daemon(facts: Facts, at_s: float, *, needs_lease: bool) -> Cause:
    earlier = [decision for decision in facts.decisions if decision.at_s <= at_s]
    if not earlier:
        return Cause.OTHER
    latest, following = earlier[-1], facts.decisions[len(earlier) :]
    has_returned = any(
        fault.hosts == (MONITOR,) and latest.at_s < fault.end_s <= at_s
        for fault in facts.faults
        if fault.kind in (Kind.POWER_LOSS, Kind.DAEMON_RESTART)
    )
    starts_next = bool(following) and following[0].from_state == StateName.STARTING
    if latest.state == StateName.STARTING or (has_returned and starts_next):
        return Cause.DAEMON_START
    if latest.state in PROMOTION_STATES:
        return Cause.PROMOTION
    if needs_lease and not latest.is_armed:
        return Cause.RELEASED_LEASE
    by_state = {
        StateName.WATCHING: Cause.DETECTION,
        StateName.SUSPECT: Cause.DETECTION,
        StateName.FENCING: Cause.LEASE if needs_lease else Cause.PROMOTION,
        StateName.BLOCKED: Cause.BLOCKED,
        StateName.REVERTING: Cause.BLOCKED,
    }
    return by_state.get(latest.state, Cause.OTHER)


def table(seconds: Mapping[str, Counter[Cause]]) -> str:
    """Return a Markdown table of each tool's seconds by cause."""
    rows = [("cause", *seconds), ("---",) * (len(seconds) + 1)]
    rows += [(cause, *(counts[cause] for counts in seconds.values())) for cause in Cause]
    rows.append(("total", *(counts.total() for counts in seconds.values())))
    return "\n".join(f"| {' | '.join(map(str, row))} |" for row in rows)
