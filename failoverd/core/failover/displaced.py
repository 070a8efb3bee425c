"""Handle a displaced primary: a server of a different cluster now answers at its address.

failoverd never stops the other cluster's server (rule 2), and cannot tell whether the real primary
is alive elsewhere. Only an operator's `confirm-fenced` lets a standby take over.
"""

from failoverd.core.diagnosis.other_cluster import other_cluster_at
from failoverd.core.diagnosis.streaming import streams_directly
from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.text import they


def is_displaced(machine: Machine) -> bool:
    """Return whether a server of a different cluster now answers at the primary's address."""
    return machine.looked_at and bool(other_cluster_at(machine.memory, machine.primary_report))


def why_real_primary_may_run(machine: Machine, policy: Policy) -> str:
    """Return a message if a standby still streams from the real primary, or "" if none does.

    This matters when a server of a different cluster answers at the primary's address. A standby
    that still streams shows that the real primary is running at another address.
    """
    primary = machine.primary_report.name
    streaming = [
        report.name
        for report in machine.view.others(primary)
        if streams_directly(report, primary, policy)
        and not other_cluster_at(machine.memory, report)
    ]
    if not streaming:
        return ""
    return (
        f"{they(streaming, 'still streams', 'still stream')} from the primary, so the primary is"
        " still running at another address. Correct the host, port and postgres.data_dir of"
        f" {primary} in the configuration"
    )
