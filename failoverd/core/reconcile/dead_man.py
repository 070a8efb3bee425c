"""Arm and disarm the dead-man switch on the primary's host, and track what it has confirmed.

dead_man_conditions.py says when the switch is wanted. It is also disarmed when the last daemon
shuts down, unless dead_man_lease.py leaves it to a successor.
"""

from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.backoff import Backoff
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.dead_man import FIRED, SLOW_TTL_S, Arming, Phase
from failoverd.core.facts.values import Epoch, Instant, NodeName, Now, in_seconds
from failoverd.core.failover.dead_man_fence import is_same_server_run
from failoverd.core.policy import DeadManPolicy, Policy
from failoverd.core.reconcile.dead_man_conditions import (
    can_lengthen_lease,
    is_too_slow,
    too_slow_text,
    wanted_standbys,
    wanted_ttl_s,
    why_disarm,
)
from failoverd.core.reconcile.dead_man_lease import stays_armed_on_stop
from failoverd.core.state import results
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan
from failoverd.core.state.epochs import with_owned_epoch
from failoverd.core.state.events import DaemonStops, DeadManLost, Event, Observed, Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Watching
from failoverd.fast_replace import replace

REARM_DELAY_S = 5.0
"""How long a change in the cluster must last before the dead-man switch is adapted to it.

This keeps a standby that disconnects briefly from causing the switch to be armed again.
"""

DROP_WITNESS_AFTER_S = 1.5
"""The same for one of several witnesses. No failover is possible while it is missing."""

LOST_RETRY_S = 0.5
BACKOFF = Backoff(first_s=1.0, longest_s=10.0)
SLOW_RETRY_S = 60.0
"""How long a slow host rests after a failed attempt to arm, which costs it several seconds."""

ASK_REFUSED_AGAIN_S = 300.0
"""How long a standby that did not answer the primary's host is left out of the witnesses."""


def update_dead_man(machine: Machine, event: Event, now: Now, policy: Policy) -> Machine:
    """Arm or disarm the dead-man switch as the current state requires."""
    arming = machine.dead_man
    match event:
        case DaemonStops() if stays_armed_on_stop(machine, is_restart=event.is_restart):
            return machine
        case DaemonStops():
            return disarm_dead_man(machine, "failoverd is shutting down")
        case DeadManLost(is_overloaded=True) if arming is not None and event.name in arming.names:
            if can_lengthen_lease(machine):
                machine = _with_longer_ttl(machine, now, policy, is_overloaded=True)
            elif not machine.in_procedure:
                return disarm_dead_man(machine, event.why)
        case DeadManLost(name=name, why=why) if arming is not None and name in arming.names:
            machine = lose_dead_man(machine, arming.node, why, now)
        case _ if arming is not None and _has_left_keeper(arming, policy):
            why = "the keeper on failoverd's former host may still extend it"
            machine = lose_dead_man(machine, arming.node, why, now)
        case Observed() if arming is not None and _booted_since(machine, arming):
            machine = lose_dead_man(
                machine, arming.node, f"the host of {arming.node} was rebooted", now
            )
        case Observed() if arming is not None and _has_older_watcher(machine, arming):
            why = f"the watcher of an older release has taken over on {arming.node}"
            machine = lose_dead_man(machine, arming.node, why, now)
        case Observed() if arming is not None and (witness := _unmarked_witness(machine, arming)):
            why = f"{witness} no longer shows it as armed, as when {arming.node} is overloaded"
            machine = lose_dead_man(machine, arming.node, why, now)
        case _:
            pass
    reason = why_disarm(machine, policy)
    if reason:
        return disarm_dead_man(machine, reason)
    machine = _with_longer_ttl(machine, now, policy)
    if machine.looked_at and machine.primary_report.logins_wait:
        # The standbys replay the primary's lock, so their delay must count from its end.
        machine = replace(machine, dead_man_unlike_since=None)
    # A switch that was just disarmed is armed again only after a later poll.
    watched = isinstance(machine.state, Watching) and machine.diagnosis in FINE
    if not isinstance(event, Observed) or not watched or policy.dead_man is None:
        return machine
    return _arm_or_disarm(machine, policy.dead_man, now, policy)


