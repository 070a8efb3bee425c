"""Reads the scripts that setup sends to hosts."""

from pathlib import Path

_FOLDER = Path(__file__).parent
_TEXTS = {
    str(file.relative_to(_FOLDER)): file.read_text()
    for file in (*_FOLDER.glob("*/*.sh"), _FOLDER / "health/health_server.py")
}
"""These are read at the start, because a package upgrade may replace them during a long copy."""


def read_scripts(*paths: str) -> str:
    """Return the concatenated text of these files, whose paths are relative to this folder."""
    return "".join(_TEXTS[path] for path in paths)
