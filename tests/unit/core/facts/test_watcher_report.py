"""Parsing what the primary's watcher shows in its application_name."""

import math
from dataclasses import replace

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from failoverd.core.facts.dead_man import SLOW_TTL_S, TTL_S, Arming, Phase
from failoverd.core.facts.values import Epoch
from failoverd.core.facts.watcher_report import RELEASED, WatcherReport, parse_report
from tests.support.builders import PG1

NAMES = st.text("0123456789abcdefghijklmnopqrstuvwxyz", min_size=1, max_size=32)
UPTIMES = st.integers(0, 10**15 - 1)
AGES = st.none() | st.floats()


@pytest.mark.parametrize(
    ("text", "age_s", "report"),
    [
        ("failoverd_watcher a1 500", 0.25, WatcherReport("a1", 525, 0.25, True)),
        ("failoverd_waiting a1 500", None, WatcherReport("a1", 500, 0, False)),
        ("failoverd_watcher a1 500", -3600.0, WatcherReport("a1", 500, 0, True)),
        ("failoverd_watcher a1 500", 2.6, WatcherReport("a1", 600, 2.6, True)),
        ("failoverd_watcher released 7", 0.0, WatcherReport(RELEASED, 7, 0, True)),
    ],
)
def test_report_is_parsed_and_its_age_is_added_to_its_time(text, age_s, report):
    assert parse_report(text, age_s) == report


@pytest.mark.parametrize(
    "text",
    [
        "",
        "failoverd_renews 7 500",
        "failoverd_watcher a1",
        "failoverd_watcher a1 -5",
        "failoverd_watcher a1 500\n",
        "failoverd_watcher a1 \N{ARABIC-INDIC DIGIT FIVE}",
        "failoverd_watcher a'1 500",
        "failoverd_watcher a1 " + "9" * 16,
    ],
)
def test_other_application_name_is_no_report(text):
    assert parse_report(text, 0.0) is None


@seed(1)
@given(NAMES, UPTIMES, AGES)
def test_reported_time_is_never_later_than_the_age_allows_or_by_over_a_second(name, uptime, age_s):
    report = parse_report(f"failoverd_watcher {name} {uptime}", age_s)
    allowed_s = 0.0 if age_s is None or math.isnan(age_s) else min(max(age_s, 0.0), 1.0)
    assert report.name == name
    assert 0 <= report.uptime_cs - uptime <= allowed_s * 100


@seed(1)
@given(st.integers(0, 30), st.text(max_size=3), st.integers(0, 3), AGES)
def test_damaged_report_is_rejected_or_safe_to_send_back(at, inserted, deleted, age_s):
    text = "failoverd_watcher a1b2 12345"
    report = parse_report(text[:at] + inserted + text[at + deleted :], age_s)
    assert report is None or (report.name.isascii() and report.name.isalnum())
    assert report is None or report.uptime_cs >= 0


def test_report_of_an_overloaded_host_may_be_older():
    report = parse_report("failoverd_watcher a1 500", 2.6)
    long = Arming(PG1, frozenset(), SLOW_TTL_S, Epoch(1), Phase.ARMED, 1, is_sized=True)
    assert not report.is_stalled(long)
    assert report.is_stalled(replace(long, ttl_s=TTL_S))
    assert report.is_stalled(replace(long, is_sized=False))
