"""Remember where each server is installed, and notice when a node's identity changes."""

from collections.abc import Mapping

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import HOST_KEY, NO_HOST_KEY, Installation, NodeReport
from failoverd.core.facts.values import NodeName
from failoverd.fast_replace import replace


def has_other_version(memory: Memory, report: NodeReport, *, is_upgrading: bool) -> bool:
    """Return whether a node runs an upgrade that is not admitted yet, or the version before one."""
    seen = report.server or report.host.facts
    is_same = seen is not None and seen.system_identifier == memory.system_identifier
    return not is_same and (is_upgrading or report.name in memory.not_upgraded)


def remember_installation(memory: Memory, report: NodeReport) -> Memory:
    """Record the paths and port of a node's server.

    If its data directory has changed, keep the old record and mark the node as moved.
    """
    current, recorded = report.installation, memory.installations.get(report.name)
    if current is None or (current == recorded and report.name not in memory.moved):
        return memory
    if recorded is not None and current.data_dir != recorded.data_dir:
        return replace(memory, moved={**memory.moved, report.name: current})
    return with_installation(memory, report.name, current)


def changed_identity(memory: Memory, report: NodeReport) -> Mapping[str, str]:
    """Describe any change of the node's SSH host key, system identifier or data directory.

    No action runs on the node until the change is accepted.
    """
    server, moved = report.server, memory.moved.get(report.name)
    changed: dict[str, str] = {}
    if report.host.look.code == HOST_KEY:
        changed[HOST_KEY] = "the node's SSH host key has changed"
    if report.host.look.code == NO_HOST_KEY:
        changed[HOST_KEY] = "no SSH host key is known for the node's current address"
    if server is not None and memory.is_of_another_cluster(server):
        system = f"system identifier {server.system_identifier}, not {memory.system_identifier}"
        changed["system_identifier"] = f"the server belongs to another cluster ({system})"
    if moved is not None:
        old_dir = memory.installations[report.name].data_dir
        changed["data_dir"] = f"its data directory has changed from {old_dir} to {moved.data_dir}"
    return changed


def with_installation(memory: Memory, node: NodeName, installation: Installation) -> Memory:
    """Record these paths and this port as the node's server from now on."""
    moved = {name: other for name, other in memory.moved.items() if name != node}
    return replace(memory, installations={**memory.installations, node: installation}, moved=moved)
