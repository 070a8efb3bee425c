"""The reboot benchmark fails on each promise that its results break."""

import pytest

from bench import reboot
from bench.production import Results


def results_with(directory, outages_s, **figures):
    """Return one idle trial for each column of the table."""
    results = Results(directory)
    for (tool, event), outage_s in zip(reboot.COLUMNS.values(), outages_s, strict=True):
        trial = {"outage_s": outage_s, "rejoin_s": 3, "lost": 0, "stale": 0, **figures}
        results.add(tool, f"idle {event}", trial)
    return results


@pytest.mark.parametrize(
    ("outages_s", "culprit"),
    [
        ((1.2, 0.3, 2, 1.2), None),
        ((1.4, 0.3, 2, 2), "switchover"),
        ((1.2, 0.3, 1.1, 2), "Patroni, default"),
        ((1.2, 0.3, 2, 1.1), "Patroni, fastest"),
    ],
)
def test_outage_is_compared_with_the_switchover_and_with_patroni(tmp_path, outages_s, culprit):
    problems = list(reboot.broken_promises(results_with(tmp_path, outages_s)))
    assert [culprit in problem for problem in problems] == ([True] if culprit else [])


@pytest.mark.parametrize(
    ("figure", "words"), [("lost", "lost commits"), ("stale", "two primaries")]
)
def test_lost_or_stale_commit_fails_the_run(tmp_path, figure, words):
    results = results_with(tmp_path, (1, 1, 2, 2), **{figure: 1})
    assert words in next(reboot.broken_promises(results))


def test_resumed_run_repeats_only_the_missing_trials(tmp_path):
    results = results_with(tmp_path, (1, 1, 2, 2))
    assert reboot.pending_events(results, "failoverd", "idle", 2) == ["reboot", "switchover"]
    assert reboot.complete_trials(results) == 0
    assert "| idle | 1.0 | 1.0 | 2.0 | 2.0 | 3.0 |" in reboot.page_text(results)
