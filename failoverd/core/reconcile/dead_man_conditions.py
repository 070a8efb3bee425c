"""Decide whether the dead-man switch may be armed, and which standbys are its witnesses.

The switch is armed only while a failover is possible: if no standby could take over, a primary that
stops itself only does harm. It is disarmed before the daemon stops or starts the primary, and
during a pause.
"""

import math

from failoverd.core.diagnosis.diagnosis import GONE
from failoverd.core.diagnosis.streaming import streams_on
from failoverd.core.diagnosis.wal_rate import RATE_HALVES_S
from failoverd.core.facts.cluster import GateState, NodeReport, Outcome
from failoverd.core.facts.dead_man import FIRES_WITHIN_S, SLOW_TTL_S, TTL_S
from failoverd.core.facts.values import Instant, NodeName, Now
from failoverd.core.failover.election import Election
from failoverd.core.failover.incident_elections import stops_within_s, trial_election
from failoverd.core.failover.preview import blocking_rules
from failoverd.core.failover.stalled_primary import leaves_lease_to_watcher
from failoverd.core.policy import DeadManPolicy, Mode, Policy
from failoverd.core.reconcile.rolling_restart import needs_dead_man_disarmed
from failoverd.core.state.effects import StopMode
from failoverd.core.state.jobs import Job
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.recovery import RestartPhase
from failoverd.core.state.states import Blocked, Fencing, Paused, Reverting, Suspect
from failoverd.text import size, span

WATCHER_LEAVES_WITHIN_S = 3.0
"""How soon the watcher ends its session once a shutdown waits for no application."""
HEARD_WITHIN_S = 2.0


def standbys_to_name(
    machine: Machine, dead_man: DeadManPolicy, policy: Policy
) -> frozenset[NodeName]:
    """Return the witnesses for the dead-man switch: the standbys that answer the daemon.

    One that is shutting down may still answer, but would refuse the watcher's login.
    """
    return frozenset(
        name
        for name in machine.standbys(policy)
        if (dead_man.standbys is None or name in dead_man.standbys)
        and machine.view.report(name).is_standby
        and not machine.view.report(name).is_shutting_down
        and name not in {*machine.memory.maintenance, *machine.saved}
    )


def wanted_standbys(
    machine: Machine, dead_man: DeadManPolicy, now: Now, policy: Policy
) -> frozenset[NodeName] | str:
    """Return the standbys that the dead-man switch should query, or why it must not be armed."""
    rule = next((rule.sentence for rule in blocking_rules(machine, now, policy)), "")
    if rule:
        return rule
    gate = machine.gates.get(machine.primary_report.name)
    if gate is None and lacks_required_gate(machine.primary_report, policy):
        return f"{machine.memory.primary} has no start gate"
    if gate is not None and not gate.holds:
        return f"the start gate of {machine.memory.primary} is not closed or not in place"
    machine = _with_rejoins_finished(machine)
    election = trial_election(None, machine, policy)
    if election.candidate is None:
        return election.sentence
    # WAL cannot be salvaged from a host that is unreachable long enough for the switch to fire.
    without_disk = trial_election(None, machine, policy, disk_is_lost=True)
    has_limits = not policy.synchronous_managed or without_disk.candidate is not None
    if has_limits and (too_much := _why_loss_too_large(machine, policy, election)):
        return too_much
    if without_disk.candidate is None:
        return without_disk.sentence
    return standbys_to_name(machine, dead_man, policy) or "the switch has no standby to rely on"


def lacks_required_gate(primary: NodeReport, policy: Policy) -> bool:
    """Return whether the switch needs a start gate, and the primary's host was seen without one."""
    facts = primary.host.facts
    is_absent = facts is not None and facts.start_gate is GateState.NONE
    return is_absent and policy.dead_man is not None and policy.dead_man.needs_gate


def can_lengthen_lease(machine: Machine) -> bool:
    """Return whether an overloaded primary may get a long lease, and so stay protected."""
    arming, facts = machine.dead_man, machine.primary_report.host.facts
    is_sized = (arming and arming.is_sized) or (facts and facts.has_sized_watcher)
    return bool(is_sized) and machine.memory.are_commits_protected


def is_too_slow(machine: Machine) -> bool:
    return machine.primary_report.is_overloaded and not can_lengthen_lease(machine)


