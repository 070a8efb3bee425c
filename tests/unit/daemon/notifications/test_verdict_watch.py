"""Each lasting change of the verdict is announced once."""

from dataclasses import replace

import pytest

from failoverd.core.leadership import LeadershipStatus
from failoverd.daemon.notifications.verdict_watch import VerdictWatch
from failoverd.observability.problems.problem import Kind, Level, Problem
from failoverd.observability.verdict import ClusterVerdict

DOWN = Problem(Kind.NODE, Level.DEGRADED, "", "pg2")
UNCOVERED = Problem(Kind.COVERAGE, Level.DEGRADED, "")
BLOCKED = Problem(Kind.BLOCKED, Level.CRITICAL, "")
CHECKING = Problem(Kind.STARTING, Level.PENDING, "")


def announced(*periods):
    """Return the seconds at which a change is announced, given (seconds, *problems) periods."""
    verdicts = [ClusterVerdict(tuple(rest)) for seconds, *rest in periods for _ in range(seconds)]
    watch = VerdictWatch()
    return [second for second, verdict in enumerate(verdicts) if watch.has_changed(verdict, second)]


def test_brief_problems_are_not_announced():
    assert announced((5,), (9, DOWN), (1,), (9, DOWN), (30,)) == []


def test_lasting_problem_and_its_end_are_announced_once():
    assert announced((60, DOWN), (3,), (37, DOWN), (60,)) == [10, 110]


def test_problems_that_appear_together_share_one_announcement():
    assert announced((3, DOWN), (57, DOWN, UNCOVERED), (5, UNCOVERED), (60,)) == [10, 75]


def test_end_is_announced_although_a_warning_of_the_same_level_lasts():
    warning = Problem(Kind.CHECK, Level.DEGRADED, "", "archiver")
    periods = (30, warning), (30, warning, DOWN, UNCOVERED), (5, warning, UNCOVERED), (99, warning)
    assert announced(*periods) == [10, 40, 90]


def test_problem_that_an_outage_hides_has_not_ended():
    assert announced((30, DOWN), (99, Problem(Kind.FAILOVER, Level.CRITICAL, ""))) == [10]


def test_outage_that_begins_after_its_cause_was_announced_is_announced_too():
    cut_off = Problem(Kind.PRIMARY, Level.CRITICAL, "")
    outage = Problem(Kind.WRITES_DOWN, Level.CRITICAL, "")
    assert announced((60, cut_off), (60, cut_off, outage)) == [16, 61]


def test_later_problem_is_announced_at_the_same_level():
    assert announced((30, DOWN), (30, DOWN, replace(DOWN, subject="pg3"))) == [10, 40]


def test_problem_that_running_checks_hide_has_not_ended():
    failed = Problem(Kind.CHECK, Level.DEGRADED, "", "archiver")
    assert announced((30, failed), (30, CHECKING), (30, failed)) == [10]


def test_full_disk_is_announced_at_once():
    assert announced((5,), (60, Problem(Kind.DISK_FULL, Level.CRITICAL, ""))) == [5]


def test_block_is_announced_once_when_it_comes_to_need_an_operator():
    assert announced((10, BLOCKED), (60, replace(BLOCKED, needs_operator=True))) == [16]


def test_problem_with_notifications_of_its_own_is_not_announced_again():
    assert announced((60, Problem(Kind.KEEPER, Level.DEGRADED, "")), (60,)) == []


def test_end_is_announced_although_a_problem_with_its_own_notifications_outlasts_it():
    keeper = Problem(Kind.KEEPER, Level.DEGRADED, "")
    assert len(announced((30, DOWN, keeper), (30, keeper), (30,))) == 2


@pytest.mark.parametrize(
    ("leader_fails_at", "leads_at", "notified"), [(5, 6, [6]), (5, 500, [500]), (100, 101, [])]
)
def test_new_leader_notifies_a_change_that_its_predecessor_may_have_missed(
    leader_fails_at, leads_at, notified
):
    def standing(second):
        return LeadershipStatus("etcd", second >= leads_at, "other" * (second < leader_fails_at))

    watch = VerdictWatch()
    seconds = [s for s in range(600) if watch.must_notify(standing(s), s, has_changed=s == 1)]
    assert seconds == notified
