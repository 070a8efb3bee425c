"""Predict whether ending a pause would start a failover.

Messages that suggest `failoverd resume` use this to warn the operator.
"""

from failoverd.core.diagnosis.diagnosis import ROW_OF, Diagnosis, FailsOver, governing_setting
from failoverd.core.policy import Choice, Mode, Policy
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Paused


def resume_warning(machine: Machine, policy: Policy) -> str:
    """Return why ending the pause may start a failover, or "" if it would not."""
    if not isinstance(machine.state, Paused) or machine.diagnosis is None or machine.is_held:
        return ""
    if machine.promoted_by_others:
        return ""
    row = ROW_OF[machine.diagnosis]
    is_automatic = mode_of(machine, policy) is Mode.AUTOMATIC
    if not (is_automatic and is_failover_configured(machine.diagnosis, policy)):
        return ""
    return f"{machine.memory.primary} {row.summary}, so ending the pause may start a failover"


def is_failover_configured(diagnosis: Diagnosis, policy: Policy) -> bool:
    """Return whether this diagnosis leads to a failover if it lasts, in `mode: automatic`."""
    condition = ROW_OF[diagnosis].fails_over
    _, choice = governing_setting(condition, policy)
    return condition is not FailsOver.NEVER and choice == Choice.FAILOVER