def _with_longer_ttl(
    machine: Machine, now: Now, policy: Policy, *, is_overloaded: bool = False
) -> Machine:
    """Allow longer renewals of a sized lease. That needs no request, which would take seconds."""
    arming = machine.dead_man
    if arming is None or not arming.is_sized or policy.dead_man is None or machine.in_procedure:
        return machine
    ttl_s = SLOW_TTL_S if is_overloaded else wanted_ttl_s(machine, policy.dead_man)
    if ttl_s <= max(arming.ttl_s, policy.dead_man.ttl_s):
        return machine
    return replace(machine, dead_man=replace(arming, ttl_s=ttl_s, since=now.monotonic))


def record_dead_man(
    machine: Machine, reply: Replied, effect: ArmDeadMan | DisarmDeadMan, now: Now
) -> Machine:
    """Record the result of arming or disarming the switch, and schedule a retry after a failure."""
    arming = machine.dead_man
    if arming is None or arming.number != effect.number:
        return machine
    match reply.result, arming.phase:
        case results.DeadManArmed() as armed, Phase.ASKED:
            return replace(machine, dead_man=_confirmed(arming, armed, now))
        case results.DeadManDisarmed(), Phase.DISARMING:
            return replace(machine, dead_man=None)
        case results.EffectFailed() as failed, Phase.DISARMING if _ends_disarming(
            machine, arming, failed
        ):
            return replace(machine, dead_man=None)
        case results.EffectFailed() as failed, Phase.ASKED | Phase.DISARMING:
            at = BACKOFF.retry_at(now, arming.failed)
            if arming.phase is Phase.ASKED and machine.view.report(arming.node).is_slow:
                at = in_seconds(now, SLOW_RETRY_S)
            retry = replace(arming, failed=arming.failed + 1, why=failed.evidence.sentence)
            return request_anew(machine, retry, at)
        case _:
            return machine


def _confirmed(arming: Arming, armed: results.DeadManArmed, now: Now) -> Arming:
    witnesses = arming.standbys if armed.witnesses is None else armed.witnesses
    is_marked, refused = armed.marked and arming.gated, arming.standbys - witnesses
    return replace(
        arming,
        phase=Phase.ARMED,
        failed=0,
        why="",
        name=armed.name,
        armed_for=armed.armed_for,
        reading=armed.reading,
        marker=armed.name if is_marked else "",
        lease=True,
        supervised=armed.supervised and is_marked,
        is_sized=armed.is_sized and armed.supervised and is_marked,
        standbys=witnesses,
        refused=refused,
        since=now.monotonic,
        retry_at=in_seconds(now, ASK_REFUSED_AGAIN_S) if refused else None,
    )


def _ends_disarming(machine: Machine, arming: Arming, failed: results.EffectFailed) -> bool:
    """Return whether to give up disarming. Until then, the daemon keeps renewing the lease."""
    return failed.reason in (FIRED, results.STALE_EPOCH) or arming.node != machine.memory.primary


def disarm_dead_man(machine: Machine, why: str) -> Machine:
    """Request that the host disarm the dead-man switch."""
    arming = machine.dead_man
    if arming is None or arming.phase is Phase.DISARMING:
        return machine
    return request_anew(machine, replace(arming, phase=Phase.DISARMING, failed=0, why=why))


def arm_effects(machine: Machine) -> tuple[ArmDeadMan, ...]:
    arming = machine.dead_man
    if arming is None or arming.phase is not Phase.ASKED or arming.retry_at is not None:
        return ()
    return (ArmDeadMan(arming.node, arming.epoch, arming.standbys, arming.ttl_s, arming.number),)


