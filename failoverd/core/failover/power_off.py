"""Decide whether a fence may power a host off, and track the power-offs that may be pending.

A host that is powered off cannot serve again and its WAL cannot be copied. So it is powered off
only if a standby could then be promoted (rule 22).
"""

from dataclasses import replace

from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import NodeName, Now, in_seconds
from failoverd.core.failover.incident_elections import election_after_power_off
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import PendingPowerOff
from failoverd.core.state.states import Fencing, Incident, State

POWER_RUNGS = frozenset({"agent", "command"})
"""The fencing methods that can power off a host: a fence agent and a custom command."""


def why_not_power_off(incident: Incident | None, machine: Machine, policy: Policy) -> str:
    """Return why the primary's host must not be powered off now, or "" if it may be."""
    primary = machine.primary_report.name
    if machine.promotion_requested:
        return ""  # The promotion cannot be canceled, so the old primary must stop.
    gate = machine.gates.get(primary)
    if gate is not None and not gate.holds:
        return f"the start gate of {primary} is open, so it could boot as a second primary"
    election = election_after_power_off(incident, machine, policy)
    return "" if election.candidate is not None else election.sentence


def settle_power_off(
    machine: Machine, state: State, now: Now, policy: Policy
) -> tuple[Machine, State]:
    """At the start of each fencing attempt, decide whether it may power the host off."""
    if not (policy.fences_without_host and isinstance(state, Fencing)):
        return machine, state
    if isinstance(machine.state, Fencing) and machine.state.attempt == state.attempt:
        return machine, state
    why = why_not_power_off(state.incident, machine, policy)
    state = replace(state, incident=replace(state.incident, keep_power_on=why))
    if why:
        return machine, state
    # The fence's reply normally ends this wait. An agent may take its timeout twice.
    until = in_seconds(now, policy.limits.fence_s + 2 * policy.power_off_s)
    pending = PendingPowerOff(policy.power_off_s, until)
    return replace(machine, powering_off={**machine.powering_off, state.primary: pending}), state


def record_power_off(machine: Machine, node: NodeName, evidence: Evidence, now: Now) -> Machine:
    """Update the record of a pending power-off with the result of a fencing attempt.

    A power-off that was not confirmed may still happen, so it stays pending for another timeout
    period.
    """
    pending = machine.powering_off.get(node)
    if pending is None or not evidence.rungs:
        return machine
    others = {name: other for name, other in machine.powering_off.items() if name != node}
    if any(tried.rung in POWER_RUNGS and tried.outcome == "failed" for tried in evidence.rungs):
        others[node] = replace(pending, until=in_seconds(now, pending.timeout_s))
    return replace(machine, powering_off=others)
