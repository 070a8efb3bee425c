"""Tracks whether the running command has changed anything, for `--json`.

Every change is announced with `begin_change` just before it is attempted, so one whose result is
unknown counts as made. A dry run takes the path of the real command and ends at that same call,
which is why its prediction cannot differ from what the command would do.
"""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field


class ChangeNeeded(BaseException):
    """Ends a dry run. Like SystemExit, it must pass through the handlers of ordinary errors."""


@dataclass(slots=True)
class Changes:
    count: int = 0
    is_dry_run: bool = False
    details: dict[str, object] = field(default_factory=dict)
    """Further fields of the JSON object."""


_tracked: list[Changes] = []
"""The record of the running command, if it was asked for one. All threads share it."""


@contextlib.contextmanager
def tracked() -> Iterator[Changes]:
    _tracked.append(Changes())
    try:
        yield _tracked[-1]
    finally:
        _tracked.pop()


def add_detail(name: str, value: object) -> None:
    """Add a field to the command's JSON object."""
    for changes in _tracked:
        changes.details[name] = value


def begin_dry_run() -> bool:
    """End the command before its first change. Return False if changes are not being tracked."""
    for changes in _tracked:
        changes.is_dry_run = True
    return bool(_tracked)


def begin_change() -> None:
    """Announce a change to a file, a server or the daemon. In a dry run, raise ChangeNeeded."""
    for changes in _tracked:
        changes.count += 1
        if changes.is_dry_run:
            raise ChangeNeeded


def retract_change() -> None:
    """Take back the last `begin_change`, because that attempt is known to have had no effect."""
    for changes in _tracked:
        changes.count -= 1
