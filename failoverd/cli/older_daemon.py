"""Fills in the fields that the status of an older daemon lacks, so that the CLI can just read them.

Each default means that there is nothing to report. A field whose absence means "unknown", such as
`pending` or `headline`, has no default: it is `NotRequired`, and its reader handles that.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

EACH = "*"
"""Stands for every value of an object, or every item of a list."""

DEFAULTS: Mapping[tuple[str, ...], Mapping[str, object]] = {
    (): {
        "commits_hang": False,
        "hold": None,
        "keeper": None,
        "last_incident": None,
        "obstacle": "",
        "offered_commands": [],
        "paused_until": None,
        "restore": {"sentence": "", "other_history": [], "adoptable": {}},
        "resume_warning": "",
        "rolling_restart": None,
        "targets": {},
        "write_outage": None,
    },
    ("blocked",): {"retrying": False},
    ("dead_man",): {"arming": False},
    ("scheduled",): {"obstacles": [], "site": ""},
    ("synchronous",): {"command_by_hand": "", "strict_warning": ""},
    ("targets", EACH): {"pauses": False},
    ("nodes", EACH): {
        "awaits_upgrade": False,
        "being_replaced": False,
        "boot_warning": "",
        "changed": {},
        "installation": {},
        "lag_is_current": True,
        "lag_s": None,
        "last_error": "",
        "last_role": "unknown",
        "maintenance": None,
        "pending_restart": [],
        "progress": None,
        "rebuild_refusal": "",
        "rejoin_in_s": None,
        "replay_lag_bytes": None,
        "replication_fault": "",
        "restart": None,
        "site": "",
        "stale": False,
        "stands_by": False,
        "stop_warning": "",
        "stopped_by_dead_man": False,
        "sync_state": None,
        "upstream_is_up": True,
        "version": None,
        "way_back": "",
    },
    ("nodes", EACH, "maintenance"): {"commits_would_hang": False},
    ("nodes", EACH, "slots", EACH): {"has_consumer": False},
}
"""The defaults of each part of the status, by its path."""


def fill_in(status: dict[str, Any]) -> None:
    """Add the default of each field that a status lacks."""
    for path, defaults in DEFAULTS.items():
        for part in _parts_at(status, path):
            for name in defaults.keys() - part.keys():
                part[name] = defaults[name]


def _parts_at(document: Any, path: tuple[str, ...]) -> list[dict[str, Any]]:
    if document is None:
        return []
    if not path:
        return [document]
    if path[0] != EACH:
        return _parts_at(document.get(path[0]), path[1:])
    items = document.values() if isinstance(document, dict) else document
    return [part for item in items for part in _parts_at(item, path[1:])]
