"""A setting of the configuration file whose effect lasts after the setting is removed."""

import enum
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from failoverd.core.readiness.fixes import Fix

RECORDS_DIRECTORY = "maintained"
"""Where the daemon records these settings, relative to `state_dir`."""


class SettingKind(enum.StrEnum):
    """The values are stored, and are the keys of the configuration file."""

    SYNCHRONOUS = "synchronous"
    LOGICAL_SLOTS = "logical_slots"
    KEEPER = "keeper"
    HEALTH_CHECKS = "health_checks"
    REDIRECT = "redirect"


@dataclass(frozen=True, slots=True)
class MaintainedSetting:
    """What must be known about a setting once the file lacks it. This is a stored format."""

    kind: SettingKind
    key: str
    """The name of its record, which is unique within the cluster."""
    route: str = ""
    """What a redirect target maintains, such as "the virtual IP 192.0.2.100"."""
    target: str = ""
    """The name of that redirect target."""
    undo: tuple[Fix, ...] = ()
    """The commands that remove the route."""
    assignments: tuple[tuple[str, str, str], ...] = ()
    """A virtual IP's address, node and interface, for each command in `undo`."""
    directory: str = ""
    """The keeper's directory."""
    is_superseded: bool = False
    """Whether the standbys have been seen to keep up since the keeper was removed."""
    listen: str = ""
    ports: Mapping[str, int] = field(default_factory=dict[str, int])
    """The port of each node's health checks."""
    record: str = ""
    """The path from which this was read."""

    def is_continued_by(self, other: MaintainedSetting) -> bool:
        """Return whether both are one setting, although its target may be renamed or moved."""
        if self.assignments:
            # Several sites may use one address. failoverd never looks at an earlier interface.
            interfaces = {(address, node): name for address, node, name in other.assignments}
            kept = [
                interfaces[a, n] == name for a, n, name in self.assignments if (a, n) in interfaces
            ]
            return bool(kept) and all(kept)
        if self.key == other.key:
            return True
        # Of another daemon's redirect target, only the name is known.
        return self.route == other.route if self.route else "" != self.target == other.target

    def without(self, others: Collection[MaintainedSetting]) -> MaintainedSetting:
        """Return this setting without the commands that would undo what `others` maintain."""
        if not self.assignments:
            return self
        kept = {assignment for other in others for assignment in other.assignments}
        pairs = zip(self.undo, self.assignments, strict=False)
        return replace(self, undo=tuple(fix for fix, assignment in pairs if assignment not in kept))
