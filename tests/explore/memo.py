"""A bounded cache for results that depend on values which cannot be hashed, such as a machine.

Many states share one machine, because a fault changes only the world and the budget. The check for
a way out also takes steps that the search takes again later.
"""

from collections.abc import Callable, Hashable

MOST_ENTRIES = 100_000


class Memo[T]:
    """Keeps the latest results, in two generations of which the older is dropped as a whole."""

    def __init__(self) -> None:
        self._recent: dict[Hashable, tuple[T, tuple[object, ...]]] = {}
        self._older: dict[Hashable, tuple[T, tuple[object, ...]]] = {}

    def call(self, key: Hashable, function: Callable[..., T], *arguments: object) -> T:
        """Return the function's result. The key may contain the `id()` of any argument.

        The arguments are kept with the result, so that no other object can get the same `id()`.
        """
        entry = self._recent.get(key)
        if entry is None:
            entry = self._older.get(key) or (function(*arguments), arguments)
            if len(self._recent) >= MOST_ENTRIES:
                self._older, self._recent = self._recent, {}
            self._recent[key] = entry
        return entry[0]
