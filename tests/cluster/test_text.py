"""PostgreSQL reads quoted names and literals back unchanged, in SQL and in pg_hba.conf."""

import json

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from failoverd.demo import postgres
from failoverd.text import hba_rule, sql_identifier, sql_literal

pytestmark = pytest.mark.long

TEXT = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=30)
NAME = st.text(
    st.characters(exclude_categories=["Cc", "Cs", "Zl", "Zp"]), min_size=1, max_size=15
).filter(lambda name: not name.startswith("/"))
"""A role or database name of at most 63 bytes. A leading slash would make it a regex."""
few_examples = settings(
    max_examples=15, deadline=None, derandomize=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)  # fmt: skip


@few_examples
@given(st.lists(TEXT, min_size=1, max_size=20), st.sampled_from(["on", "off"]))
@example(["it's", "\\", "\\'; select 1 --", 'a"b'], "off")
def test_sql_literal_round_trips(primary, texts, conforming):
    values = ", ".join(sql_literal(text) for text in texts)
    output = postgres.sql(
        primary,
        f"set standard_conforming_strings = {conforming}; set escape_string_warning = off;"
        f" select to_json(array[{values}]::text[]);",
    )
    assert json.loads(output) == texts


@few_examples
@given(NAME)
@example('Wa"tch')
def test_sql_identifier_round_trips(primary, name):
    output = postgres.sql(
        primary, f"select to_json(x) from (select 1 as {sql_identifier(name)}) x;"
    )
    assert json.loads(output) == {name: 1}


@few_examples
@given(st.lists(NAME, min_size=1, max_size=10))
@example(["all", "+admins", "fail over", "Wa,tch", 'say "it"', "#7", "replication", "@file"])
def test_hba_rule_matches_exactly_the_given_role_and_database(primary, names):
    rules = primary.data_dir / "pg_hba.conf"
    original = rules.read_text()
    lines = [f"{hba_rule(name, name, '192.0.2.1')}\n" for name in names]
    try:
        rules.write_text(original + "".join(lines))
        output = postgres.sql(
            primary,
            "select coalesce(json_agg(json_build_array(database, user_name, error)"
            " order by line_number), '[]') from pg_hba_file_rules"
            " where address = '192.0.2.1' or error is not null;",
        )
    finally:
        rules.write_text(original)
    assert json.loads(output) == [[[name], [name], None] for name in names]
