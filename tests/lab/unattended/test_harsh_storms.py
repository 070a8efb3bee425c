"""How the operator of `make harsh-storms` reads `failoverd status`. These tests need no lab."""

import pytest

from bench.harsh_trial import SQL_COMMAND, commands_in


@pytest.mark.parametrize(
    ("text", "commands"),
    [
        ("To reinstall what is missing: failoverd setup --start-gate", ["setup --start-gate"]),
        ("1. Promote pg2: failoverd failover --to pg2\n   This loses 1 kB.", ["failover --to pg2"]),
        ("1. Promote pg2:\n   failoverd failover --to pg2", ["failover --to pg2"]),
        ("To keep pg2, run `failoverd adopt pg2`.", ["adopt pg2"]),
        ("To bring it back: failoverd rejoin pg1. It is off.", ["rejoin pg1"]),
        ("restore the missing files, then: failoverd unfence pg1; or: failoverd ack", ["ack"]),
        ("pg1 also accepted writes: see `failoverd report`.", []),
    ],
)
def test_operator_finds_only_the_commands_that_repair(text, commands):
    assert commands_in(text) == commands


@pytest.mark.parametrize("gap", [" ", "\n   "])
def test_operator_finds_an_sql_command_and_its_node(gap):
    text = f"1. Promote:{gap}sudo -u postgres psql -c 'select 1'   # on pg2\n   This gives up 1 kB."
    assert SQL_COMMAND.search(text).groups() == (
        "psql -c 'select 1'",
        "pg2",
        "\n   This gives up 1 kB.",
    )
