"""The refusals that several operator commands share."""

from failoverd.core.commands import restore
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import NodeName
from failoverd.core.failover.resuming import resume_warning
from failoverd.core.failover.switchover import no_such_node
from failoverd.core.policy import Mode, Policy
from failoverd.core.state.machine import Machine, mode_of
from failoverd.core.state.states import Paused, Settling


def refuse_on_node(machine: Machine, node: NodeName, policy: Policy) -> str | None:
    """Return why no operator command may act on this node, or None if there is no such reason."""
    if node not in policy.nodes:
        return no_such_node(node, policy)
    if isinstance(machine.state, Settling):
        return "a failover is finishing. Try again in a few seconds"
    return None


def refuse_action(machine: Machine, policy: Policy) -> str | None:
    if isinstance(machine.state, Paused):
        return paused_message(machine, policy)
    return refuse_despite_pause(machine, policy)


def refuse_despite_pause(machine: Machine, policy: Policy) -> str | None:
    if mode_of(machine, policy) is Mode.OBSERVE:
        return machine.other_managers_text or OBSERVE_MODE
    if machine.memory.primary is None:
        return "the primary is not known. To set it: failoverd adopt NODE"
    return None


def paused_message(machine: Machine, policy: Policy) -> str:
    if machine.hold is not None and machine.is_held:
        return restore.hold_refusal(machine.hold)
    paused, warning = f"failoverd is paused by {machine.paused_by}", resume_warning(machine, policy)
    if warning:
        return f"{paused}, and {warning}. To resume anyway: failoverd resume"
    return f"{paused}. To resume: failoverd resume"


IN_PROGRESS = "a failover is in progress. Try again when it has finished"
OBSERVE_MODE = "failover.mode is observe, so failoverd only monitors"


def why_role_is_unknown(machine: Machine, node: NodeName) -> str | None:
    """Return a refusal if the node is stopped and its running host has missed the last probe."""
    report = machine.view.report(node)
    is_late = report.host.look.outcome is Outcome.TIMED_OUT
    if not is_late or report.fresh.outcome is not Outcome.REFUSED or machine.kept_out(node):
        return None
    return f"the host of {node} was too slow to show whether {node} was promoted. Try again"
