"""Decide when to update each redirect target, such as HAProxy, PgBouncer or a virtual IP.

After a promotion is confirmed, targets are pointed at the new primary, with retries until that
succeeds. Targets can be closed while a primary that may still respond is being fenced. They are
reopened if it turns out to be alive or cannot be fenced.
"""

from dataclasses import replace

from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.values import Instant, NodeName, Now, TargetName, in_seconds
from failoverd.core.failover.displaced import is_displaced
from failoverd.core.failover.slot_fates import is_dropping_held_slots
from failoverd.core.policy import Policy
from failoverd.core.state import states
from failoverd.core.state.effects import CloseTarget, Redirect
from failoverd.core.state.jobs import Job, restart_job
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import TARGET_DOWN, EffectFailed, Result

SHUTDOWN_PAUSE_S, SHUTDOWN_CLOSE_S = 2.4, 0.7
"""How long a proxy may take to pause its clients, or else to close, when the primary's host shuts
down. That host waits only a few seconds for the fence to begin
(host_program/server/host_shutdown.sh).
"""

PAUSE_ATTEMPTS, PAUSE_AGAIN_S = 10, 10.0
"""How often, and how far apart, unattended work tries to pause clients before it gives up."""


def redirect_effects(machine: Machine) -> tuple[Redirect, ...]:
    """Return the actions that point proxies and other redirect targets at the primary.

    Only targets that need an update, and are not waiting to retry one, are included. The result is
    empty while the primary is unknown or unhealthy.
    """
    primary, watching = machine.memory.primary, isinstance(machine.state, states.Watching)
    if primary is None or (watching and machine.diagnosis not in FINE) or is_displaced(machine):
        return ()
    return tuple(
        Redirect(primary, name, machine.epoch, machine.targets[name].attempt)
        for name in machine.targets_to_redirect
        if machine.targets[name].retry_at is None
    )


def hosts_presumed_lost(machine: Machine) -> frozenset[NodeName]:
    """Return the nodes whose hosts must not hold up the redirect that follows a promotion.

    They were fenced from outside and have not been reached since, or are standbys that are down.
    """
    if not machine.is_redirecting:
        return frozenset()
    others = machine.view.others(machine.primary_report.name)
    silent = {report.name for report in others if not (report.heard or report.host.look.ok)}
    stopped = {node for node, job in machine.jobs.items() if job.job is Job.QUARANTINED}
    unreached = {node for node, job in machine.jobs.items() if job.job is Job.OWED_GUARD}
    return frozenset(unreached | (silent - stopped))


def is_fencing_lost_host(machine: Machine) -> bool:
    """Return whether a redirect is likely to follow without the old primary's host."""
    return isinstance(machine.state, states.Fencing) and not machine.primary_report.host.look.ok


def close_effects(
    primary: NodeName, machine: Machine, *, pausing: bool = False
) -> tuple[CloseTarget, ...]:
    """Return the actions that keep applications away from a primary that is about to stop.

    With `pausing=True`, redirect targets that can pause connections, such as PgBouncer, are paused
    too. Use that only for a planned stop, because PgBouncer waits for transactions to end and a
    fence may fail.
    """
    return tuple(
        CloseTarget(primary, name, machine.epoch)
        for name, job in sorted(machine.targets.items())
        if job.closes or (pausing and job.pauses)
    )


def pause_effects(state: states.Fencing, machine: Machine) -> tuple[CloseTarget, ...]:
    """Return the actions that a switchover awaits next before it stops the primary.

    Targets that end sessions are closed last, because a failed pause undoes the switchover. A
    proxy that is known to fail goes first, so that the clients of others do not await its timeout.
    """
    failing = {name for name, report in machine.targets_seen.items() if not report.look.ok}

    def limit_s(target: TargetName) -> float | None:
        if not state.incident.is_host_shutdown:
            return None
        drains = machine.targets[target].pauses and target not in failing
        return SHUTDOWN_PAUSE_S if drains else SHUTDOWN_CLOSE_S

    pending = tuple(
        replace(effect, force=state.incident.force, limit_s=limit_s(effect.target))
        for effect in close_effects(state.primary, machine, pausing=True)
        if effect.target not in state.paused
    )
    pausing = tuple(effect for effect in pending if machine.targets[effect.target].pauses)
    return tuple(effect for effect in pausing if effect.target in failing) or pausing or pending


def why_not_paused(effect: CloseTarget, result: Result, machine: Machine) -> str:
    """Return why a planned stop would now fail the clients of a pausing proxy, or ""."""
    job = machine.targets.get(effect.target)
    has_failed = isinstance(result, EffectFailed) and result.reason != TARGET_DOWN
    if job is None or not job.pauses or effect.force or not has_failed:
        return ""
    return f"clients could not be paused, and --force was not given ({result.evidence.sentence})"


def update_targets(machine: Machine) -> Machine:
    """Schedule an update for each proxy or other redirect target that has left the primary.

    A target such as HAProxy stops pointing at the primary if it is restarted, or if someone else
    changes it.
    """
    for name, job in machine.targets.items():
        report = machine.targets_seen.get(name)
        if (
            report is not None
            and report.look.ok
            and report.look.began_at > max(job.since, machine.memory.primary_since)
            and job.points_at is not None
            and job.points_at == machine.memory.primary
            and not report.leads_to(job.points_at)
        ):
            machine = machine.with_target(name, restart_job(job))
    return machine


def settling_until(now: Now, policy: Policy) -> Instant:
    return in_seconds(now, policy.limits.redirect_s)


def agent_check_answer(machine: Machine, node: NodeName) -> str:
    """Return the reply to HAProxy's agent check for a node, or "" for no reply.

    The old primary is reported as down only once it is known to be fenced. The new primary is
    reported as up once its promotion is confirmed.
    """
    primary = machine.memory.primary
    if machine.hold is not None:
        return "down"
    match machine.state:
        case (
            states.Starting()
            | states.Fencing()
            | states.Reverting()
            | states.Blocked()
            | states.Suspect()
        ):
            return ""
        case states.Electing() | states.Salvaging() | states.Promoting() | states.Confirming():
            return "down" if node == primary else ""
        case states.Settling() | states.Watching() | states.Paused():
            paused = isinstance(machine.state, states.Paused)
            if primary is None or (paused and machine.diagnosis not in FINE):
                return ""
            if node != primary:
                return "down"
            return "" if is_dropping_held_slots(machine) else "up"
