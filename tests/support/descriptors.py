"""Counts the file descriptors of the test process, to detect leaks."""

from __future__ import annotations

from pathlib import Path


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))
