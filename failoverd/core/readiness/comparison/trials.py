"""Compare what two servers answer when they are asked to do the same thing.

A trial loads a library, applies a role's setting, sorts with a collation, or reads a file or
resolves a host name that the catalog names. The primary's answer is the expected one, so the trials
need no rules of their own.
"""

from collections.abc import Iterator

from failoverd.core.readiness.comparison import collations
from failoverd.core.readiness.comparison.description import Pair, Resource
from failoverd.core.readiness.comparison.difference import Consequence, Difference
from failoverd.core.readiness.fixes import here
from failoverd.text import shell_word

_VERSIONS = "collation_versions"
_NOUNS = {
    _VERSIONS: "collation version of the database",
    "session": "role or database setting",
    "text_search": "text search file",
    "host": "host name",
    "empty_files": "access to the empty and unlogged tables of",
    "system_files": "access to the files in",
}
_WORKS, _FAILS = "works", "fails"


def trial_differences(pair: Pair) -> Iterator[Difference]:
    """Yield the trials that only one of the servers passes, or that they answer differently."""
    node = pair.standby_name
    rebuild = f"failoverd rebuild {shell_word(node)}"
    for key in sorted(pair.primary.trials.keys() & pair.standby.trials.keys()):
        primary, standby = pair.primary.trials[key], pair.standby.trials[key]
        kind, _, name = key.partition(":")
        if primary == standby or (primary.error and standby.error) or _is_absent(pair, kind, name):
            continue
        if kind == _VERSIONS and not _uses_same_collations(pair, name):
            continue
        subject = f"the {_NOUNS.get(kind, kind)} {name}"
        if standby.error:
            yield Difference(
                key, _WORKS, _FAILS, Consequence.FAILURE, standby.error,
                (here(rebuild if kind.endswith("_files") else f"repair {subject} on {node}"),),
                summary=f"{subject} works on the primary, but not on the standby",
            )  # fmt: skip
        elif primary.error:
            yield Difference(
                key, _FAILS, _WORKS, Consequence.WARNING, primary.error,
                (here(f"repair {subject} on {pair.primary_name}"),),
                summary=f"{subject} works on the standby, but not on the primary",
            )  # fmt: skip
        elif kind in ("collation", _VERSIONS):
            fix = f"run the primary's release of the operating system on {node}"
            yield Difference(
                key, primary.answer, standby.answer, Consequence.WARNING,
                "text indexes could miss rows, so only a command promotes this standby",
                (here(fix),), summary=f"{subject} differs from the primary's",
                check=collations.CHECK, is_hazard=True,
            )  # fmt: skip
        else:
            yield Difference(
                key, primary.answer, standby.answer, Consequence.WARNING,
                "queries and indexes that use it could give other results",
                (here(f"install the primary's version of {subject} on {node}"),),
                summary=f"{subject} differs from the primary's",
            )  # fmt: skip


def are_collations_compared(pair: Pair) -> bool:
    """Return whether both servers have named the collation versions of every database."""
    primary, standby = (
        {key for key, trial in server.trials.items() if not trial.error}
        for server in (pair.primary, pair.standby)
    )
    keys = [key for key in pair.primary.trials if key.startswith(f"{_VERSIONS}:")]
    is_complete = not (pair.primary.uninspected_databases or pair.standby.uninspected_databases)
    is_replayed = all(_uses_same_collations(pair, key.partition(":")[2]) for key in keys)
    return is_complete and is_replayed and bool(keys) and (primary & standby).issuperset(keys)


def _uses_same_collations(pair: Pair, database: str) -> bool:
    """Return whether the standby has replayed each change to the collations that are in use."""
    unshared = pair.primary.trials.keys() ^ pair.standby.trials.keys()
    return not any(key.startswith(f"collation:{database}.") for key in unshared)


def _is_absent(pair: Pair, kind: str, name: str) -> bool:
    """Return whether a host lacks a library, which the comparison of files reports."""
    installed = (server.installed.get(Resource.LIBRARY) for server in (pair.primary, pair.standby))
    return kind == Resource.LIBRARY and any(names and name not in names for names in installed)
