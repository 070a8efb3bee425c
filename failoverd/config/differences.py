"""Lists the keys that two configurations write differently, and hides possible secrets."""

import json
from collections.abc import Iterator

from failoverd.config.document import Place
from failoverd.config.models import Configuration

HIDDEN = "(hidden)"

_FREE_TEXT = frozenset(
    {
        "argv", "command", "connection", "databases", "endpoints", "options", "start_command",
        "stop_command", "url",
    }
)  # fmt: skip
"""The keys whose values are passed to other programs, and may contain a password or a token."""


def differing_keys(
    before: Configuration, after: Configuration
) -> Iterator[tuple[Place, str | None, str | None]]:
    """Yield each key that differs, with its two values. None means that it is not written."""
    old, new = (
        dict(_values(side.model_dump(mode="json", exclude_unset=True), ()))
        for side in (before, after)
    )
    for place in {**old, **new}:
        if old.get(place) != new.get(place):
            yield place, _shown(place, old.get(place)), _shown(place, new.get(place))


def _values(data: object, place: Place) -> Iterator[tuple[Place, str]]:
    if isinstance(data, dict) and data:
        for key, value in data.items():
            yield from _values(value, (*place, key))
    elif isinstance(data, list) and any(isinstance(item, dict) for item in data):
        for number, item in enumerate(data):
            yield from _values(item, (*place, number))
    else:
        yield place, data if isinstance(data, str) and data else json.dumps(data)


def _shown(place: Place, value: str | None) -> str | None:
    return HIDDEN if value is not None and _FREE_TEXT.intersection(place) else value
