"""Match the entries of `accept_differences`."""

from collections.abc import Iterable
from fnmatch import fnmatchcase


def is_accepted(key: str, patterns: Iterable[str]) -> bool:
    """Return whether an entry of `accept_differences` matches the key. Only `*` is a wildcard."""
    return any(
        fnmatchcase(key.lower(), pattern.lower().replace("[", "[[]").replace("?", "[?]"))
        for pattern in patterns
    )
