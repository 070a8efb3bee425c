"""Decide how a primary that cannot commit is replaced, although it still responds (rule 36)."""

from dataclasses import replace

from failoverd.core.diagnosis.commit_stall import has_fit_standby, unfit_standbys
from failoverd.core.diagnosis.diagnosis import FINE, GONE, Diagnosis
from failoverd.core.facts.cluster import SPOKE, Outcome
from failoverd.core.facts.values import Now
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Incident, Suspect, Watching

REPEAT_AFTER_S = 86400.0
"""How long after one failover for a stall the next one needs an operator."""

LAST_RENEWAL_LEAD_S = 2.0
"""How long before the failover the lease is last renewed, to shorten the wait for its expiry.

The lease lasts longer than that, so the primary does not depend on its witnesses meanwhile.
"""

_MAY_RESPOND = frozenset({Diagnosis.PARTITIONED, Diagnosis.UNCLEAR})


def with_stall_terms(incident: Incident, machine: Machine, policy: Policy) -> Incident:
    """Let the fence ignore the primary's answers if it is stalled, or an operator insists.

    A clean shutdown would need the disk, and would give up the dead-man switch first.
    """
    diagnosis = machine.diagnosis
    if diagnosis is None or diagnosis in GONE | FINE or incident.is_requested_switchover:
        return incident
    if diagnosis is Diagnosis.STALLED and incident.is_automatic:
        unfit = unfit_standbys(machine.view, machine.memory, policy)
        return replace(incident, is_forced=True, unfit=unfit)
    if incident.is_automatic:
        is_hanging = machine.primary_report.write.outcome is Outcome.TIMED_OUT
        has_rule = policy.max_commit_stall_s is not None
        is_forced = has_rule and machine.memory.is_stalled and is_hanging
    else:
        is_forced = machine.memory.is_stalled or diagnosis in _MAY_RESPOND
    return replace(incident, is_forced=True) if is_forced else incident


def is_still_stalled(incident: Incident, machine: Machine, policy: Policy) -> bool:
    """Return whether the stall behind an automatic failover goes on, despite a stray success.

    The first success is taken for a recovery. A later one is not, because the stall has resumed.
    """
    stall, limit_s = machine.memory.commit_stall, policy.max_commit_stall_s
    if stall is None or limit_s is None or not (incident.is_automatic and incident.is_forced):
        return False
    return stall.has_relapsed and stall.lasted_s >= limit_s and has_fit_standby(stall)


def time_to_failover_s(machine: Machine, policy: Policy) -> float | None:
    """Return how much longer a stall must last to call for a failover, if it is going to."""
    stall, limit_s = machine.memory.commit_stall, policy.max_commit_stall_s
    if (
        stall is None
        or limit_s is None
        or not (machine.memory.is_stalled and has_fit_standby(stall))
    ):
        return None
    is_undecided = isinstance(machine.state, (Watching, Suspect))
    if (
        not is_undecided
        or machine.diagnosis in GONE
        or mode_of(machine, policy) is not Mode.AUTOMATIC
    ):
        return None
    return max(0.0, limit_s - stall.lasted_s)


def expected_diagnosis(machine: Machine, policy: Policy) -> Diagnosis | None:
    """Return the diagnosis under which the primary is replaced if nothing changes."""
    is_counting = machine.diagnosis not in FINE and time_to_failover_s(machine, policy) is not None
    return Diagnosis.STALLED if is_counting else machine.diagnosis


def was_repeated(machine: Machine, now: Now) -> bool:
    """Return whether the previous primary was recently replaced for a stall too."""
    replaced_at = machine.stall_failover_at
    return replaced_at is not None and now.wall - replaced_at < REPEAT_AFTER_S


def leaves_lease_to_watcher(machine: Machine, policy: Policy) -> bool:
    """Return whether a stalled primary's lease is not renewed, because its lag is unknown.

    The watcher then keeps the lease for as long as the witnesses have every commit. Disarming
    would give up the only fence that needs no disk. A server that answers on its own socket may be
    serving, and is not left to a watcher that may have lost its witnesses too.
    """
    arming, state = machine.dead_man, machine.state
    if machine.memory.commit_stall is None or not isinstance(state, Suspect):
        return False
    if arming is None or not arming.can_prove:
        return False
    report = machine.primary_report
    if policy.max_commit_stall_s is None or report.host.local_socket.outcome in SPOKE:
        return False
    has_witnesses = all(machine.view.report(name).is_standby for name in arming.standbys)
    return has_witnesses and report.server is None and report.host_answers


def is_failover_imminent(machine: Machine, policy: Policy) -> bool:
    left_s = time_to_failover_s(machine, policy)
    return left_s is not None and 0 < left_s <= LAST_RENEWAL_LEAD_S
