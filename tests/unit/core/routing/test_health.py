"""Which health checks a node passes, according to what the daemon has observed."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.values import Epoch, Instant, Lsn, WallTime
from failoverd.core.routing.health import CheckKind, HealthCheck, why_check_fails
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Electing
from tests.support.builders import (
    HERE,
    PG1,
    PG2,
    crashed,
    cut_off,
    dead,
    healthy,
    says,
    sender,
    streaming,
    watching,
)
from tests.support.scripted_failover import failover

PRIMARY = {"primary", "read-only", "read-only-sync", "health"}
STANDBY = {"replica", "read-only", "health"}


def passed(machine, node):
    return {kind for kind in CheckKind if not why_check_fails(HealthCheck(kind), machine, node, ())}


@pytest.mark.parametrize(
    ("sync_state", "more"),
    [
        ("async", {"async"}),
        ("potential", {"async"}),
        ("sync", {"sync", "read-only-sync"}),
        ("quorum", {"sync", "read-only-sync"}),
    ],
)
def test_healthy_nodes_pass_the_checks_of_their_role(sync_state, more):
    machine = watching(primary=healthy(senders=(sender(PG2, sync_state),))).machine
    assert passed(machine, PG1) == PRIMARY
    assert passed(machine, PG2) == STANDBY | more


def test_nothing_passes_before_the_first_probe():
    assert passed(Machine(), PG1) == set()


def test_standby_keeps_serving_reads_while_the_dead_primary_is_fenced():
    machine = crashed().machine
    assert passed(machine, PG1) == set()
    assert passed(machine, PG2) == STANDBY


@pytest.mark.parametrize("outcome", [Outcome.TOO_MANY_CONNECTIONS, Outcome.TIMED_OUT])
def test_one_failed_probe_does_not_take_the_primary_out(outcome):
    assert passed(watching().sees(says(outcome), streaming()).machine, PG1) == PRIMARY


def test_fenced_primary_fails_even_if_it_is_seen_writable():
    fenced = crashed().fenced().machine
    assert isinstance(fenced.state, Electing)
    assert passed(replace(fenced, view=watching().machine.view), PG1) == {"health"}


def test_second_writable_node_is_not_reported_as_primary():
    assert passed(watching().sees(healthy(), healthy(timeline=2)).machine, PG2) == {"health"}


@pytest.mark.parametrize("job", [Job.QUARANTINED, Job.REJOINING, Job.SUPERSEDED, Job.DIVERGED])
def test_replaced_or_diverged_standby_serves_no_reads(job):
    assert passed(watching().machine.with_job(PG2, NodeJob(job, Epoch(1))), PG2) == {"health"}


def test_standby_in_maintenance_serves_no_reads():
    machine = watching().machine
    memory = replace(machine.memory, maintenance={PG2: Maintenance("ada", WallTime(2e9))})
    assert passed(replace(machine, memory=memory), PG2) == {"health"}


def lag_failure(standby, history, primary=None, **limit):
    """`history` has the primary's positions as (seconds ago, bytes before HERE)."""
    daemon = watching().sees(primary or healthy(), standby)
    positions = [(Instant(daemon.at - ago), Lsn(HERE - back)) for ago, back in history]
    return why_check_fails(HealthCheck(CheckKind.REPLICA, **limit), daemon.machine, PG2, positions)


def test_lag_in_bytes_counts_wal_that_is_received_but_not_replayed():
    standby = streaming(replayed_lsn=Lsn(HERE - 2000))
    assert lag_failure(standby, [(1, 0)], max_lag_bytes=2000) == ""
    assert (
        lag_failure(standby, [(1, 0)], max_lag_bytes=1999)
        == "the standby's replication lag is 2000 bytes, above the requested limit"
    )


def test_lag_in_time_is_zero_on_an_idle_primary():
    assert lag_failure(streaming(replay_lag_s=3600.0), [(3600, 0)], max_lag_ms=0) == ""


def test_lag_in_time_starts_with_the_first_write_after_an_idle_period():
    standby, history = streaming(lag=100, replay_lag_s=3600.0), [(3600, 100), (2, 0)]
    assert lag_failure(standby, history, max_lag_ms=5000) == ""
    assert (
        lag_failure(standby, history, max_lag_ms=1000)
        == "the standby's replication lag is 2000 ms, above the requested limit"
    )


def test_lag_older_than_the_history_is_the_age_of_the_last_commit():
    standby = streaming(lag=100, replay_lag_s=60.0)
    assert (
        lag_failure(standby, [(1, 0)], max_lag_ms=5000)
        == "the standby's replication lag is 60000 ms, above the requested limit"
    )


@pytest.mark.parametrize("limit", [{"max_lag_ms": 10**6}, {"max_lag_bytes": 10**9}])
def test_unknown_lag_fails(limit):
    assert lag_failure(cut_off(), [(1, 0)], **limit) == "the standby's replication lag is unknown"
    assert lag_failure(streaming(), [], **limit) == "the standby's replication lag is unknown"
    assert (
        lag_failure(streaming(), [(1, 0)], dead(), **limit)
        == "the standby's replication lag is unknown"
    )


def test_standby_with_paused_replay_serves_no_reads():
    machine = watching().sees(healthy(), streaming(replay_paused=True)).machine
    assert passed(machine, PG2) == {"health"}


def test_new_primary_passes_before_its_first_probe():
    machine = failover().machine
    assert not machine.looked_at
    assert passed(machine, PG2) == PRIMARY
