"""Readiness checks for recovery without an operator: the start gate, logind and fence agents."""

from failoverd.core.facts.acceptance import is_accepted
from failoverd.core.facts.values import NodeName
from failoverd.core.readiness import decisions
from failoverd.core.readiness.concerns import acceptance_key
from failoverd.core.readiness.fixes import Fix, as_root, here
from failoverd.core.readiness.survey import (
    Check,
    GateStatus,
    HostReadiness,
    OfCluster,
    OfHost,
    Row,
    Survey,
    fails,
    not_known,
    passes,
    warns,
)
from failoverd.text import listed, shell_word

INSTALL_GATE = "failoverd setup --start-gate"
WITHOUT_GATE = acceptance_key("start_gate")
"""The entry of `accept_differences` that reduces a missing start gate to a warning."""
_RISK = (
    "if this node is replaced as the primary while its host is down, it can accept writes again"
    " when the host boots"
)


def start_gate(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The unit or script that starts the server runs the start gate first.

    The gate keeps a replaced primary from accepting writes again when its host boots. If
    `accept_differences` lists `warning:start_gate`, a missing gate is only a warning.
    """
    gate = host.start_gate
    if gate is None:
        return not_known("the node's host did not report the state of the start gate")
    if gate.is_attached and gate.lacks_watcher:
        return warns(
            decisions.GATE_INCOMPLETE,
            "the watcher's unit is not running, or would not be started again, so as the primary"
            " this node may be unable to start without failoverd",
            here(INSTALL_GATE, "this restarts no server"),
        )
    if gate.is_attached and gate.lacks_shutdown_unit:
        return warns(
            decisions.NO_SHUTDOWN_UNIT,
            "the unit that announces a shutdown is missing, so a reboot of this host counts as a"
            " failure",
            here(INSTALL_GATE, "this restarts no server"),
        )
    if gate.is_attached and gate.unordered_tunnels:
        return warns(
            decisions.TUNNEL_STOPS_FIRST,
            f"a shutdown would stop {listed(gate.unordered_tunnels)} before the switchover",
            here(INSTALL_GATE, "this restarts no server"),
        )
    if gate.is_attached and gate.is_from_other_release:
        return warns(
            decisions.NO_GATE,
            "the start gate and its watcher are from another release, and may lack newer fixes",
            here(INSTALL_GATE, "this restarts no server"),
        )
    if gate.is_attached:
        return _unknown_tunnels(node, gate) or passes(
            "the unit or script that starts PostgreSQL runs the start gate"
        )
    install = here(
        INSTALL_GATE,
        "this asks for confirmation; see docs/dead-man.md for the costs",
    )
    message = f"{gate.problem}: {_RISK}"
    arguments = survey.found.run_by.get(node, {})
    if gate.state == "none" and host.user == "root" and not arguments.get("state_dir"):
        # The gate runs as the owner of the data directory, and cannot use root's home.
        note = (
            "choose a directory that belongs to the data directory's owner; the default is in"
            " root's home"
        )
        state_dir = here("postgres: {host_state_dir: /var/lib/postgresql/.failoverd}", note)
        return _missing_gate(survey, message, state_dir, install)
    if gate.state != "none" and (arguments.get("start_command") or not host.unit):
        note = (
            "this prints a line to add to your start script; the check passes once that script has"
            " started the server"
        )
        return warns(decisions.NO_GATE, message, here(INSTALL_GATE, note))
    return _missing_gate(survey, message, install)


def _missing_gate(survey: Survey, message: str, *fixes: Fix) -> Check:
    if is_accepted(WITHOUT_GATE, survey.accepted_differences):
        return warns(decisions.NO_GATE, message, *fixes)
    return fails(message, *fixes)


def _unknown_tunnels(node: NodeName, gate: GateStatus) -> Check | None:
    """Warn if the cluster uses a tunnel whose unit `setup` does not know, and so cannot order."""
    if not gate.unknown_tunnels:
        return None
    return warns(
        decisions.TUNNEL_STOPS_FIRST,
        f"SSH or replication goes through {listed(gate.unknown_tunnels)}, and a shutdown may stop"
        " that tunnel before the switchover",
        as_root(
            node,
            f"systemctl edit {shell_word(gate.shutdown_unit)}",
            "under [Unit], add After= with the running service of each tunnel on this host",
        ),
    )


def logind(survey: Survey, node: NodeName, host: HostReadiness) -> Check | None:
    """The dead-man switch's process keeps running after failoverd's SSH session ends."""
    if survey.policy.dead_man is None:
        return None
    if not host.kills_processes_of:
        return passes("logind would not kill the dead-man switch when failoverd's SSH session ends")
    user, folder = host.kills_processes_of, "/etc/systemd/logind.conf.d"
    setting = shell_word(f"KillExcludeUsers=root {user}")
    return warns(
        decisions.KILLS_AT_LOGOUT,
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
    "fence_virsh": "a virtual machine in an unrecognized state",
}
"""The fence agents that can report a machine as off although it may resume, and when they do.

Source: fence-agents 4.12 and 4.17.
"""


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
                decisions.MISREPORTING_AGENT,
                f"{agent} reports {MISREPORTED_AS_OFF[agent]} as off: if such a machine resumes,"
                " the replaced primary on it accepts writes again. The start gate cannot prevent"
                " that, because it runs only when PostgreSQL starts",
                here(
                    "never suspend these machines, or fence with a `command` that checks the"
                    " exact power state (docs/fencing.md)"
                ),
            )
    return passes("no fence agent is known to report a suspended machine as off")


ROWS: tuple[Row, ...] = (OfHost(start_gate), OfHost(logind), OfCluster(fence_agent))
