"""The notes below the headline of the status: on nodes, the keeper, reads and redirect targets."""

from collections.abc import Iterator

from failoverd.core.facts.clear_setting import clear_setting_command
from failoverd.core.facts.keeper import KeeperState
from failoverd.observability.documents import Status
from failoverd.observability.headline import has_open_incident
from failoverd.observability.progress import progress_bar
from failoverd.observability.step_lines import all_steps
from failoverd.text import as_sentence, capital, size


def keeper_line(status: Status) -> str:
    """Describe the keeper in one line, or return "" if there is none."""
    keeper = status.get("keeper")
    if not keeper:
        return ""
    # A keeper that has just started has not measured its room yet.
    is_measured = keeper["room_bytes"] or keeper["state"] == KeeperState.FULL
    room = f", room for {size(keeper['room_bytes'])}" if is_measured else ""
    dropped_bytes = keeper.get("dropped_bytes")
    lacking = f"{size(keeper['exclusive_bytes'] + (dropped_bytes or 0))} not on a standby"
    if dropped_bytes:
        lacking += f" (it holds only the last {size(keeper['exclusive_bytes'])})"
    if keeper.get("drops_oldest"):
        room = ", dropping its oldest WAL when full"
        lacking = f"at least {lacking}" if dropped_bytes is None else lacking
    lag_bytes = keeper.get("lag_bytes")
    lag = "" if lag_bytes is None else f" {size(lag_bytes)} behind the primary,"
    line = (
        f"{capital(keeper['sentence'])}:{lag} {lacking}, {size(keeper['used_bytes'])} used{room}."
    )
    return f"{line} To fix: {keeper['fix']}" if keeper["fix"] else line


def pause_warning(status: Status) -> str:
    """Say when commits will wait during a pause, or return "" if a pause makes no difference.

    A paused daemon leaves `synchronous_standby_names` alone, and operators often stop it next.
    """
    if status["primary"] is None:
        return ""
    synchronous = status["synchronous"]
    is_strict = synchronous["mode"] == "strict" and synchronous["relaxed_by"] is None
    if not is_strict and not (synchronous["mode"] == "managed" and synchronous["in_force"]):
        return ""
    if status["keeper"] is None:
        warning = "During the pause, commits wait if too few synchronous standbys are streaming."
    elif status["keeper"]["outlives_daemon"]:
        if status["keeper"]["state"] == "streaming":
            return ""
        warning = "The keeper is not streaming, so commits wait unless a standby streams."
    elif any(node["synchronous"] and node["sync_state"] for node in status["nodes"].values()):
        warning = "The keeper stops with failoverd. Commits then wait unless a standby streams."
    else:
        warning = (
            "No synchronous standby is seen streaming. If you stop failoverd, the keeper stops too,"
            " and commits wait."
        )
    command = synchronous.get("command_by_hand") or clear_setting_command(status["primary"], None)
    return f"{warning}\nTo allow asynchronous commits, which a failover can lose: {command}"


def node_notes(status: Status) -> Iterator[str]:
    """Yield the notes that are printed below the status table, such as why a node is down."""
    for name, node in status["nodes"].items():
        restart, window = node.get("restart"), node.get("maintenance")
        detail = node["job_detail"]
        detail = detail if not detail or name in detail.split(":")[0] else f"{name}: {detail}"
        notes = [detail, node.get("way_back", ""), node.get("boot_warning", "")]
        if node.get("stopped_by_dead_man") and not node["expected_primary"]:
            notes.insert(0, f"{name} was stopped by its dead-man switch.")
        if progress := node.get("progress"):
            notes.insert(-1, progress_bar(progress))
        if restart is not None:
            note = _RESTART_NOTES[restart["phase"]].format(node=name, why=restart["why"])
            if restart["phase"] == "gave_up" and not _has_command_for(status, name):
                note += " Fix the cause, then: failoverd ack"
            notes.append(note)
        # A rejoin stops the server itself, and reports an error that holds it up.
        is_rejoining = node["job"] == "rejoining" and node["job_detail"]
        error = "" if is_rejoining else node.get("last_error", "")
        if error not in " ".join([status["sentence"], *notes]):
            notes.append(f"{name} is down. The last error in its log is {error}")
        if window and window["reason"]:
            notes.append(f"{window['by']} put {name} into maintenance: {window['reason']}")
        yield from filter(None, notes)
    yield from filter(
        None, [keeper_line(status), _conversion_note(status), _encryption_note(status)]
    )
    yield from filter(None, [status["synchronous"].get("wait_warning")])
    rolling = status.get("rolling_restart")
    if rolling is not None and rolling["step"] == "stopped":
        yield f"To resume the rolling restart: {rolling['command']}"
        if not status["repair_steps"]:
            yield "To abandon it: failoverd restart --cancel"
    elif rolling is not None and rolling["detail"]:
        yield f"The rolling restart is waiting, because {rolling['detail']}"


def _conversion_note(status: Status) -> str:
    """Name the step to the default replication, unless another step is more urgent."""
    command = status["synchronous"].get("conversion_command")
    if not command or status["next_steps"] or has_open_incident(status):
        return ""
    if status["synchronous"]["in_force"]:
        return "failoverd leaves synchronous_standby_names to you, until you write `synchronous`."
    return f"To convert the cluster to synchronous replication: {command}"


def _encryption_note(status: Status) -> str:
    command = status.get("encryption_command")
    if not command or status["next_steps"] or has_open_incident(status):
        return ""
    return f"To encrypt and verify failoverd's connections: {command}"


_RESTART_NOTES = {
    "requested": "Starting {node}, because {why}.",
    "started": "{node} was restarted, because {why}. Checking that it stays up.",
    "failed": "{node} failed to start and will be tried again: {why}",
    "refused": "{node} is not restarted: {why}",
    "gave_up": "{why}.",
}


def _has_command_for(status: Status, node: str) -> bool:
    """Return whether a step has a command for the node, so that no note may offer another."""
    if any(step["node"] == node for step in status["repair_steps"]):
        return True
    return any(step["node"] == node and step["command"] for step in all_steps(status))


def read_routing_notes(status: Status) -> list[str]:
    """Return sentences that say which nodes get read-only traffic, and why others do not."""
    notes = []
    for name, pool in status.get("readers", {}).items():
        nodes = " and ".join(pool["nodes"]) or "no node"
        if pool["error"]:
            notes.append(f"Read routing through {name} is failing: {pool['error']}.")
        else:
            is_fallback = pool["fallback"] and pool["wanted"] == pool["nodes"]
            why = ", the primary, because no standby can serve reads" if is_fallback else ""
            notes.append(f"Reads through {name} go to {nodes}{why}.")
        notes += [
            f"{node} is excluded from reads: {reason}." for node, reason in pool["excluded"].items()
        ]
    return notes


def end_to_end_notes(status: Status) -> list[str]:
    """Return sentences that say whether connections through each target reach the primary."""
    if "end_to_end" not in status:
        return []
    results = {f"Through {name}": item for name, item in status["end_to_end"]["targets"].items()}
    if (application := status["end_to_end"]["application"]) is not None:
        results["The application"] = application
    return [as_sentence(f"{subject}: {item['sentence']}") for subject, item in results.items()]
