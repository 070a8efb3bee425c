"""The lock and the identity of the daemon's state directory."""

import contextlib
import fcntl
import os
import secrets
import time
from pathlib import Path

from failoverd.durable_file import create_directory, exists, write_file
from failoverd.journal.errors import JournalFailed, StateDirectoryInUse


def lock_state_directory(directory: Path) -> int:
    """Lock the state directory, write our PID to the lock file, and return its descriptor."""
    try:
        create_directory(directory)
        descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise JournalFailed(f"the state directory cannot be used: {error}") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(0.2)  # The keeper takes the lock for an instant, to see whether it is free.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        holder = os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "unknown"
        os.close(descriptor)
        raise StateDirectoryInUse(
            f"{directory} is in use by another failoverd, process {holder}"
        ) from error
    # The PID serves only that message. Overwriting the file's block needs no space on a full disk.
    with contextlib.suppress(OSError):
        os.pwrite(descriptor, f"{os.getpid():<15}\n".encode(), 0)
    return descriptor


def identity_in(directory: Path) -> str:
    """Return the daemon's random identity, creating it on the first start."""
    file = directory / "identity"
    try:
        if exists(file):
            return file.read_text(encoding="ascii").strip()
        identity = secrets.token_hex(8)
        write_file(file, f"{identity}\n")
    except (OSError, UnicodeDecodeError) as error:
        raise JournalFailed(f"{file} cannot be used: {error}") from error
    return identity