def disarm_effects(machine: Machine) -> tuple[DisarmDeadMan, ...]:
    arming = machine.dead_man
    if arming is None or arming.phase is not Phase.DISARMING or arming.retry_at is not None:
        return ()
    return (DisarmDeadMan(arming.node, Epoch(max(machine.epoch, arming.epoch)), arming.number),)


def _booted_since(machine: Machine, arming: Arming) -> bool:
    """Return whether the host has rebooted, and so lost its dead-man switch, since arming."""
    report = machine.view.report(arming.node)
    facts = report.host.facts
    if arming.supervised or arming.armed_for is None or facts is None or not report.host.look.ok:
        return False
    return facts.boot_id not in ("", arming.armed_for.boot_id)


def _has_older_watcher(machine: Machine, arming: Arming) -> bool:
    """Return whether a sized lease was resumed by a watcher that leaves the holds in place."""
    host = machine.view.report(arming.node).host
    if not arming.is_sized or host.facts is None or host.look.began_at <= arming.since:
        return False
    return host.look.ok and host.facts.dead_man == "armed" and not host.facts.has_sized_watcher


def _has_left_keeper(arming: Arming, policy: Policy) -> bool:
    """Return whether the journal was moved here from a host whose keeper cannot see this daemon."""
    return arming.phase is Phase.INHERITED and arming.keeper_host not in ("", policy.keeper_host)


def _unmarked_witness(machine: Machine, arming: Arming) -> NodeName | None:
    """Return a witness that was seen without the lease's marker, which may have been released."""
    for name in sorted(arming.standbys) if arming.can_prove else ():
        server = machine.view.server(name)
        if (
            server is not None
            and server.seen_at > arming.since
            and not arming.names & server.markers
        ):
            return name
    return None


def lose_dead_man(machine: Machine, node: NodeName, why: str, now: Now) -> Machine:
    """Record that the dead-man switch is no longer running, and schedule arming it again.

    Until then, it cannot prove that the primary has stopped.
    """
    arming = machine.dead_man
    if arming is None or not arming.can_prove or arming.node != node:
        return machine
    at = in_seconds(now, LOST_RETRY_S)
    lost = _without_arming_evidence(arming)
    return replace(machine, dead_man=replace(lost, phase=Phase.LOST, why=why, retry_at=at))


def request_anew(machine: Machine, arming: Arming, at: Instant | None = None) -> Machine:
    """Request that the dead-man switch be armed or disarmed, under a new sequence number.

    The number keeps the request from being mistaken for an identical earlier one.
    """
    number = machine.dead_man_number + 1
    request = replace(_without_arming_evidence(arming), number=number, retry_at=at)
    return replace(machine, dead_man=request, dead_man_number=number, dead_man_unlike_since=None)


def _without_arming_evidence(arming: Arming) -> Arming:
    arming = replace(arming, name="", armed_for=None, reading=None, marker="", inherited_at=None)
    return replace(arming, supervised=False, is_sized=False)


