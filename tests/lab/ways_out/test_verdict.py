"""The verdict on a drawn case follows from the clients' records and the operator's commands."""

import pytest

from failoverd.core.facts.clear_setting import clear_setting_psql
from tests.lab.harness.checks.commits import Commit
from tests.lab.ways_out.verdict import (
    acceptance_times,
    longest_outage_s,
    rival_commits,
    unaccepted_loss,
)


def commit(at, node="pg1", timeline=1, took_s=0.1):
    return Commit(at, at, node, timeline, at - took_s)


@pytest.mark.parametrize(
    ("accepted_at", "is_accepted"),
    [([], False), ([1.5], False), ([5], True), ([11], False)],
    ids=["no_command", "before_the_commit", "during_the_outage", "after_the_takeover"],
)
def test_loss_is_accepted_only_by_a_command_before_the_takeover(accepted_at, is_accepted):
    commits = [commit(1), commit(2), commit(10, "pg2", 2)]

    lost = unaccepted_loss(commits, {1, 10}, accepted_at)

    assert list(lost) == ([] if is_accepted else [commits[1]])


def test_only_a_step_that_warns_of_losing_existing_commits_accepts_a_loss():
    steps = [
        {"at": 1, "command": "failoverd rejoin pg1", "risk": ""},
        {"at": 2, "command": "failoverd relax --for 1h", "risk": "Later commits can be lost."},
        {"at": 3, "command": clear_setting_psql(None), "risk": "Later commits can be lost."},
        {"at": 4, "command": "failoverd adopt pg2", "risk": "This gives up commits."},
    ]

    assert acceptance_times(steps) == [4]


def test_old_primary_that_commits_after_its_successor_is_a_rival():
    commits = [commit(1), commit(2, "pg2", 2), commit(3)]

    assert rival_commits(commits, []) == [commits[2]]


def test_two_promoted_standbys_on_one_timeline_number_are_rivals():
    commits = [commit(1, "pg2", 2), commit(2, "pg3", 2), commit(3, "pg2", 2)]

    assert rival_commits(commits, []) == [commits[2]]


def test_late_reply_and_later_failback_are_no_rivals():
    commits = [commit(1), commit(2, "pg2", 2), commit(3, took_s=1.5), commit(4, "pg1", 3)]

    assert rival_commits(commits, []) == []


def test_old_primary_may_continue_only_while_a_successor_that_was_given_up_stays_silent():
    commits = [commit(1), commit(2, "pg2", 2), commit(10)]

    assert rival_commits(commits, [5]) == []
    assert rival_commits([*commits, commit(11, "pg2", 2)], [5]) == [commits[2]]


def test_stray_commits_do_not_end_an_outage():
    assert longest_outage_s([0, 1, 2, 10, 20, 21, 40, 41, 42], 43) == 37