def wanted_ttl_s(machine: Machine, dead_man: DeadManPolicy) -> float:
    """Return the configured TTL, or a longer one from an overload until the primary is prompt.

    A long lease lasts until no earlier request to arm it can still arrive and replace a short one.
    It also outlasts a cut from the witnesses, during which the switch could not be armed again.
    """
    arming, report = machine.dead_man, machine.primary_report
    is_slow = report.is_overloaded
    if arming is not None and arming.ttl_s == SLOW_TTL_S:
        is_settled = arming.can_prove and report.began_at - arming.since > SLOW_TTL_S
        is_settled = is_settled and any(_hears_primary(machine, n) for n in arming.standbys)
        is_slow = is_slow or report.is_slow or report.server is None or not is_settled
    is_long = is_slow and can_lengthen_lease(machine)
    return max(dead_man.ttl_s, SLOW_TTL_S) if is_long else dead_man.ttl_s


def _hears_primary(machine: Machine, standby: NodeName) -> bool:
    """Return whether WAL or a keepalive has just arrived. A cut stream looks alive for a minute."""
    server = machine.view.server(standby)
    age_s = server.receiver.message_age_s if server and server.receiver else None
    return age_s is not None and age_s < HEARD_WITHIN_S


def too_slow_text(machine: Machine) -> str:
    return f"{machine.memory.primary} answers too slowly to keep its lease"


def _with_rejoins_finished(machine: Machine) -> Machine:
    """Return the state in which each rejoining node that already streams counts as a standby.

    Such a node would take over if the primary were lost (rule 33d), but only behind an armed
    switch. Its job lasts until its service manager has returned and it has caught up.
    """
    for node, job in machine.jobs.items():
        if job.job is Job.REJOINING and not job.is_rebuilding:
            is_back = streams_on(machine.view.server(node), machine.memory)
            machine = machine.without_job(node) if is_back else machine
    return machine


def _why_loss_too_large(machine: Machine, policy: Policy, election: Election) -> str:
    """Return why data loss would prevent a failover if the dead-man switch fired, or ""."""
    lost, limit = lost_until_it_ends(machine, policy, election), policy.max_data_loss_bytes
    if policy.max_unseen_writes_s is None:
        if lost <= limit:
            return ""
        quiet_s = RATE_HALVES_S * math.log2(lost / limit) if limit else 0.0
        later = (
            f"; the dead-man switch will be armed again after {math.ceil(quiet_s / 60)} min of low"
            " write activity"
        )
        return (
            f"at the recent peak WAL rate of {machine.memory.primary}, up to {size(lost)} of WAL"
            " could be lost before an isolated primary stops itself, and the limit set by"
            f" max_data_loss is {size(limit)}{later if limit else ''}"
        )
    if election.loss is not None and (election.loss.proven or election.loss.synchronous_only):
        return ""
    if stops_within_s(policy) > policy.max_unseen_writes_s:
        return (
            f"an isolated primary may accept writes for {span(stops_within_s(policy))} before it"
            " stops itself, and the longest such period allowed by max_unseen_writes is"
            f" {span(policy.max_unseen_writes_s)}"
        )
    # Half the limit leaves time to disarm the switch before a growing lag exceeds all of it.
    if lost > limit // 2:
        return (
            f"the standby {election.candidate} lags by {size(lost)}, more than half of the"
            f" {size(limit)} that a failover may lose (max_data_loss)"
        )
    return ""


def lost_until_it_ends(machine: Machine, policy: Policy, election: Election | None = None) -> int:
    """Return the smallest `max_data_loss`, in bytes, that allows arming the dead-man switch.

    If no switch is configured, the default TTL is assumed.
    """
    if machine.memory.primary is None:
        return 0
    election = election or trial_election(None, machine, policy)
    if election.loss is None or election.loss.proven or election.loss.synchronous_only:
        return 0
    if policy.max_unseen_writes_s is not None:
        return election.loss.lost_bytes  # This is the lag. The later writes have their own limit.
    # This is the time from losing the primary until the switch has certainly stopped it.
    ttl_s = TTL_S if policy.dead_man is None else policy.dead_man.ttl_s
    ends_within_s = max(policy.threshold_s, ttl_s) + FIRES_WITHIN_S
    return election.loss.lost_bytes + int(machine.memory.peak_wal_rate * ends_within_s)


