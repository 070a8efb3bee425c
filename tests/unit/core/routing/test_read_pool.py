"""Which nodes serve reads: fitness, hysteresis, the fallback and failovers."""

from collections import deque
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.values import Epoch, WallTime
from failoverd.core.policy import Mode
from failoverd.core.routing.health import record_position
from failoverd.core.routing.read_pool import (
    ReadPolicy,
    ReadPool,
    may_route_reads,
    next_pool,
    resume_pool,
)
from failoverd.core.state import states
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from tests.support.builders import (
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    says,
    streaming,
    watching,
)


class Reads:
    """Decides after each step of a cluster, as the daemon does."""

    def __init__(self, policy=PAIR, *, falls_back=True):
        self.daemon, self.readers = watching(policy), ReadPolicy(4.0, falls_back)
        self.pool, self.positions, self.written = ReadPool(), deque(), 0
        self.decide()

    def decide(self):
        daemon = self.daemon
        record_position(self.positions, daemon.machine)
        self.pool = next_pool(
            self.pool, daemon.machine, self.positions, daemon.at, daemon.policy, self.readers
        )
        return self.pool.nodes

    def sees(self, *nodes, seconds=1):
        for _ in range(seconds):
            self.daemon.sees(*nodes)
            self.decide()
        return self.pool.nodes

    def lags(self, lag_s, seconds=1):
        """Write one byte a second, of which the standby has replayed all but `lag_s` seconds."""
        for _ in range(seconds):
            self.written += 1
            replayed = max(0, self.written - lag_s - 1)
            self.sees(healthy(HERE + self.written), streaming(-replayed))
        return self.pool.nodes

    def becomes(self, **changes):
        self.daemon.machine = replace(self.daemon.machine, **changes)
        return self.decide()

    def crashes(self):
        standbys = [cut_off()] * (len(self.daemon.policy.nodes) - 1)
        nodes = self.sees(dead(), *standbys, seconds=2)
        assert isinstance(self.daemon.state, states.Fencing)
        return nodes


def test_standbys_of_an_idle_primary_serve_reads():
    old_commit = streaming(replay_lag_s=3600.0)
    assert Reads(TRIO).sees(healthy(), old_commit, old_commit, seconds=60) == {PG2, PG3}


def test_standby_leaves_above_the_limit_and_returns_after_5_s_within_half_of_it():
    reads = Reads()
    assert reads.lags(4, seconds=20) == {PG2}
    assert reads.lags(5) == {PG1}
    assert reads.pool.excluded == {
        PG2: "the standby's replication lag is 5.0 s, above the limit of 4 s"
    }
    assert reads.lags(3, seconds=20) == {PG1}
    assert reads.lags(2, seconds=4) == {PG1}
    assert reads.lags(2) == {PG2}


def test_standby_whose_lag_swings_around_the_limit_stays_out():
    reads = Reads()
    reads.lags(5, seconds=10)
    assert all(reads.lags(lag_s) == {PG1} for lag_s in (0, 1, 2, 3, 4, 5) * 5)


@pytest.mark.parametrize("standby", [cut_off(), gone(), says(Outcome.TOO_MANY_CONNECTIONS)])
def test_standby_with_unknown_lag_leaves_after_the_threshold(standby):
    reads = Reads(TRIO)
    assert reads.sees(healthy(), standby, streaming(), seconds=3) == {PG2, PG3}
    assert reads.sees(healthy(), standby, streaming(), seconds=60) == {PG3}


def test_delayed_standby_leaves_at_once():
    assert Reads().sees(healthy(), streaming(apply_delay_ms=1)) == {PG1}


@pytest.mark.parametrize("job", [Job.DIVERGED, Job.REJOINING, Job.QUARANTINED, Job.SUPERSEDED])
def test_diverged_or_replaced_node_leaves_at_once(job):
    assert Reads(TRIO).becomes(jobs={PG2: NodeJob(job, Epoch(1))}) == {PG3}


def test_standby_in_maintenance_leaves_at_once():
    reads = Reads(falls_back=False)
    maintenance = {PG2: Maintenance("ada", WallTime(2e9))}
    assert not reads.becomes(memory=replace(reads.daemon.machine.memory, maintenance=maintenance))


def test_standbys_keep_serving_however_long_a_failover_takes():
    reads = Reads(TRIO)
    assert reads.crashes() == {PG2, PG3}
    assert reads.sees(dead(), cut_off(), cut_off(), seconds=100) == {PG2, PG3}
    assert reads.becomes(promotion_requested=frozenset({PG2})) == {PG3}


def test_standby_that_dies_during_a_failover_leaves():
    reads = Reads(TRIO)
    reads.crashes()
    assert reads.sees(dead(), cut_off(), gone(), seconds=4) == {PG2}


@pytest.mark.parametrize(("falls_back", "nodes"), [(True, {PG2}), (False, set())])
def test_only_standby_serves_through_its_promotion_as_the_fallback(falls_back, nodes):
    reads = Reads(falls_back=falls_back)
    reads.crashes()
    assert reads.becomes(promotion_requested=frozenset({PG2})) == nodes
    assert reads.decide() == nodes


def test_standby_has_30_s_to_reconnect_after_the_primary_is_back():
    reads = Reads()
    reads.sees(dead(), cut_off())
    assert reads.sees(healthy(), cut_off(), seconds=30) == {PG2}
    assert reads.sees(healthy(), cut_off()) == {PG1}


def on_fallback():
    reads = Reads()
    assert reads.sees(healthy(), cut_off(), seconds=5) == {PG1}
    return reads


def test_fallback_survives_one_failed_probe():
    assert on_fallback().sees(says(Outcome.TOO_MANY_CONNECTIONS), cut_off()) == {PG1}


def test_primary_stops_being_the_fallback_when_its_fence_begins_even_if_it_answers():
    reads = on_fallback()
    alive = reads.daemon.machine
    assert not reads.crashes()
    assert not reads.becomes(view=alive.view, diagnosis=alive.diagnosis)


def test_primary_is_no_fallback_beside_another_writable_node():
    assert not on_fallback().sees(healthy(), healthy(timeline=2))


def test_restarted_daemon_keeps_the_pool_that_the_target_has():
    reads = Reads()
    reads.lags(3, seconds=10)
    assert resume_pool({PG2}, Machine(), reads.daemon.at, PAIR) is None
    reads.pool = resume_pool({PG2}, reads.daemon.machine, reads.daemon.at, PAIR)
    assert reads.lags(3) == {PG2}
    reads.pool = resume_pool({PG1}, reads.daemon.machine, reads.daemon.at, PAIR)
    assert reads.lags(3) == {PG1}


def test_restarted_daemon_removes_a_replaced_node_that_does_not_answer():
    reads = Reads(TRIO)
    reads.sees(healthy(), streaming(), gone())
    reads.pool = resume_pool({PG3}, reads.daemon.machine, reads.daemon.at, TRIO)
    assert reads.becomes(jobs={PG3: NodeJob(Job.OWED_GUARD, Epoch(1))}) == {PG2}


def test_pool_is_not_changed_in_observe_mode_while_paused_or_without_a_journal():
    machine = watching().machine
    assert may_route_reads(machine, PAIR)
    assert not may_route_reads(machine, replace(PAIR, mode=Mode.OBSERVE))
    assert not may_route_reads(replace(machine, state=states.Paused("ada")), PAIR)
    failing = replace(machine.view, journal_failing="the disk is full")
    assert not may_route_reads(replace(machine, view=failing), PAIR)
