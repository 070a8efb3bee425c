"""Tells what a reload would do with a file that is not installed yet. The functions block."""

from pathlib import Path

from failoverd.config.differences import differing_keys
from failoverd.config.document import ConfigurationErrors
from failoverd.config.load import load
from failoverd.config.models import Configuration
from failoverd.observability.documents import ConfigurationDifference, LoadedFile


def loaded_file(path: Path) -> LoadedFile:
    """Identify the daemon's configuration file, also for a client that sees it at another path."""
    try:
        status = path.stat()
    except OSError:
        return {"file": str(path.absolute()), "identity": None}
    return {"file": str(path.absolute()), "identity": [status.st_dev, status.st_ino]}


def differences(running: Configuration, candidate: Configuration) -> list[ConfigurationDifference]:
    is_daemon_changed = candidate.daemon != running.daemon
    return [
        {
            "key": ".".join(map(str, place)),
            "running": old,
            "candidate": new,
            "needs_restart": place[0] == "daemon" and is_daemon_changed,
        }
        for place, old, new in differing_keys(running, candidate)
    ]


def file_errors(text: str) -> str | None:
    """Return why the daemon cannot use the files that a valid configuration names, or None."""
    try:
        load(Path("candidate"), text=text)
    except ConfigurationErrors as errors:
        return "\n".join(f"{message.key}: {message.text}" for message in errors.messages)
    return None
