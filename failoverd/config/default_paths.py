"""Default paths of the state directory and control socket, for the service and for users."""

import os
from pathlib import Path

STATE_DIR = Path("/var/lib/failoverd")
CONTROL_SOCKET = Path("/run/failoverd/control.sock")


def own_state_dir() -> Path:
    """Return the current user's state directory, per the XDG Base Directory Specification."""
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 - there may be no home
    return Path(state) / "failoverd"


def own_socket() -> Path:
    return own_state_dir() / CONTROL_SOCKET.name


def may_make(directory: Path) -> bool:
    """Return whether the current user can write to the directory or create it."""
    existing = next(path for path in (directory, *directory.parents) if os.access(path, os.F_OK))
    return os.access(existing, os.W_OK)
