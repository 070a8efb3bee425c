"""`failoverd set` warns of values that make commits wait."""

import pytest

from failoverd.setup.settings.set_settings import Change, Preview, Running

BOTH = "ANY 1 (pg2, failoverd_keeper_0123abcd)"


@pytest.mark.parametrize(
    ("assignment", "setting", "receivers", "warning"),
    [
        ("synchronous_commit=remote_apply", BOTH, 2, "even if the keeper has them"),
        ("synchronous_commit=remote_apply", "", 0, ""),
        ("synchronous_commit=on", BOTH, 0, "until enough synchronous receivers"),
        ("synchronous_commit=on", BOTH, 1, ""),
        ("synchronous_commit=local", BOTH, 0, ""),
        ("max_wal_senders=1", BOTH, 1, "no free WAL sender"),
        ("max_wal_senders=2", BOTH, 1, ""),
    ],
)
def test_value_that_makes_commits_wait_gets_a_warning(assignment, setting, receivers, warning):
    name, value = assignment.split("=")
    preview = Preview({}, {name: value}, {}, synchronous=setting, receivers=receivers)
    line = preview.describe(Change(name, value), Running("enum"))
    assert (warning in line, "WARNING" in line) == (True, bool(warning))


@pytest.mark.parametrize(
    ("old", "is_secret", "text"),
    [("on", False, "stays on"), ("off", False, "off -> on"), ("off", True, "(hidden) -> (hidden)")],
)
def test_only_an_unchanged_value_is_said_to_stay(old, is_secret, text):
    preview, change = Preview({"jit": old}, {"jit": "on"}, {}), Change("jit", "on", is_secret)
    assert preview.describe(change, Running("bool")) == f"jit: {text}"
