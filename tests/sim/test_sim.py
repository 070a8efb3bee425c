"""The simulator: random seeds violate no invariant, and the model behaves as intended."""

from dataclasses import replace

import pytest

from tests.sim.campaign import seeds_of
from tests.sim.model.plan import (
    DEFAULT_SEEDS,
    KEEPER_SEEDS,
    NAMES,
    RECOVERY_SEEDS,
    default_policy,
    plan_of,
)
from tests.sim.model.postgres import SyncNames
from tests.sim.scenarios.catalog import CRASH, plan
from tests.sim.scenarios.keeper import DISK_LOST, STANDBY_CUT, keeper_plan
from tests.sim.scenarios.primary_lease import primary_lease_scenarios
from tests.sim.scenarios.unattended import outages, unattended_scenarios
from tests.sim.simulation import Simulation, run, run_plan
from tests.sim.timeline import format_run, shrink

FEW = (1, 2, 3, RECOVERY_SEEDS + 1, KEEPER_SEEDS + 1, *range(DEFAULT_SEEDS, DEFAULT_SEEDS + 6))
UNATTENDED = dict(unattended_scenarios(plan, 1))


@pytest.mark.campaign
def test_first_seeds_violate_no_invariant():
    broken = [(seed, found) for seed in FEW if (found := run(seed).broken)]
    assert broken == []


def test_at_least_half_of_the_seeds_have_the_default_settings():
    policies = [plan_of(seed).policy for number in range(100) for seed in seeds_of(number)]
    default = default_policy(NAMES)
    own = [replace(p, nodes=default.nodes, targets={}, own_site="") for p in policies]
    assert 0.5 <= own.count(default) / len(own) < 0.7
    assert any(policy.synchronous_strict for policy in policies)
    assert not all(policy.synchronous_managed for policy in policies)


@pytest.mark.parametrize("name", [name for name, _, _ in outages()])
@pytest.mark.long
def test_ordinary_outage_ends_without_an_operator(name):
    assert run_plan(UNATTENDED[f"unattended: {name}"]).broken == ""


@pytest.mark.parametrize("absence", ["daemon stops", "monitor loses power"])
@pytest.mark.long
def test_watcher_restarts_a_primary_that_crashes_without_a_daemon(absence):
    scenarios = dict(primary_lease_scenarios(plan, 1))
    assert run_plan(scenarios[f"lease: a crash after the {absence}"]).broken == ""


@pytest.mark.campaign
def test_blocked_deadline_does_not_cause_a_busy_loop():
    """In this seed a revert is due while no standby can take over."""
    found = run(452)
    assert found.broken == ""
    assert found.turns < 1000


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(1000504, id="the monitor reboots while it suspects the primary"),
        pytest.param(1000714, id="a report in etcd is older than its reader's boot"),
        pytest.param(1000766, id="the oldest host program's switch fires before a reboot"),
    ],
)
@pytest.mark.campaign
def test_rare_sequence_violates_no_invariant(seed):
    assert run(seed).broken == ""


@pytest.mark.campaign
def test_minimum_outage_allows_for_a_start_after_a_power_off():
    plans = [p for name, p in primary_lease_scenarios(plan, 1) if "races with the fence" in name]
    assert {run_plan(p).broken for p in plans} == {""}


@pytest.mark.campaign
def test_the_same_seed_is_the_same_run():
    one, other = run(3), run(3)
    assert one.story == other.story


@pytest.mark.campaign
def test_violation_is_shrunk_and_printed_as_a_timeline(monkeypatch):
    """The test installs an invariant that must fail: no node is ever promoted."""

    def never(self, server):
        self.fail(f"{server.name} was promoted")

    monkeypatch.setattr("tests.sim.invariants.invariants.Invariants._promoted", never)
    seed = next(s for s in range(1, 60) if run(s).broken and len(plan_of(s).faults) > 2)
    small = shrink(plan_of(seed))
    assert len(small.faults) < len(plan_of(seed).faults)
    story = format_run(run_plan(small), small)
    assert "was promoted" in story
    assert "watching -> suspect" in story
    assert "electing" in story


def test_restarted_daemon_knows_only_its_journal():
    world, until = Simulation(plan(CRASH)), 5.0
    world.kernel.run_until(until)
    daemon = world.daemons[0]
    while daemon.machine.incident is None:
        until += 0.05
        assert until < 8.0, "no failover has begun"
        world.kernel.run_until(until)
    before = daemon.machine
    daemon.die()
    daemon.begin()
    world.close()
    assert daemon.machine is not before
    assert daemon.machine.incident == before.incident
    assert daemon.machine.view.nodes == {}
    assert daemon.machine.memory.last_alive_at is None


@pytest.mark.long
def test_commits_that_only_the_keeper_has_survive_the_primarys_disk():
    simulation = Simulation(keeper_plan(plan, STANDBY_CUT, DISK_LOST, failovers=1))
    simulation.kernel.run_until(DISK_LOST.at)
    standby = simulation.world.server(NAMES[1])
    only_kept = simulation.invariants.receivers.guaranteed.difference(standby.wal)
    assert only_kept
    assert simulation.run().broken == ""
    assert only_kept <= set(standby.wal)


def test_synchronous_commit_waits_for_its_standbys():
    one = plan(sync=SyncNames(any_of=True, count=2, names=NAMES[1:]))
    world = Simulation(one)
    world.kernel.run_until(4.0)
    primary = world.world.server(NAMES[0])
    told_of = {a.number for a in world.world.acknowledged if a.synchronous}
    assert told_of
    for name in NAMES[1:]:
        assert told_of <= set(world.world.server(name).wal)
    world.world.cut.update({(NAMES[0], NAMES[1])})
    count = len(world.world.acknowledged)
    world.kernel.run_until(8.0)
    assert [a for a in world.world.acknowledged[count:] if a.at > 4.1 and a.synchronous] == []
    assert primary.waiting
