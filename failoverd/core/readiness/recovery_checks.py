"""Readiness checks for recovery without an operator: the start gate, logind and fence agents."""

from __future__ import annotations

from failoverd.core.facts.cluster import NodeName
from failoverd.core.readiness.fixes import as_root, here
from failoverd.core.readiness.survey import (
    Check,
    GateStatus,
    HostReadiness,
    OfCluster,
    OfHost,
    Row,
    Survey,
    not_known,
    passes,
    warns,
)
from failoverd.text import shell_word

INSTALL_GATE = "failoverd setup --start-gate"
_RISK = "if it is replaced while its host is down, it can accept writes again when the host boots"


def start_gate(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The unit or script that starts the server runs the start gate first."""
    gate = host.start_gate
    if gate is None:
        return not_known("its host did not report the state of the start gate")
    if gate.is_attached:
        return passes("the unit or script that starts it runs the start gate")
    install = here(INSTALL_GATE, "asks first; the cost, and installing by hand: docs/start-gate.md")
    if gate == GateStatus():
        return warns(
            f"its host program is too old for the start gate and for restarts: {_RISK}", install
        )
    message = f"{gate.problem}: {_RISK}"
    arguments = survey.found.run_by.get(node, {})
    if gate.state == "none" and host.user == "root" and not arguments.get("state_dir"):
        # The gate runs as the owner of the data directory, and cannot use root's home.
        note = "a directory of the data directory's owner, because failoverd logs in as root"
        state_dir = here("postgres: {host_state_dir: /var/lib/postgresql/.failoverd}", note)
        return warns(message, state_dir, install)
    if gate.state != "none" and (arguments.get("start_command") or not host.unit):
        note = "prints the line for your start script; this passes after the script's next start"
        return warns(message, here(INSTALL_GATE, note))
    return warns(message, install)


def logind(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The dead-man switch's process keeps running after failoverd's SSH session ends."""
    if survey.policy.dead_man is None:
        return None
    if not host.kills_processes_of:
        return passes("the dead-man switch's watcher outlives failoverd's SSH session")
    user, folder = host.kills_processes_of, "/etc/systemd/logind.conf.d"
    setting = shell_word(f"KillExcludeUsers=root {user}")
    return warns(
        f"logind kills the processes of {user} at logout (KillUserProcesses), so the dead-man"
        " switch cannot be armed on this node",
        as_root(
            node,
            f"mkdir -p {folder} && printf '%s\\n' '[Login]' {setting} > {folder}/failoverd.conf"
            " && systemctl kill -s HUP systemd-logind",
        ),
    )


MISREPORTED_AS_OFF = {
    "fence_vmware_rest": "a suspended machine",
    "fence_virsh": "a machine in a state that it does not know",
}
"""What each agent reports as off although it can resume. Source: fence-agents 4.12 and 4.17."""


def fence_agent(survey: Survey) -> Check | None:
    """No configured fence agent is known to report "off" for a host that may not be off.

    Some agents do that for a suspended virtual machine or an unknown power state.
    """
    agents = [rung.program.rpartition("/")[2] for rung in survey.means.rungs if rung.program]
    if not agents:
        return None
    for agent in agents:
        if agent in MISREPORTED_AS_OFF:
            return warns(
                f"{agent} reports {MISREPORTED_AS_OFF[agent]} as off: a replaced primary that"
                " resumes would accept writes, without passing the start gate",
                here(
                    "never suspend these machines, or fence with a `command` that checks the"
                    " exact power state (docs/fencing.md)"
                ),
            )
    return passes("no fence agent is known to report a suspended machine as off")


ROWS: tuple[Row, ...] = (OfHost(start_gate), OfHost(logind), OfCluster(fence_agent))
