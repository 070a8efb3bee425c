"""The maintenance window of a standby."""

from dataclasses import dataclass

from failoverd.core.facts.storage import stored
from failoverd.core.facts.values import Now, WallTime


@dataclass(frozen=True, slots=True)
class Maintenance:
    """A standby's maintenance window.

    During the window, the standby is not promoted and raises no alerts, and no commit waits for it.
    """

    by: str
    until: WallTime = stored(shifts=True)
    reason: str = ""
    is_host_shutdown: bool = stored(False, added=True)
    """Whether the host has announced its shutdown. The window then ends when the host is back."""


SHUTDOWN_MAINTENANCE_S = 600.0
"""How long a host that was shut down may stay away before it raises alerts."""


def shutdown_maintenance(now: Now) -> Maintenance:
    until = WallTime(now.wall + SHUTDOWN_MAINTENANCE_S)
    return Maintenance("failoverd", until, "its host was shut down", is_host_shutdown=True)
