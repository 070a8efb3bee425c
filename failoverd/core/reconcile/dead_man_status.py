"""Explain why the dead-man switch is not armed, or could not fence the primary."""

from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import Phase
from failoverd.core.facts.safeguards import GATE_PARTS
from failoverd.core.facts.values import Now
from failoverd.core.policy import Policy
from failoverd.core.reconcile.dead_man_conditions import (
    is_too_slow,
    too_slow_text,
    wanted_standbys,
    why_disarm,
)
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Watching


def why_not_armed(machine: Machine, now: Now, policy: Policy) -> str:
    """Return why the dead-man switch is not armed, or "" if it is."""
    why = _obstacle_to_arming(machine, now, policy)
    return "the switch is about to be armed" if why is None else why


def _obstacle_to_arming(machine: Machine, now: Now, policy: Policy) -> str | None:
    """Return why the switch is not armed, "" if it is, or None if it is about to be."""
    arming = machine.dead_man
    if arming is not None:
        text = _PHASES.get(arming.phase, "the switch is from an older release")
        return "" if arming.can_prove else text.format(why=arming.why or "just now")
    reason = why_disarm(machine, policy)
    if reason or policy.dead_man is None:
        return reason
    if not isinstance(machine.state, Watching) or machine.diagnosis not in FINE:
        node = machine.memory.primary
        if node and (gate := machine.gates.get(node)) and not gate.missing.isdisjoint(GATE_PARTS):
            return f"the start gate of {node} is not in place"
        return "the switch is armed only while the primary is healthy"
    was_tried = machine.primary_report.host.look.outcome is not Outcome.NOT_TRIED
    if was_tried and not machine.can_choose_epoch:
        return f"the host of {machine.memory.primary} cannot be probed"
    if is_too_slow(machine):
        return too_slow_text(machine)
    wanted = wanted_standbys(machine, policy.dead_man, now, policy)
    return wanted if isinstance(wanted, str) else None


def why_no_proof(machine: Machine, now: Now, policy: Policy) -> str:
    """Return why the switch could not fence the primary if its host were lost now, or ""."""
    arming = machine.dead_man
    if arming is None or not arming.can_prove:
        if is_being_armed(machine, now, policy):
            return "the dead-man switch is not armed yet"
        return f"the dead-man switch is not armed: {why_not_armed(machine, now, policy)}"
    for report in map(machine.view.report, sorted(arming.standbys)):
        if not report.is_standby or report.host.look.outcome not in (Outcome.OK, Outcome.NOT_TRIED):
            fault = "host cannot be probed" if report.is_standby else "server does not answer"
            return f"the dead-man switch relies on {report.name}, whose {fault}"
    return ""


def why_not_to_count_on(machine: Machine, now: Now, policy: Policy) -> str:
    """Return why the dead-man switch could not fence an unreachable primary.

    The result is empty if the switch is armed or about to be.
    """
    arming = machine.dead_man
    if (
        arming is not None
        and (arming.can_prove or arming.phase is Phase.ASKED)
        and not arming.failed
    ):
        return ""
    return _obstacle_to_arming(machine, now, policy) or ""


def is_being_armed(machine: Machine, now: Now, policy: Policy) -> bool:
    """Return whether the switch is not armed yet, and nothing is known to stand in the way."""
    is_unarmed = bool(why_not_armed(machine, now, policy))
    return is_unarmed and not why_not_to_count_on(machine, now, policy)


_PHASES = {
    Phase.ASKED: "the switch is being armed ({why})",
    Phase.LOST: "the switch stopped working and will be armed again: {why}",
    Phase.DISARMING: "{why}",
}
