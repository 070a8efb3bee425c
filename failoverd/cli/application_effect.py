"""The first line of each plan that stops a server, which says what applications will notice."""

from failoverd.observability.documents import Status
from failoverd.text import listed


def write_pause_text(status: Status, cause: str = "the switchover", *, force: bool = False) -> str:
    """Describe a planned stop of the primary."""
    clients = "They must reconnect."
    if names := sorted(name for name, target in status["targets"].items() if target["pauses"]):
        clients = f"Transaction-mode clients of {listed(names)} wait, and others must reconnect."
        if force:
            clients += " Transactions that outlast pause_timeout are ended."
    return f"Applications see one pause in writes, for {cause}. {clients}"


def standby_stop_text(standby: str) -> str:
    return f"Applications stay connected to the primary. Sessions on {standby} end when it stops."


def failover_text(primary: str) -> str:
    return f"Applications lose their sessions on {primary}, and cannot write until it is replaced."