def why_disarm(machine: Machine, policy: Policy) -> str:
    primary = machine.memory.primary
    if policy.dead_man is None:
        return "fencing.ladder has no dead_man method"
    if mode_of(machine, policy) is not Mode.AUTOMATIC:
        return machine.other_managers_text or f"failover.mode is {policy.mode}"
    if machine.dead_man is not None and machine.dead_man.node != primary:
        # Disarming lets a host go on with its shutdown, but a redirect may still need that host.
        incident = machine.incident
        is_needed = machine.is_redirecting and incident is not None and incident.is_host_shutdown
        return "" if is_needed else f"{machine.dead_man.node} is no longer the primary"
    restart = None if primary is None else machine.restarts.get(primary)
    is_starting = restart is not None and restart.phase is RestartPhase.REQUESTED
    if is_starting or needs_dead_man_disarmed(machine):
        return f"{primary} is being restarted"
    if _holds_shutdown_open(machine):
        return f"the shutdown of {primary} is waiting for the switch's own session"
    match machine.state:
        case Paused(by=by):
            return f"failoverd is paused by {by}"
        case Fencing(mode=StopMode.FAST, incident=incident) if not incident.is_host_shutdown:
            # A host that is shutting down may vanish first, which leaves only the switch as proof.
            return f"{primary} is being shut down deliberately"
        case Reverting(restart=restarts) if restarts:
            return "a failover is being undone"
        case Blocked(returns_to=None) if not _must_keep_marked_switch(machine):
            return "no standby would take over now"
        case Suspect() if _is_lag_unknown(machine, policy) and not leaves_lease_to_watcher(
            machine, policy
        ):
            return "the replication lag cannot be measured"
        case Suspect(since=since) if _is_seen_only_on_host(machine, since, policy):
            return f"{primary} has no connection left for failoverd"
        case _:
            return ""


def _holds_shutdown_open(machine: Machine) -> bool:
    """Return whether the primary's shutdown waits only for failoverd, and the watcher stays.

    A watcher that has missed the shutdown ends its session when the switch is disarmed.
    """
    since, server = machine.memory.drained_since, machine.view.server(machine.memory.primary)
    if since is None or server is None:
        return False
    return server.has_watcher and server.seen_at - since >= WATCHER_LEAVES_WITHIN_S


def _must_keep_marked_switch(machine: Machine) -> bool:
    """Return whether to keep relying on the dead-man switch while its host is silent or stalled.

    A switch with a marker may be the only proof that the primary has stopped. It is kept even if no
    standby can be promoted yet, because after a power cut a standby may need a few more seconds.
    """
    marked, report = machine.dead_man and machine.dead_man.marker, machine.primary_report
    is_stalled = machine.memory.commit_stall is not None and report.server is not None
    return bool(marked) and (is_stalled or not report.host.look.ok)


def _is_seen_only_on_host(machine: Machine, since: Instant, policy: Policy) -> bool:
    """Return whether a primary that has long been suspect can be queried only on its host.

    Its witnesses are not kept up to date in that state, so the switch might stop it needlessly.
    """
    report = machine.primary_report
    is_full = report.server is not None and report.fresh.outcome is Outcome.TOO_MANY_CONNECTIONS
    is_full = is_full and not report.held.ok and machine.memory.commit_stall is None
    has_lasted = report.began_at - since > policy.threshold_s
    return is_full and has_lasted


def _is_lag_unknown(machine: Machine, policy: Policy) -> bool:
    """Return whether the primary's WAL position has long been unknown although its host answers.

    Renewing the dead-man switch in that case would let the primary keep running while failoverd
    cannot see how much it writes.
    """
    report, seen_at = machine.primary_report, machine.memory.primary_lsn_at
    if not policy.bounds_unseen_writes or seen_at is None or machine.diagnosis in GONE:
        return False
    if machine.memory.are_commits_protected:
        return False
    if not report.held.ok and report.fresh.outcome in (Outcome.SHUTTING_DOWN, Outcome.STARTING_UP):
        return False  # It commits nothing.
    return report.host_answers and report.began_at - seen_at > policy.threshold_s
