"""The daemon compares the nodes again only after a change, or after an hour."""

from __future__ import annotations

from dataclasses import replace

from failoverd import clock
from failoverd.core.state.machine import Machine
from failoverd.survey.comparison import AFTER_PROBLEM_S, EVERY_S, ComparisonUpdater
from tests.support.readiness import healthy, sees
from tests.support.scripted_failover import PG2


async def is_updated(*, age_s, change=lambda survey: survey, is_failing=False):
    survey = healthy()
    machine = Machine(memory=survey.memory, view=survey.view)
    updater = ComparisonUpdater(survey.found, {})
    await updater.update({}, machine, clock.monotonic() - age_s)
    before = survey.found.comparisons
    await updater.update_if_due(replace(machine, view=change(survey).view), is_failing=is_failing)
    return survey.found.comparisons is not before


async def test_unchanged_nodes_are_described_once_an_hour():
    assert not await is_updated(age_s=EVERY_S - 60)
    assert await is_updated(age_s=EVERY_S)


async def test_reload_or_failing_check_causes_an_earlier_comparison():
    assert await is_updated(age_s=1, change=sees(PG2, settings_loaded="later"))
    assert await is_updated(age_s=AFTER_PROBLEM_S, is_failing=True)
