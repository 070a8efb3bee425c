"""The table of nodes in `status`, `list` and the page."""

from collections.abc import Sequence

from failoverd.observability.documents import NodeStatus, Status
from failoverd.observability.headline import clock_time
from failoverd.text import size, span

RUNNING = "running"
NODES = ("NODE", "HOST", "ROLE", "STATE", "TL", "LSN", "LAG", "REPLAY LAG", "SYNC", "VERSION")
PENDING_RESTART = "PENDING RESTART"
UNKNOWN = "?"


def node_columns(statuses: Sequence[Status]) -> tuple[str, ...]:
    """Return the column names of the node table.

    The columns for sites and pending restarts are included only if some node has one.
    """
    nodes = [node for status in statuses for node in status["nodes"].values()]
    site = ("SITE",) if any(node["site"] for node in nodes) else ()
    pending = any(node["pending_restart"] and not node["stale"] for node in nodes)
    return (NODES[0], *site, *NODES[1:], *([PENDING_RESTART] if pending else []))


def node_row(name: str, node: NodeStatus, columns: Sequence[str] = NODES) -> tuple[str, ...]:
    """Return a node's row in the status table, leaving out values that are out of date.

    An asterisk marks the primary.
    """
    last_role = node["last_role"]
    cells = {
        "NODE": f"{name}*" if node["expected_primary"] else name,
        "SITE": node["site"],
        "HOST": node.get("address", "").removesuffix(":5432"),
        "ROLE": last_role if last_role == "unknown" else f"was {last_role}",
        "STATE": node_state(node),
    }
    if node["role"] != "unknown" and not node["stale"]:
        cells |= {
            "ROLE": node["role"],
            "TL": str(node["timeline"] or UNKNOWN),
            "LSN": node["lsn"] or UNKNOWN,
            "VERSION": node["version"] or UNKNOWN,
            PENDING_RESTART: ", ".join(node["pending_restart"]),
        }
    if node["role"] == "standby" and not (node["stale"] or node["awaits_upgrade"]):
        cells |= {
            "LAG": node_lag(node) or UNKNOWN,
            "REPLAY LAG": _replay_lag(node) or UNKNOWN,
            "SYNC": node["sync_state"] or UNKNOWN,
        }
    return tuple(cells.get(column, "") for column in columns)


def job_state(job: str) -> str:
    """Describe the work pending on a node, such as a rejoin, for the status table."""
    return _JOBS.get(job, str(job))


def node_state(node: NodeStatus) -> str:
    """Describe what a node is doing, or what is wrong with it."""
    window = node["maintenance"]
    if window:
        return f"maintenance until {clock_time(window['until'])}"
    if (awaits_upgrade := node["awaits_upgrade"]) or node["changed"]:
        return "upgrade not finished" if awaits_upgrade else "changed, not accepted yet"
    if node.get("role") == "primary" and not node["expected_primary"]:
        return "unconfirmed primary"  # Its commits may only be waiting for a receiver.
    if (rejoin_in_s := node["rejoin_in_s"]) is not None:
        return f"rejoins within {span(rejoin_in_s)}"
    if node["stale"]:
        return f"last probed {span(node['seen_s_ago'] or 0.0)} ago"
    restart = node["restart"]
    if restart and not node["up"] and restart["phase"] != "refused":
        return "does not start" if restart["phase"] == "gave_up" else "restarting"
    if node["job"] == "quarantined" and not node.get("held_by", True):
        return "replaced, fence not verified"
    silent = node.get("fresh") not in ("ok", None) or node["being_replaced"]
    if node["job"] != "ok" and not (silent and node["job"] in _WAITING_JOBS):
        return job_state(node["job"])
    if node.get("fresh") == "not_tried":
        return "not probed yet"
    if node.get("fresh") not in ("ok", None):
        return f"no answer ({_outcome_text(node['fresh'])})"
    if node["host"] not in ("ok", "not_tried"):
        return f"no SSH ({_outcome_text(node['host'])})"
    if not node["upstream_is_up"]:
        return f"waiting for {node['follows']}"
    if "primary" in (node["role"], node["last_role"]):
        return RUNNING
    return node["replication_fault"] or node["receiver"] or "not streaming"


def _outcome_text(outcome: str) -> str:
    return outcome.replace("_", " ")


_WAITING_JOBS = frozenset({"owed_unguard", "owed_thaw", "equipping"})
"""The kinds of pending work on a node that cannot proceed until its server responds.

Until it does, the status table shows that the node is down instead of naming the work.
"""

_JOBS = {
    "owed_unguard": "restoring settings",
    "owed_thaw": "restoring settings",
    "owed_fence": "fence pending",
    "owed_guard": "fence pending",
    "quarantined": "fenced",
    "superseded": "replaced, but not fenced",
    "rejoining": "rejoining",
    "frozen": "switching to the new primary",
    "repointing": "switching to the new primary",
    "diverged": "cannot follow the primary",
    "equipping": "running, creating slots",
}


def node_lag(node: NodeStatus) -> str:
    """Format the amount of WAL that a standby has not received, or return "" if unknown."""
    is_current = node["lag_is_current"] and not node["stale"]
    return size(node["lag_bytes"]) if is_current and node["lag_bytes"] is not None else ""


def _replay_lag(node: NodeStatus) -> str:
    """Format the WAL that a standby has not replayed, with the age of its last replayed commit."""
    lag_bytes, age_s = node["replay_lag_bytes"], node["lag_s"]
    if lag_bytes is None or not node_lag(node):
        return ""
    # Show the age only with substantial lag, because a busy standby is always a little behind.
    return size(lag_bytes) + (f", {span(age_s)}" if age_s and lag_bytes >= 1 << 20 else "")
