"""The file with the daemon's latest order, which the keeper's service follows without the daemon.

The daemon writes it before any keeper gets that order, so a restarted keeper cannot return to an
earlier one (rule 27). It holds a password, and lies in memory: neither a reboot nor the restore of
a disk brings back an old order.
"""

import contextlib
import hashlib
import os
import socket
import struct
from collections.abc import Iterable
from pathlib import Path

from failoverd.core.facts.encryption import CHANNEL_BINDING
from failoverd.durable_file import write_file
from failoverd.keeper.control import Order, decode_order, encode_order
from failoverd.keeper.store import read_identity

SERVICE_DIRECTORY = Path("/run/failoverd.keeper")
"""The runtime directory of failoverd-keeper.service, which all daemons on a host share."""

ORDER, SOCKET = ".order", ".sock"
_CREDENTIALS = struct.Struct("3i")


def order_file(state_dir: Path, cluster: str) -> Path:
    return SERVICE_DIRECTORY / f"{order_prefix(state_dir)}{_digest(cluster)}{ORDER}"


def order_prefix(state_dir: Path) -> str:
    """Return how the names of one daemon's orders and sockets begin."""
    return f"{_digest(state_dir)}-"


def _digest(name: str | Path) -> str:
    """Shorten a name, because the path of a socket is limited to about 100 bytes."""
    return hashlib.sha256(os.fsencode(name)).hexdigest()[:16]


def read_order(file: Path) -> Order | None:
    try:
        return decode_order(file.read_bytes())
    except OSError, ValueError, LookupError, TypeError:
        return None


def write_order(file: Path, order: Order | None) -> bool:
    """Replace or withdraw the order. Return whether the service has one now."""
    with contextlib.suppress(OSError):
        if order is not None and file.parent.stat().st_uid == os.geteuid():
            write_file(file, encode_order(order))
            return True
    with contextlib.suppress(OSError):
        file.unlink()
    return False


def withdraw_orders(state_dir: Path, *, except_for: Iterable[str] = ()) -> None:
    """Let the keepers of a daemon's clusters end, once that daemon is not connected to them."""
    kept = {order_file(state_dir, cluster) for cluster in except_for}
    with contextlib.suppress(OSError):
        for file in set(SERVICE_DIRECTORY.glob(f"{order_prefix(state_dir)}*{ORDER}")) - kept:
            write_order(file, None)


def withdraw_former_orders(file: Path, directory: Path) -> None:
    """Let a keeper end that was left behind when the daemon moved to another `state_dir`.

    It would lock the directory, or acknowledge commits under the same name into the original of a
    copy, where no failover finds them.
    """
    own_prefix = file.name.partition("-")[0]
    with contextlib.suppress(OSError):
        for other in file.parent.glob(f"*{ORDER}"):
            order = None if other.name.startswith(own_prefix) else read_order(other)
            if order and (name := _name_in(directory)) and name == _name_in(Path(order.directory)):
                write_order(other, None)


def _name_in(directory: Path) -> str:
    with contextlib.suppress(OSError):
        if identity := read_identity(directory):
            return identity[0]
    return ""


def is_feasible(order: Order) -> bool:
    """Return whether this process can use the order's files, which its sandbox may hide."""
    source, readable = order.source, {order.journal_directory}
    if source is not None and source.sslmode != "disable":
        authority = "" if source.sslmode in ("prefer", CHANNEL_BINDING) else source.sslrootcert
        readable |= {authority, source.sslcert, source.sslkey} - {"", "system"}
    return os.access(order.directory, os.W_OK) and all(os.access(f, os.R_OK) for f in readable)


def connect_to_keeper(file: Path) -> tuple[socket.socket, int] | None:
    """Return a connection to the keeper that follows this file, and its process ID, or None."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as on_failure:
        connection = on_failure.enter_context(socket.socket(socket.AF_UNIX))
        connection.setblocking(False)
        connection.connect(str(file.with_suffix(SOCKET)))
        credentials = connection.getsockopt(
            socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size
        )
        on_failure.pop_all()
        return connection, _CREDENTIALS.unpack(credentials)[0]
    return None
