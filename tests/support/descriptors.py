"""Counts the file descriptors of the test process, to detect leaks."""

from pathlib import Path


def open_descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))
