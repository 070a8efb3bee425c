"""Decide whether a daemon keeps the dead-man switch going, while it runs and when it stops.

Renewals are not steps of the state machine, and are not journaled.
"""

from failoverd.core.facts.dead_man import RENEWAL_SLACK_S, SHORT_GRANT_S, TTL_S, Arming
from failoverd.core.facts.values import Instant, Now
from failoverd.core.failover.preview import blocking_rules
from failoverd.core.failover.stalled_primary import is_failover_imminent, leaves_lease_to_watcher
from failoverd.core.policy import Policy
from failoverd.core.state.effects import StopMode
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, Fencing, Reverting

LAST_PROBE_WITHIN_S = 4.0
"""How long a stop waits for its probe of the primary. By default, two rounds take less."""


def stays_armed_on_stop(machine: Machine, *, is_restart: bool = False) -> bool:
    """Return whether a daemon that shuts down leaves the switch to its successor.

    It does if another daemon is running or about to start, or if the primary may be lost.
    """
    arming = machine.dead_man
    if arming is None or not arming.marker:
        return False
    report = machine.view.report(arming.node)
    return is_restart or bool(machine.view.daemons) or (report.round > 0 and not report.answers)


def awaits_probe_before_stop(machine: Machine, requested_at: Instant, now: Instant) -> bool:
    """Return whether a daemon that was asked to stop must first probe the primary (rule 21).

    A request to disarm voids the proof even if it is not answered, because it may have arrived. So
    it is not made on the strength of an earlier probe: the host may have been lost since.
    """
    arming = machine.dead_man
    if arming is None or not arming.marker or stays_armed_on_stop(machine):
        return False
    report = machine.view.report(arming.node)
    if report.round > 0 and report.server is None:
        return False  # A second failed probe could begin a failover.
    return report.began_at < requested_at and now < requested_at + LAST_PROBE_WITHIN_S


def arming_to_renew(machine: Machine) -> Arming | None:
    """Return the dead-man switch that should be renewed now, or None.

    It is renewed in every phase, because it may be running. Renewals pause only while a failover
    may be waiting for it to expire, and end when the primary has been replaced.
    """
    arming = machine.dead_man
    if arming is None or arming.node != machine.memory.primary or machine.promotion_requested:
        return None
    match machine.state:
        case Reverting() | Fencing(mode=StopMode.FAST):
            return arming
        case Blocked(returns_to=Fencing()) if machine.primary_report.heard:
            return arming
        case _:
            return None if machine.in_procedure else arming


def sized_grant_s(arming: Arming, machine: Machine, *, is_prompt: bool) -> float | None:
    """Return the length that a renewal names, or None if it must be a full one (rule 21q).

    `is_prompt` says whether the primary and the network are quick enough for a short lease.
    """
    if not (arming.is_sized and arming.can_prove and machine.memory.are_commits_protected):
        return None
    is_witness_slow = any(machine.view.report(name).is_slow for name in arming.standbys)
    is_short = is_prompt and not is_witness_slow and arming.ttl_s <= TTL_S
    return SHORT_GRANT_S if is_short else arming.ttl_s + RENEWAL_SLACK_S


def skips_renewals(machine: Machine, policy: Policy) -> bool:
    """Return whether renewals pause because the primary is stalled (rule 36), or left to its host.

    The watcher leaves a crash to a daemon that renews (rule 19j), but a daemon that cannot write
    its journal decides nothing.
    """
    arming = machine.dead_man
    if arming is None:
        return False
    report = machine.view.report(arming.node)
    is_down = not report.heard and report.host.facts is not None and not report.host.facts.processes
    if is_down and machine.view.journal_failing:
        return True
    if not arming.can_prove:
        return False
    is_unseen = policy.bounds_unseen_writes and leaves_lease_to_watcher(machine, policy)
    return is_unseen or is_failover_imminent(machine, policy)


def is_worth_holding(arming: Arming, machine: Machine, now: Now, policy: Policy) -> bool:
    """Return whether a daemon that is cut off from the primary should keep its lease armed.

    The lease stops the primary if its witnesses go away. That only does harm if one is about to be
    stopped, or if no failover would follow.
    """
    return (
        arming.can_prove
        and bool(arming.marker)
        and arming.standbys.isdisjoint(machine.memory.maintenance)
        and not any(blocking_rules(machine, now, policy))
    )
