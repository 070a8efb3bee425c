"""Keep servers running: restart crashed standbys, and primaries that are not to be replaced.

Restarts are tracked per node, separately from the failover state machine. While the primary is
being restarted, no automatic failover begins. failover/crash_restart_safety.py decides which
restarts are safe.
"""

from collections.abc import Iterator
from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import SEEN_DEAD, Diagnosis
from failoverd.core.facts.cluster import NodeReport
from failoverd.core.facts.values import Epoch, NodeName, Now, Timeline, in_seconds
from failoverd.core.failover.crash_restart_safety import (
    DownCause,
    down_cause,
    down_facts,
    has_primary_role,
    required_position,
    unseen_nodes,
    why_not_restart,
)
from failoverd.core.failover.preconditions import why_restart_instead
from failoverd.core.policy import OnCrash, Policy
from failoverd.core.state import effects, results
from failoverd.core.state.epochs import with_epoch
from failoverd.core.state.events import Replied
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import (
    FAILED_STARTS_WINDOW_S,
    MAX_FAILED_STARTS,
    STABLE_AFTER_S,
    RestartPhase,
    ServerRestart,
)
from failoverd.core.state.states import Blocked, Reverting, Suspect, Watching
from failoverd.text import span

FAILED_RETRY_S = 1.0
REFUSED_RETRY_S = 5.0

_INVALID_AUTHORIZATION = "28"
"""The SQLSTATE class of a rejected login."""


