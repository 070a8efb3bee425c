"""Refuses a removal that could leave two primaries, or a standby without an upstream."""

from failoverd.observability.documents import NodeStatus, Status
from failoverd.setup.execution.session import daemon_acts, refuse_unless_leading
from failoverd.setup.hosts.shell import SetupError
from failoverd.setup.nodes.removal import Removal, followers_of
from failoverd.text import listed, shell_word


def refuse_if_not_removable(status: Status, name: str) -> None:
    """Raise SetupError if the node must not be removed now."""
    refuse_unless_leading(status)
    node, blocked = status["nodes"].get(name), status["blocked"]
    if name == status["primary"] and blocked is not None:
        raise SetupError(
            f"refused: {name} is still the primary, and removing it from the configuration"
            " would not prove that it has stopped accepting writes."
            f"\nFinish the failover first: {blocked['command'] or blocked['advice']}"
        )
    if name == status["primary"]:
        advice = "To see whether a standby can take over: failoverd switchover --dry-run"
        if len(status["nodes"]) == 1:
            advice = "To stop monitoring the cluster: failoverd setup --undo"
        raise SetupError(f"refused: {name} is the primary. {advice}")
    if status["incident"] or status["state"] not in ("watching", "paused"):
        raise SetupError(f"refused: {status['sentence']}\nFor the next step: failoverd status")
    if node is not None and (why := _why_fence_is_pending(name, node)):
        raise SetupError(f"refused: {why}")


def _why_fence_is_pending(name: str, node: NodeStatus) -> str:
    """Return why the node could still accept writes after its removal, or "" if it could not."""
    fence = f"To stop it first: failoverd fence {name}"
    if node["up"] and node["role"] == "primary" and "system_identifier" not in node["changed"]:
        return f"{name} accepts writes, although it is not the cluster's primary. {fence}"
    # A closed start gate is not enough. It can be bypassed, and the daemon would no longer notice.
    is_confirmed = node["job"] == "owed_guard" and node["fence_confirmed"]
    is_pending = node["job"] in ("owed_fence", "superseded", "owed_guard")
    if not is_pending or (is_confirmed and node["host"] != "ok"):
        return ""
    if node["host"] == "ok":
        advice = fence if node["job"] == "superseded" else "Try again once it has been stopped."
        return f"{name} is a former primary that could start as a primary again. {advice}"
    return (
        f"{name} is a former primary that failoverd could not stop, so it might accept writes if"
        " its host came back. If it is off for good, confirm that first:\n"
        f'  failoverd confirm-fenced {shell_word(name)} --reason "..."'
    )


def refuse_to_strand_followers(removal: Removal, *, stops_server: bool) -> None:
    """Raise SetupError if a node streams from this one, and the daemon would not repoint it.

    The daemon repoints a standby once its upstream is a configured node that has stopped.
    """
    name, status = removal.name, removal.status
    followers = listed(followers_of(removal.notes["addresses"], removal.members, status, name), "")
    if not followers or (stops_server and name in status["nodes"] and daemon_acts(status)):
        return
    advice = f"First set primary_conninfo on {followers} to the address of {status['primary']}."
    if name in status["nodes"] and status["mode"] != "observe":
        if status["paused_by"] is not None:
            advice = (
                "failoverd is paused, so it cannot point standbys at the primary. To resume:"
                " failoverd resume"
            )
        else:
            advice = (
                f"This command cannot stop the server on {name}. Stop it yourself, wait until"
                f" failoverd has pointed {followers} at {status['primary']}, then try again."
            )
    raise SetupError(f"refused: {followers} would be left streaming from {name}.\n{advice}")
