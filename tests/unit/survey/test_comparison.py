"""The daemon compares the nodes again only after a change, or after an hour."""

from dataclasses import replace

from failoverd import clock
from failoverd.core.state.machine import Machine
from failoverd.survey.comparison import ComparisonUpdater
from failoverd.survey.findings import SCAN_AFTER_PROBLEM_S, SCAN_EVERY_S, ReadinessFindings
from tests.support.readiness import healthy, sees
from tests.support.scripted_failover import PG2


async def is_updated(*, age_s, change=lambda survey: survey, is_failing=False):
    survey = healthy()
    machine = Machine(memory=survey.memory, view=survey.view)
    updater = ComparisonUpdater(ReadinessFindings(), {})
    await updater.update(machine)
    before = updater._described_at = clock.monotonic() - age_s
    await updater.update_if_due(replace(machine, view=change(survey).view), is_failing=is_failing)
    return updater._described_at > before


async def test_unchanged_nodes_are_described_once_an_hour():
    assert not await is_updated(age_s=SCAN_EVERY_S - 60)
    assert await is_updated(age_s=SCAN_EVERY_S)


async def test_reload_or_failing_check_causes_an_earlier_comparison():
    assert await is_updated(age_s=1, change=sees(PG2, settings_loaded="later"))
    assert await is_updated(age_s=SCAN_AFTER_PROBLEM_S, is_failing=True)