def update_restarts(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Request the restarts that the latest probes call for, and track those in progress."""
    for node in machine.restarts:
        machine = _with_restart(machine, node, _track_restart(machine, node, now, policy))
    for node in policy.nodes:
        if machine.view.report(node).heard or not _may_request(machine, node, now):
            continue
        why = _why_restart(machine, node, now, policy)
        if why:
            machine = _request_restart(machine, node, why, now, policy)
    return machine


def restart_effects(machine: Machine) -> Iterator[effects.Restart]:
    """Yield the actions that start servers which are down and have been chosen for a restart.

    A primary is not started until its dead-man switch has been disarmed.
    """
    for node, restart in sorted(machine.restarts.items()):
        armed = machine.dead_man is not None and machine.dead_man.node == node
        if restart.request is not None and _state_allows(machine, node) and not armed:
            yield restart.request


def is_restarting_primary(machine: Machine, policy: Policy) -> bool:
    """Return whether a restart of the primary is in progress, so that no failover may begin.

    The primary has been silent since its crash, so after a slow start one failed probe would
    exceed the threshold. The new server therefore gets a threshold of its own.
    """
    restart = (
        None if machine.memory.primary is None else machine.restarts.get(machine.memory.primary)
    )
    if restart is None:
        return False
    report = machine.primary_report
    if machine.diagnosis is Diagnosis.UNREACHABLE and not report.is_host_slow:
        return False
    if restart.phase is RestartPhase.STARTED:
        return report.began_at < restart.since + policy.threshold_s
    return restart.phase in (RestartPhase.REQUESTED, RestartPhase.FAILED)


def record_restart(machine: Machine, reply: Replied, effect: effects.Restart, now: Now) -> Machine:
    """Record the result of an attempt to restart a server."""
    restart = machine.restarts.get(effect.node)
    if restart is None or restart.request != effect:
        return machine
    restart = replace(restart, request=None, since=now.monotonic)
    match reply.result:
        case results.Restarted(last_error=last_error):
            restart = replace(restart, phase=RestartPhase.STARTED, last_error=last_error)
        case results.EffectFailed(reason=results.NOT_STARTED, evidence=evidence):
            restart = _after_failed_start(restart, effect.node, evidence.sentence, now)
        case results.EffectFailed(reason=results.NODE_UNSEEN, evidence=evidence):
            restart = _after_barred_start(restart, evidence.sentence, now)
        case result:
            restart = _after_refused_start(restart, result.evidence.sentence, now)
    return _with_restart(machine, effect.node, restart)


def record_failed_unfence(machine: Machine, reply: Replied, node: NodeName, now: Now) -> Machine:
    """Remember that the primary could not be started again, so that the advice moves on."""
    result, restart = reply.result, machine.restarts.get(node)
    if not (isinstance(machine.state, Reverting) and node == machine.memory.primary):
        return machine
    if not isinstance(result, results.EffectFailed) or result.reason == results.REPLAYING:
        return machine
    is_known = restart is not None and restart.has_failed and not restart.is_barred
    if is_known or not machine.primary_report.host.look.ok:
        return machine
    restart = restart or ServerRestart(RestartPhase.REFUSED, True, "", since=now.monotonic)
    restart = _after_refused_start(restart, result.evidence.sentence, now)
    return _with_restart(machine, node, replace(restart, request=None, failed_starts=(now.wall,)))


def _with_restart(machine: Machine, node: NodeName, restart: ServerRestart | None) -> Machine:
    if restart is machine.restarts.get(node):
        return machine
    others = {name: other for name, other in machine.restarts.items() if name != node}
    return replace(machine, restarts=others if restart is None else {**others, node: restart})


def _state_allows(machine: Machine, node: NodeName) -> bool:
    """Return whether the cluster's current state allows restarting this node.

    A standby may be restarted even while a failover is blocked, since the failover may need it.
    """
    if node == machine.memory.primary:
        return isinstance(machine.state, (Suspect, Blocked)) and not machine.in_procedure
    is_known = machine.memory.primary is not None
    return is_known and isinstance(machine.state, (Watching, Suspect, Blocked))


def _may_request(machine: Machine, node: NodeName, now: Now) -> bool:
    restart = machine.restarts.get(node)
    if restart is not None:
        waits = restart.retry_at is not None and now.monotonic < restart.retry_at
        in_progress = restart.phase in (RestartPhase.REQUESTED, RestartPhase.STARTED)
        if waits or in_progress or machine.view.report(node).began_at <= restart.since:
            return False
    return _state_allows(machine, node)


def _why_restart(machine: Machine, node: NodeName, now: Now, policy: Policy) -> str:
    """Return why a server that is down should be restarted now, or "" if it should not be."""
    facts = down_facts(machine, node)
    cause = None if facts is None else down_cause(machine, node, facts)
    if cause is None or why_not_restart(machine, node, policy):
        return ""
    if node != machine.memory.primary:
        return cause.text
    if machine.diagnosis not in {*SEEN_DEAD, Diagnosis.UNCLEAR}:
        return ""
    restart, calibration = machine.restarts.get(node), machine.memory.calibrations.get(node)
    if facts and calibration and calibration.boot_id != facts.boot_id:
        return DownCause.REBOOTED.text
    if cause is not DownCause.CRASHED or (restart and restart.phase is RestartPhase.FAILED):
        return cause.text
    if policy.on_crash is OnCrash.RESTART:
        return f"{cause.text} and failover.on_crash is set to restart"
    # Right after a crash, the diagnosis is unclear until the standbys have noticed it too.
    obstacle = why_restart_instead(machine, now, policy) if machine.diagnosis in SEEN_DEAD else ""
    return f"{cause.text} and {obstacle}" if obstacle else ""


def _request_restart(
    machine: Machine, node: NodeName, why: str, now: Now, policy: Policy
) -> Machine:
    machine, old = with_epoch(machine), machine.restarts.get(node)
    as_primary, number = has_primary_role(machine, node), 0 if old is None else old.number + 1
    request = effects.Restart(node, Epoch(machine.epoch), machine.memory.timeline, attempt=number)
    if as_primary and node != machine.memory.primary:
        # It was promoted, so its timeline is the next one, and the old primary is fenced.
        request = replace(
            request,
            timeline=Timeline(request.timeline + 1),
            as_primary=True,
            fenced=frozenset(filter(machine.kept_out, policy.nodes))
            | {machine.primary_report.name},
            frozen=frozenset(machine.saved),
            off_timeline=frozenset(policy.nodes),
        )
    elif as_primary:
        request = replace(
            request,
            as_primary=True,
            required_position=required_position(machine),
            fenced=frozenset(filter(machine.kept_out, policy.nodes)),
            unreachable=frozenset(unseen_nodes(machine, policy)),
            frozen=frozenset(machine.saved),
            off_timeline=frozenset(
                other
                for other in policy.nodes
                if machine.memory.standby_timelines.get(other) != machine.memory.timeline
                or other in machine.memory.forked
            ),
        )
    earlier = () if old is None else old.failed_starts
    recent = tuple(at for at in earlier if at > now.wall - FAILED_STARTS_WINDOW_S)
    restart = ServerRestart(
        RestartPhase.REQUESTED, as_primary, why, number, (*recent, now.wall), now.monotonic
    )
    # If no probe has confirmed the bar that an attempt met, the next attempt may meet it too.
    was_refused = old is not None and (old.is_refused or old.has_unconfirmed_bar)
    restart = replace(restart, request=request, follows_refusal=was_refused)
    return _with_restart(machine, node, restart)


def _track_restart(
    machine: Machine, node: NodeName, now: Now, policy: Policy
) -> ServerRestart | None:
    """Update a node's restart record from the latest probe. Return None if it is obsolete."""
    restart, report = machine.restarts[node], machine.view.report(node)
    changed_role = restart.as_primary != has_primary_role(machine, node)
    if node not in policy.nodes or changed_role or machine.kept_out(node):
        return None
    if restart.phase is RestartPhase.REQUESTED:
        return _track_request(restart, machine, node, now, policy)
    if restart.phase is RestartPhase.RUNNING:
        recent = any(at > now.wall - FAILED_STARTS_WINDOW_S for at in restart.failed_starts)
        return restart if recent else None
    if report.began_at <= restart.since:
        return restart
    if restart.phase is RestartPhase.STARTED:
        return _track_start(restart, machine, node, now)
    if _is_up(report):
        return replace(restart, phase=RestartPhase.RUNNING, retry_at=None)
    # A failover waits for the primary's next attempt. A standby's host is not probed in each round.
    is_awaited = restart.phase is RestartPhase.FAILED and restart.as_primary
    if is_awaited and (why := why_not_restart(machine, node, policy)):
        why = f"{restart.why}; {why}"
        return replace(restart, phase=RestartPhase.REFUSED, why=why, is_barred=True, retry_at=None)
    if restart.has_unconfirmed_bar and why_not_restart(machine, node, policy):
        return replace(restart, retry_at=None)
    return restart


def _is_up(report: NodeReport) -> bool:
    """Return whether the server has finished starting. Only then does it check a login."""
    return report.server is not None or report.fresh.code.startswith(_INVALID_AUTHORIZATION)


def _track_request(
    restart: ServerRestart, machine: Machine, node: NodeName, now: Now, policy: Policy
) -> ServerRestart:
    """Withdraw a restart request that has not been sent yet, if it is unsafe, unwanted or late."""
    report = machine.view.report(node)
    if node == machine.memory.primary and report.serves and report.began_at > restart.since:
        # The probe came before the start's result. A crash soon after still counts as a failure.
        return replace(restart, phase=RestartPhase.STARTED, request=None, since=now.monotonic)
    armed = machine.dead_man is not None and machine.dead_man.node == node
    is_held_back = armed or not _state_allows(machine, node)
    if restart.request is not None and not is_held_back:
        return restart
    why = why_not_restart(machine, node, policy)
    if restart.request is not None and _state_allows(machine, node) and not why:
        if now.monotonic - restart.since < policy.limits.start_s:
            return restart
        overdue = replace(restart, request=None, since=now.monotonic)
        return _after_refused_start(overdue, "its dead-man switch could not be disarmed", now)
    withdrawn = replace(restart, request=None, since=now.monotonic)
    return replace(
        _after_barred_start(withdrawn, why or "the start was interrupted", now), retry_at=None
    )


def _track_start(
    restart: ServerRestart, machine: Machine, node: NodeName, now: Now
) -> ServerRestart:
    facts, report = down_facts(machine, node), machine.view.report(node)
    has_rebooted = facts is not None and facts.uptime_s < facts.seen_at - restart.since
    if facts is not None and down_cause(machine, node, facts) is not None and not has_rebooted:
        logged = f": {restart.last_error}" if restart.last_error else ""
        return _after_failed_start(
            restart, node, f"the server is not running after the attempt to start it{logged}", now
        )
    is_stable = _is_up(report) and report.began_at - restart.since >= STABLE_AFTER_S
    if is_stable or facts is not None:  # It is up, or an operator or a power cut stopped it.
        return replace(
            restart, phase=RestartPhase.RUNNING, failed_starts=restart.failed_starts[:-1]
        )
    return restart


def _after_failed_start(
    restart: ServerRestart, node: NodeName, why: str, now: Now
) -> ServerRestart:
    if len(restart.failed_starts) < MAX_FAILED_STARTS:
        retry_at = in_seconds(now, FAILED_RETRY_S)
        return replace(restart, phase=RestartPhase.FAILED, why=why, retry_at=retry_at)
    summary = (
        f"{node} failed to start {MAX_FAILED_STARTS} times within {span(FAILED_STARTS_WINDOW_S)},"
        f" so failoverd has stopped trying ({why})"
    )
    return replace(restart, phase=RestartPhase.GAVE_UP, why=summary, retry_at=None)


def _after_refused_start(restart: ServerRestart, why: str, now: Now) -> ServerRestart:
    """Record that a restart was refused, and schedule a retry.

    It is not counted as a failed start.
    """
    return replace(
        restart,
        phase=RestartPhase.REFUSED,
        why=why,
        failed_starts=restart.failed_starts[:-1],
        retry_at=in_seconds(now, REFUSED_RETRY_S),
        is_barred=False,
    )


def _after_barred_start(restart: ServerRestart, why: str, now: Now) -> ServerRestart:
    """Record that no start was tried, which says nothing new about the server or its disk."""
    return replace(_after_refused_start(restart, why, now), is_barred=not restart.follows_refusal)
