"""The operator and the oracle accept a way out that works, and reject every other."""

from dataclasses import replace

import pytest

from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from tests.sim.ending.host_loss import with_host_losses
from tests.sim.model.plan import NAMES, HostLoss, plan_of
from tests.sim.scenarios.catalog import Fault, plan
from tests.sim.simulation import run_plan

PG1, PG2, PG3 = NAMES
CONFIRM = NextStep(
    Action.COMMAND,
    "Confirm.",
    command='failoverd confirm-fenced pg1 --accept-loss 16MB --reason "..."',
    risk="The last commits are lost.",
)
KEEP_OFF = NextStep(Action.KEEP_OFF, "Keep it off.", PG1)
BRING_BACK = NextStep(Action.BRING_BACK, "Bring it back.", PG1)
STANDBYS_LAG = Fault(5.0, "cut from standbys", "writer", 2.0)


def verdict(monkeypatch, steps, lost=(PG1,), **changes):
    """Lose hosts that cannot be fenced, while the status offers these steps."""
    way = WayOut("pg1 is lost", steps)
    monkeypatch.setattr("failoverd.observability.ongoing_problems.way_out", lambda *_, **__: way)
    losses = tuple(HostLoss(6.0, node) for node in lost)
    return run_plan(replace(plan(STANDBYS_LAG), losses=losses, trouble_ends=8.0, **changes)).broken


@pytest.mark.long
def test_complete_sequence_is_accepted(monkeypatch):
    assert verdict(monkeypatch, (KEEP_OFF, CONFIRM)) == ""


@pytest.mark.parametrize(
    ("steps", "message"),
    [
        ((), "a way out exists, and no step is offered"),
        ((KEEP_OFF,), "writes are still down after keep_off"),
        ((BRING_BACK,), "the step bring_back fails"),
        ((replace(KEEP_OFF, run_on=PG1), CONFIRM), "where it is to run, is down"),
        ((replace(CONFIRM, risk=""),), "without a stated risk"),
        ((replace(CONFIRM, command="failoverd resume"),), "the offered resume would be refused"),
        ((KEEP_OFF, replace(CONFIRM, command="failoverd resume")), "failoverd is not paused"),
    ],
)
@pytest.mark.campaign
def test_wrong_sequence_is_rejected(monkeypatch, steps, message):
    assert message in verdict(monkeypatch, steps)


@pytest.mark.long
def test_status_must_name_a_host_if_none_survives(monkeypatch):
    assert verdict(monkeypatch, (BRING_BACK,), NAMES) == ""
    assert "no step names a host" in verdict(monkeypatch, (KEEP_OFF,), NAMES)


@pytest.mark.long
def test_failover_that_needs_no_human_must_happen_unattended(monkeypatch):
    agents = ("honest",) * 3
    assert verdict(monkeypatch, (), agents=agents) == ""
    monkeypatch.setattr("tests.sim.model.fence_agents._power_off", _never_powers_off)
    assert "no human was needed" in verdict(monkeypatch, (), agents=agents)


def _never_powers_off(*_):
    yield 1e9


@pytest.mark.long
def test_run_with_losses_repeats_the_seeds_run_until_the_first_loss():
    repaired = run_plan(plan_of(5))
    with_losses = with_host_losses(repaired.plan, repaired.event_times)
    story = run_plan(with_losses).story
    before = [event for event in story if event[0] < with_losses.losses[0].at]
    assert before == repaired.story[: len(before)]
    assert any("is lost for good" in what for _, _, what in story)
