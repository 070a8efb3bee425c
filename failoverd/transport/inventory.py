"""Parses a host's list of data that standbys do not receive, such as unlogged tables.

A script on the host collects the list (inventory.sh), because pg_hba.conf usually
admits the monitoring role to only one database.
"""

import json
from collections.abc import Mapping, Sequence

from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind

MOST_TABLES = 50
"""The maximum number of unlogged tables that are listed by name. The others are only counted."""


def parse_inventory(fields: Mapping[str, Sequence[str]]) -> Inventory | None:
    """Parse the list of unreplicated data, such as unlogged tables, from a host's reply.

    Returns None if the list is missing or malformed. A standby reports no list, and neither does
    the host program of an earlier release.
    """
    try:
        (cluster,) = map(json.loads, fields.get("inventory", ()))
        databases = [_text(name) for name in cluster["databases"]]
        two_phase = [(UnreplicatedKind.LOGICAL_SLOT, name) for name in cluster.get("two_phase", ())]
        shared = [
            Unreplicated(
                UnreplicatedKind(kind),
                _text(name),
                _text(database),
                _text(plugin),
                (kind, name) in two_phase,
            )
            for kind, name, database, plugin in cluster["objects"]
        ]
    except ValueError, KeyError, TypeError:
        return None
    inspected = dict(filter(None, map(_unlogged_relations, fields.get("unlogged", ()))))
    tables = [
        Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, name, database)
        for database, (names, _, _) in inspected.items()
        for name in names
    ][:MOST_TABLES]
    sequences = [
        Unreplicated(UnreplicatedKind.UNLOGGED_SEQUENCE, name, database)
        for database, (_, _, names) in inspected.items()
        for name in names
    ][:MOST_TABLES]
    uninspected = [
        Unreplicated(UnreplicatedKind.UNINSPECTED_DATABASE, name)
        for name in databases
        if name not in inspected
    ]
    total = sum(count for _, count, _ in inspected.values())
    return Inventory((*tables, *sequences, *shared, *uninspected), max(0, total - len(tables)))


def _unlogged_relations(line: str) -> tuple[str, tuple[list[str], int, list[str]]] | None:
    """Parse the line that reports one database's unlogged relations.

    Return the database's name, the names of the first few tables, the number of all of them and the
    names of the first few sequences, or None if the line is malformed.
    """
    try:
        database, tables, count, *rest = json.loads(line)
        sequences = [_text(name) for names in rest for name in names]
        return _text(database), ([_text(name) for name in tables], int(count), sequences)
    except ValueError, TypeError, OverflowError:
        return None


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("expected a string")
    return value
