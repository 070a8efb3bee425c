"""The check for two primaries accepts a failover and finds each overlap. It needs no lab."""

import ast
import re

import pytest

from tests.lab.harness.checks.commits import Commit, Lost, assert_one_primary
from tests.lab.harness.python_tree import CHECKOUT

NEVER_RETRIED = re.search(r"--rerun-except '(.*)'", (CHECKOUT / "Makefile").read_text())[1]


def commit(node, timeline, at, took_s=0.1):
    return Commit(int(at), at, node, timeline, at - took_s)


def test_failover_and_switchover_back_are_accepted():
    commits = [commit("pg1", 1, 1), commit("pg2", 2, 3), commit("pg1", 3, 5)]
    assert_one_primary([commits, commits[:1], []], [(2, 2), (2, 9), (3, 4)])


def test_reply_that_is_read_after_the_promotion_is_accepted():
    assert_one_primary([[commit("pg1", 1, 3, took_s=2)]], [(2, 2)])


@pytest.mark.parametrize(
    ("clients", "timelines"),
    [
        pytest.param([[commit("pg1", 1, 3)]], [(2, 2), (2, 9)], id="no client on the new primary"),
        pytest.param([[commit("pg1", 1, 3)], [commit("pg2", 2, 2)]], [], id="one client on each"),
        pytest.param([[commit("proxy", 3, 1), commit("proxy", 1, 2)]], [], id="behind a proxy"),
        pytest.param([[commit(f"pg{n % 2}", 1, n) for n in range(3)]], [], id="on one timeline"),
    ],
)
def test_overlap_fails_without_a_retry(clients, timelines):
    with pytest.raises(AssertionError, match=NEVER_RETRIED):
        assert_one_primary(clients, timelines)


def test_loss_fails_without_a_retry():
    lost = Lost([commit("pg1", 1, 1798481139.123456)])
    with pytest.raises(AssertionError, match=NEVER_RETRIED):
        assert lost == ()


def test_helpers_name_a_loss_in_a_message_of_their_own():
    """Only in a test module does pytest add the values to an assertion's message."""
    helpers = [f for f in (CHECKOUT / "tests/lab").rglob("*.py") if not f.name.startswith("test_")]
    sources = {file: text for file in helpers if "lost" in (text := file.read_text())}
    silent = [
        f"{file}:{node.lineno}"
        for file, source in sources.items()
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Assert) and node.msg is None
        if re.search(r"\blost(_on|_commits)?\b", ast.unparse(node.test))
    ]
    assert silent == []
