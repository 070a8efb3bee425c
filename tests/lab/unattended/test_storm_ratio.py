"""The published ratio of the storms, and its interval. These tests need no lab."""

import math
import random
from pathlib import Path

import pytest

from bench.storm_ratio import Ratio, ratio_of_totals
from bench.storm_trial import Outcome
from bench.storms import Cluster, Storm, page_text, summary
from bench.unattended import FAILOVERD, PATRONI


def test_ratio_is_of_the_totals_and_not_a_mean_of_ratios():
    assert ratio_of_totals([(1, 1), (9, 39)]).value == 0.25


def test_storms_are_resampled_in_pairs():
    assert ratio_of_totals([(n, 2 * n) for n in range(1, 30)]) == Ratio(0.5, 0.5, 0.5)


def test_interval_matches_the_binomial_distribution():
    """The 2.5th and 97.5th percentiles of the heads in 80 tosses of a coin are 31 and 49."""
    assert ratio_of_totals([(0, 1), (1, 1)] * 40) == pytest.approx((0.5, 31 / 80, 49 / 80))


def test_interval_does_not_depend_on_the_run_or_the_order():
    generator = random.Random(1)
    pairs = [(generator.randrange(30), generator.randrange(60)) for _ in range(20)]
    assert ratio_of_totals(pairs) == ratio_of_totals(pairs[::-1])


def test_interval_is_unbounded_if_few_storms_cost_the_second_tool_anything():
    assert ratio_of_totals([(1, 0), (1, 4)]) == (0.5, 0.25, math.inf)


def outcomes_of(tool, down_s_by_seed):
    cluster = Cluster(tool, standbys=1, is_synchronous=False)
    return {
        Storm(seed, cluster, Path()): Outcome(list(range(down_s)), 1.0, 0, 0, 0, 0, 0.0)
        for seed, down_s in down_s_by_seed.items()
    }


def test_page_gives_one_ratio_with_its_interval():
    outcomes = outcomes_of(FAILOVERD, {1: 5, 2: 10}) | outcomes_of(PATRONI, {2: 40, 1: 10})
    assert page_text(outcomes, labs=3).splitlines() == [
        "failoverd's seconds without a write are **0.30** of Patroni's, with a 95 % interval of"
        " 0.25 to 0.50.",
        "",
        "| tool | seconds down | recovered | two primaries | lost commits |",
        "|---|---|---|---|---|",
        "| failoverd | 15 | 2 | 0 | 0 |",
        "| Patroni | 50 | 2 | 0 | 0 |",
        "",
        "Trials: 2 storms, seeds 1 to 2. Parallel labs: 3.",
    ]


def test_storm_that_one_tool_has_not_played_does_not_count():
    outcomes = outcomes_of(FAILOVERD, {1: 5, 2: 60}) | outcomes_of(PATRONI, {1: 10})
    assert "**0.50**" in summary(outcomes, (FAILOVERD, PATRONI), labs=3)
