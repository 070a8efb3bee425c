"""Warn before planned work takes a replication slot away from a backup server."""

from collections.abc import Iterator

from failoverd.observability.documents import Status
from failoverd.text import size


def lost_slot_warnings(status: Status, node: str, work: str) -> Iterator[str]:
    """Yield a warning for each consumer that streams from a node whose data is to be replaced."""
    for slot in status["nodes"][node]["slots"]:
        if not slot["has_consumer"]:
            continue
        behind = f"{size(slot['retained_bytes'] or 0)} behind"
        state = f"up to {behind}" if slot["active"] else f"disconnected and {behind}"
        yield (
            f"Warning: {work} takes the slot {slot['name']} on {node} from its consumer, which is"
            f" {state}. A backup server may then need a new base backup."
        )