def _arm_or_disarm(machine: Machine, dead_man: DeadManPolicy, now: Now, policy: Policy) -> Machine:
    arming, wanted = machine.dead_man, wanted_standbys(machine, dead_man, now, policy)
    if is_too_slow(machine) and not (arming and arming.can_prove):
        # Each attempt to arm would cost the host seconds, and fail.
        is_waiting = arming is not None and (arming.phase is Phase.LOST or arming.failed > 0)
        return disarm_dead_man(machine, too_slow_text(machine)) if is_waiting else machine
    if arming is None:
        is_known = machine.can_choose_epoch and not _may_have_new_gate(machine, policy)
        if isinstance(wanted, str) or not is_known:
            return machine
        return _request_arming(machine, wanted, dead_man, policy)
    if arming.phase is Phase.DISARMING:
        return machine
    if _must_arm_again(machine, arming, dead_man) or arming.keeper_host != policy.keeper_host:
        if isinstance(wanted, str):
            return disarm_dead_man(machine, wanted)
        return _request_arming(machine, wanted, dead_man, policy)
    if arming.phase is Phase.INHERITED:
        return replace(machine, dead_man=replace(arming, phase=Phase.ARMED, name=arming.marker))
    asked = arming.standbys | arming.refused
    if arming.can_prove and not isinstance(wanted, str) and wanted > asked:
        return _request_arming(machine, wanted, dead_man, policy)
    if wanted in (arming.standbys, asked):
        return replace(machine, dead_man_unlike_since=None)
    since = machine.dead_man_unlike_since
    # A standby in maintenance may be stopped at any moment, so do not wait.
    in_maintenance = not arming.standbys.isdisjoint(machine.memory.maintenance)
    if isinstance(wanted, str) and _lags_beyond_limit(machine, arming, policy):
        return disarm_dead_man(machine, wanted)
    if since is None and not in_maintenance:
        return replace(machine, dead_man_unlike_since=now.monotonic)
    delay_s = DROP_WITNESS_AFTER_S if not isinstance(wanted, str) else REARM_DELAY_S
    if since is not None and now.monotonic - since < delay_s and not in_maintenance:
        return machine
    if isinstance(wanted, str):
        return disarm_dead_man(machine, wanted)
    return _request_arming(machine, wanted, dead_man, policy)


def _must_arm_again(machine: Machine, arming: Arming, dead_man: DeadManPolicy) -> bool:
    is_same_server = arming.armed_for is None or is_same_server_run(
        arming.armed_for, machine.primary_report.server
    )
    is_retry_due = not arming.retry_at and (arming.phase is Phase.LOST or bool(arming.refused))
    has_failed = arming.phase is Phase.ASKED and arming.failed > 0
    return (
        (not arming.supervised and (not is_same_server or arming.phase is Phase.INHERITED))
        or arming.ttl_s != wanted_ttl_s(machine, dead_man)
        or (_is_gated(machine) and not arming.gated)
        or (has_failed and arming.epoch < with_owned_epoch(machine).epoch)
        or is_retry_due
    )


def _lags_beyond_limit(machine: Machine, arming: Arming, policy: Policy) -> bool:
    """Return whether all standbys that the dead-man switch queries lag beyond `max_data_loss`."""
    written = machine.memory.primary_lsn
    if policy.max_unseen_writes_s is None or written is None or machine.memory.promise:
        return False
    servers = (machine.view.report(name).last_server for name in arming.standbys)
    lags = [written - server.received_lsn for server in servers if server and server.received_lsn]
    return min(lags, default=0) > policy.max_data_loss_bytes


def _may_have_new_gate(machine: Machine, policy: Policy) -> bool:
    """Return whether this poll is the first to show the primary's start gate, or a later one must.

    Once that is closed, the switch would be armed again, and could not fence in the meantime.
    """
    report, facts = machine.primary_report, machine.primary_report.host.facts
    is_seen = facts is not None and facts.start_gate in (GateState.OPEN, GateState.CLOSED)
    return report.name not in machine.gates and (is_seen or not policy.has_switch(is_gated=False))


def _is_gated(machine: Machine) -> bool:
    gate = machine.gates.get(machine.primary_report.name)
    return gate is not None and gate.holds


def _request_arming(
    machine: Machine, standbys: frozenset[NodeName], dead_man: DeadManPolicy, policy: Policy
) -> Machine:
    """Request that the dead-man switch be armed on the primary's host.

    The watcher tells daemons apart only by the epoch of their renewals, so the epoch must be ours.
    """
    machine = with_owned_epoch(machine)
    assert machine.memory.primary is not None
    epoch, ttl_s = machine.epoch, wanted_ttl_s(machine, dead_man)
    arming = Arming(machine.memory.primary, standbys, ttl_s, epoch, Phase.ASKED, 0)
    arming = replace(
        arming,
        gated=_is_gated(machine),
        lease=True,
        keeper_host=policy.keeper_host,
    )
    return request_anew(machine, arming)
