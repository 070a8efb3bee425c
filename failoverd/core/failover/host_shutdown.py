"""Treat the orderly shutdown of a host as planned work (rule 34).

The host announces its shutdown in an SQL session, and delays it for a few seconds, or while the
handover advances (host_shutdown.sh). That is only a trigger: the primary is then replaced by an
ordinary switchover, whose fence is the proof. A host that is not the primary's is in maintenance
until it is back.
"""

from dataclasses import replace

from failoverd.core.facts.maintenance import (
    SHUTDOWN_MAINTENANCE_S,
    Maintenance,
    shutdown_maintenance,
)
from failoverd.core.facts.values import NodeName, Now
from failoverd.core.failover.preconditions import new_incident, start_failover
from failoverd.core.policy import Choice, Mode, Policy
from failoverd.core.state.events import Trigger
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Fencing, Preparation, Salvaging

LONGEST_DELAY_S = 5.0
"""How long after its announcement a host begins to stop its server, if no handover follows."""


def shutdown_switchover(machine: Machine, now: Now, policy: Policy) -> Fencing | None:
    """Start a switchover if the host of the healthy primary is shutting down.

    The alternative is a failover a few seconds later, so the limits of a requested switchover do
    not apply. One that would lose unreplicated data does not start, or is aborted (rule 39).
    """
    report = machine.primary_report
    if not report.announces_shutdown or machine.hold:
        return None
    is_allowed = mode_of(machine, policy) is Mode.AUTOMATIC and machine.paused_by is None
    if not is_allowed or policy.on_clean_stop is not Choice.FAILOVER or not machine.diagnosis:
        return None
    if not report.host.look.ok or report.name not in machine.memory.calibrations:
        return None
    incident = new_incident(machine, Trigger.SWITCHOVER, machine.diagnosis)
    incident = replace(incident, is_host_shutdown=True, force=True)
    state = start_failover(incident, machine, now, policy)
    if not isinstance(state, Fencing):
        return None
    return replace(state, preparation=Preparation.CHECKPOINT)


def update_shutdown_maintenance(machine: Machine, now: Now, policy: Policy) -> Machine:
    """Keep a standby in maintenance from the announcement of its host's shutdown until it is back.

    A maintenance window that was opened for another reason is left alone.
    """
    windows = machine.memory.maintenance
    wanted: dict[NodeName, Maintenance] = {
        node: window
        for node, window in windows.items()
        if not (window.is_host_shutdown and _is_host_back(machine, node, now))
    }
    for node in sorted(policy.nodes.keys() - _primaries(machine)):
        if machine.view.report(node).announces_shutdown:
            wanted.setdefault(node, shutdown_maintenance(now))
    if wanted == windows:
        return machine
    return replace(machine, memory=replace(machine.memory, maintenance=wanted))


def _primaries(machine: Machine) -> set[NodeName | None]:
    """Return the primary and its elected successor, which maintenance would keep from a restart."""
    elected = machine.state.candidate if isinstance(machine.state, Salvaging) else None
    return {machine.memory.primary, elected, *machine.promotion_requested}


def _is_host_back(machine: Machine, node: NodeName, now: Now) -> bool:
    """Return whether the host has booted again, or its shutdown was cancelled."""
    report = machine.view.report(node)
    server = report.server
    if report.announces_shutdown or report.current_host_facts is not None:
        return report.is_host_staying
    # The host's probes may keep failing. A server that is being shut down accepts no new session.
    left_s = machine.memory.maintenance[node].until - now.wall
    announced_at = now.monotonic + left_s - SHUTDOWN_MAINTENANCE_S
    return server is not None and server.session_since > announced_at + LONGEST_DELAY_S
