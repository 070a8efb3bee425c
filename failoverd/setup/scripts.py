"""Reads the shell scripts that setup sends to hosts."""

from pathlib import Path


def read_scripts(*paths: str) -> str:
    """Return the concatenated text of these files, whose paths are relative to this folder."""
    return "".join((Path(__file__).parent / path).read_text() for path in paths)
