"""A timeout keeps the last completed result, but only while that result still applies."""

from dataclasses import replace

import pytest

from failoverd.core.readiness import steps
from failoverd.core.readiness.comparison.difference import Comparison
from failoverd.core.readiness.comparison.missing_data import MissingData, with_data
from failoverd.survey.comparison import _store
from failoverd.survey.completions import Completions, Turn, basis_of
from failoverd.survey.findings import ReadinessFindings
from tests.support.builders import PG1, PG2, gone, healthy, streaming, watching
from tests.support.readiness import host


@pytest.mark.parametrize(
    ("standby", "age_s"),
    [
        (streaming(), 50),
        (streaming(settings_loaded="later"), None),
        (streaming(postmaster_started="1800000000"), None),
        (gone(), None),
    ],
    ids=["unchanged", "reloaded", "restarted", "down"],
)
def test_result_is_kept_until_the_server_changes(standby, age_s):
    daemon, completions = watching(), Completions()
    completions.record(Turn(PG2, 10, basis_of(daemon.machine, PG2)), steps.HOST, timed_out=False)
    basis = basis_of(daemon.sees(healthy(), standby).machine, PG2)
    for at in (20, 30):
        assert completions.record(Turn(PG2, at, basis), steps.HOST, timed_out=True) is bool(age_s)
    assert completions.timeouts(60) == {(PG2, steps.HOST): age_s}


def test_timeout_of_an_overtaken_round_is_ignored():
    completions = Completions()
    completions.record(Turn(PG2, 20, "same"), steps.HOST, timed_out=False)
    assert completions.record(Turn(PG2, 10, "same"), steps.HOST, timed_out=True)
    assert completions.timeouts(30) == {}


def test_interrupted_step_does_not_hide_the_results_of_other_steps():
    completions = Completions()
    completions.merge(Turn(PG2, 1, "same"), steps.OF_HOST, (), host(), None)
    cut_short = replace(host(), sudo=False, wal_free_bytes=0)
    merged = completions.merge(Turn(PG2, 2, "same"), steps.OF_HOST, {"unit"}, cut_short, host())
    assert (merged.sudo, merged.wal_free_bytes) == (True, 0)


@pytest.mark.parametrize("step", ["data", "comparison"])
def test_missing_data_stays_known_until_a_comparison_completes(step):
    findings, clean = ReadinessFindings(), Comparison(PG1)
    damaged = with_data(clean, PG2, ([MissingData("shop.orders", "base/1/2", 8192, 0)], []))
    _store(findings, Turn(PG2, 1, "same"), damaged, set())
    _store(findings, Turn(PG2, 2, "same"), clean, {step})
    kept = findings.comparisons[PG2]
    assert (kept.differences, kept.missing_data) == (damaged.differences, damaged.missing_data)
    _store(findings, Turn(PG2, 3, "same"), clean, set())
    assert (findings.comparisons, findings.completions.timeouts(4)) == ({PG2: clean}, {})
