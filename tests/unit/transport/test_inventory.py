"""The list of data that is not replicated is parsed from the host's reply.

A malformed reply is never mistaken for an empty list.
"""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from failoverd.core.facts.unreplicated import Unreplicated, UnreplicatedKind
from failoverd.transport.inventory import MOST_TABLES, parse_inventory

JSON = st.recursive(st.none() | st.floats() | st.text(), lambda inner: st.lists(inner, max_size=4))


def cluster_line(*databases):
    return [json.dumps({"databases": databases, "objects": []})]


def test_reply_of_an_older_host_program_has_no_inventory():
    assert parse_inventory({"major": ("16",)}) is None


def test_tables_beyond_the_limit_are_counted():
    names = [f"t{number}" for number in range(20)]
    lines = [json.dumps([database, names, 25]) for database in "abc"]
    inventory = parse_inventory({"inventory": cluster_line(*"abc"), "unlogged": lines})
    assert (len(inventory.objects), inventory.unlisted_tables) == (MOST_TABLES, 75 - MOST_TABLES)


@settings(derandomize=True)
@given(st.text() | JSON.map(json.dumps))
@pytest.mark.long
def test_malformed_line_leaves_its_database_uninspected(line):
    assert parse_inventory({"inventory": [line]}) is None
    inventory = parse_inventory({"inventory": cluster_line("shop"), "unlogged": [line]})
    assert Unreplicated(UnreplicatedKind.UNINSPECTED_DATABASE, "shop") in inventory.objects
