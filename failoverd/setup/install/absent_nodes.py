"""Decides what `failoverd setup` does about the nodes whose servers are down."""

from __future__ import annotations

import shlex
from collections.abc import Mapping

from failoverd.observability.documents import NodeStatus
from failoverd.setup.hosts.findings import Found
from failoverd.setup.install.run import Run
from failoverd.text import shell_word


def absent_nodes(run: Run) -> dict[str, NodeStatus]:
    """Return the nodes other than the primary whose servers the daemon does not reach."""
    status = run.daemon.status() if run.existing and not run.imported else None
    nodes = status["nodes"] if status else {}
    return {
        name: node for name, node in nodes.items() if not (node["up"] or node["expected_primary"])
    }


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


def report_skipped(
    run: Run, reasons: Mapping[str, str], absent: Mapping[str, NodeStatus]
) -> list[str]:
    """Say why these nodes are skipped and how to go on, and return their names."""
    for name, why in reasons.items():
        hint = "Repeat setup once it streams. To see what it needs: failoverd status"
        if absent[name]["changed"]:
            hint = f"If you have replaced it, first run: failoverd accept {shell_word(name)}"
        run.dialogue.say(f"{name} is skipped: {why}\n{hint}")
    return list(reasons)
