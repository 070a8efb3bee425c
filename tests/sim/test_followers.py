"""Followers' reports: a primary that one of them reaches is kept, and old reports expire."""

import pytest

from failoverd.core.diagnosis import diagnosis
from failoverd.daemon.leadership.etcd_records import PeerReports
from tests.sim.scenarios.catalog import plan
from tests.sim.scenarios.followers import follower_scenarios
from tests.sim.simulation import Simulation, run_plan

PLANS = dict(follower_scenarios(plan, 1))
ALONE = "followers alone reach it from 5.0 on"
LOST = "a leader that sees nobody, and then a host is lost"


@pytest.mark.long
def test_primary_reached_only_by_followers_is_partitioned_and_kept():
    world = Simulation(PLANS[ALONE])
    world.kernel.run_until(14.0)
    leader = next(d for d in world.daemons if d.alive)
    assert leader.machine.diagnosis == "partitioned"
    assert {one.heard for one in leader.machine.view.daemons.values()} == {True}
    assert run_plan(PLANS[ALONE]).failovers == 0


@pytest.mark.campaign
def test_follower_scenarios_violate_no_invariant():
    broken = [
        f"{name}: {found}"
        for name, p in follower_scenarios(plan, 3)
        if (found := run_plan(p).broken)
    ]
    assert broken == []


@pytest.mark.long
def test_blind_leader_steps_down_and_its_successor_fails_over():
    found = run_plan(PLANS[LOST])
    assert found.broken == ""
    assert found.failovers == 1
    assert any("leaves the leadership" in what for _, _, what in found.story)


@pytest.mark.long
@pytest.mark.parametrize("rule", ["other_daemon_hears", "awaits_other_daemons"])
@pytest.mark.campaign
def test_invariants_catch_a_daemon_that_ignores_its_followers(rule, monkeypatch):
    monkeypatch.setattr(diagnosis, rule, lambda *_: False)
    broken = [run_plan(p).broken for name, p in PLANS.items() if name.startswith("followers alone")]
    assert any("reaches it all the time" in found for found in broken)


def test_invariants_catch_an_old_report_taken_for_a_new_one(monkeypatch):
    """The defect dates each report by the time when it was read."""
    note = PeerReports.note

    def noted_now(self, found, asked_at):
        self._previous_read_at = asked_at
        note(self, found, asked_at)

    monkeypatch.setattr(PeerReports, "note", noted_now)
    assert " has seen for " in run_plan(PLANS[ALONE]).broken
