"""Decides what `failoverd setup` does about the nodes whose servers are down or were replaced."""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from failoverd.core.facts.cluster import HOST_KEY
from failoverd.core.reporting.next_steps import Action
from failoverd.observability.documents import NextStepStatus, NodeStatus, Status
from failoverd.observability.step_lines import step_lines
from failoverd.setup.hosts.findings import Found
from failoverd.setup.install.run import Run
from failoverd.text import shell_word

_VERBS = ("rejoin", "rebuild")
"""The commands that make a node a standby."""


def _status(run: Run) -> Status | None:
    return run.daemon.status() if run.existing and not run.imported else None


def absent_nodes(run: Run) -> dict[str, NodeStatus]:
    """Return the nodes other than the primary whose servers the daemon does not reach."""
    nodes = status["nodes"] if (status := _status(run)) else {}
    return {
        name: node for name, node in nodes.items() if not (node["up"] or node["expected_primary"])
    }


def offer_new_host_keys(run: Run) -> None:
    """Ask whether to trust each host key that has changed. Only an answer on a terminal does."""
    status = _status(run) if run.dialogue.asks and not run.options.to_print else None
    for name, node in status["nodes"].items() if status else ():
        if HOST_KEY in node["changed"]:
            run.dialogue.say(f"{name}: {node['changed'][HOST_KEY]}.")
            run.daemon.offer_host_key(name, run.record.target_of(name))


def is_replaced_by_empty_host(host: Found, node: NodeStatus) -> bool:
    """Return whether a host without the cluster's server lacks failoverd's program and the data.

    A new host key must have been accepted first, because `add` would trust it without asking.
    """
    data_dir = node["installation"].get("data_dir")
    if host.watched or node["changed"] or not data_dir or host.machine.user != "root":
        return False
    # A server that runs there is the unused one that the packages have created.
    version_file = shlex.quote(f"{data_dir}/PG_VERSION")
    return bool(host.servers) or host.machine.run(f"[ ! -e {version_file} ]").status == 0


def bring_nodes_back(run: Run) -> bool:
    """Have the daemon make a standby of each node that is left out. Return whether it did any.

    A step that sets data aside needs an answer on a terminal.
    """
    has_changed = False
    if run.options.to_print or (status := _status(run)) is None:
        return False
    if any(node["host"] != "ok" for node in status["nodes"].values()):
        run.daemon.check()  # The daemon may not have tried a login that was just repaired.
    for name in status["nodes"]:
        verb, sets_data_aside = _way_back(run.daemon.status(), name)
        if not verb or (sets_data_aside and not run.dialogue.asks):
            continue
        effect = " Data that only it has is set aside." if sets_data_aside else ""
        question = f"\n{name} is out of service.{effect} Make it a standby of {status['primary']}?"
        if not run.dialogue.asks or run.dialogue.ask(question, default=not sets_data_aside):
            run.daemon.bring_back(name, verb)
            has_changed = True
    return has_changed


def _way_back(status: Status | None, name: str) -> tuple[str, bool]:
    """Return the command that brings a node back now, or "", and whether it sets data aside."""
    if status is None or status["paused_by"] is not None or name not in status["nodes"]:
        return "", False
    node = status["nodes"][name]
    for step in _steps_for(status, name)[:1]:
        verb = shlex.split(step["command"])[1] if step["action"] == Action.COMMAND else ""
        return (verb, bool(step["risk"]) or verb == "rebuild") if verb in _VERBS else ("", False)
    divergence = node["divergence"]
    is_harmless = divergence is not None and divergence["complete"] and not divergence["commits"]
    is_due = node["rejoin_in_s"] is not None and node["job"] == "quarantined"
    return ("rejoin", not is_harmless) if is_due else ("", False)


def _steps_for(status: Status | None, name: str) -> list[NextStepStatus]:
    steps = status.get("repair_steps", []) if status else []
    return [step for step in steps if step["node"] == name]


def report_skipped(run: Run, reasons: Mapping[str, str]) -> None:
    """Say why these nodes were skipped, and how to go on."""
    status = _status(run) if reasons else None
    for name, why in reasons.items():
        lines = step_lines(_steps_for(status, name)) or ["To see what it needs: failoverd status"]
        if status and HOST_KEY in status["nodes"][name]["changed"]:
            accept = f"failoverd accept {shell_word(name)}"
            lines = [f"If you have replaced it, leave out --yes, or first run: {accept}"]
        lines = [f"\n{name} is skipped: {why}", *lines, "Repeat setup once it is back."]
        run.dialogue.say("\n".join(lines))
