"""Writes files atomically, so that a crash never leaves a partial file."""

from __future__ import annotations

import os
from pathlib import Path


def write_file(file: Path, text: str) -> None:
    """Replace the file atomically with fsynced content and mode 0600. Raises OSError."""
    temporary = file.with_name(f"{file.name}.new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as stream:
        stream.write(text.encode(errors="backslashreplace"))
        stream.flush()
        os.fsync(stream.fileno())
    temporary.replace(file)
