"""When an outdated slot limit or password file is refreshed."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Epoch
from failoverd.core.policy import Mode
from failoverd.core.reconcile.derived import RETRY_S
from failoverd.core.state.effects import Refresh
from failoverd.core.state.events import OperatorPause
from failoverd.core.state.jobs import Job, NodeJob
from tests.support.builders import FAILED, PAIR, PG1, PG2, streaming
from tests.support.lease import nodes_of
from tests.support.unattended import Cluster, on_host

HEALTHY = tuple(on_host(node, GateState.NONE) for node in nodes_of(PAIR))


def outdated(**facts):
    primary, standby = HEALTHY
    return (
        on_host(primary, GateState.NONE, outdated=frozenset({Derived.SLOT_LIMIT}), **facts),
        on_host(standby, GateState.NONE, outdated=frozenset({Derived.PASSFILE}), **facts),
    )


def watched(policy=PAIR):
    return Cluster(policy).sees(*HEALTHY).sees(*HEALTHY)


def requests(cluster):
    return [(effect.node, effect.subject) for effect in cluster.asked(Refresh)]


def test_refresh_is_requested_only_while_a_probe_calls_for_it():
    cluster = watched().sees(*outdated())
    assert requests(cluster) == [(PG1, Derived.SLOT_LIMIT), (PG2, Derived.PASSFILE)]
    assert requests(cluster.sees(*HEALTHY)) == []


def test_failed_refresh_becomes_a_new_request_after_a_while():
    cluster = watched().sees(*outdated())
    first = cluster.asked(Refresh)
    assert cluster.answered(Refresh, FAILED).asked(Refresh) == first
    later = cluster.wakes(RETRY_S).sees(*outdated()).asked(Refresh)
    assert len(later) == len(first)
    assert not set(later) & set(first)


@pytest.mark.parametrize("is_paused", [False, True])
def test_nothing_is_refreshed_in_observe_mode_or_during_a_pause(is_paused):
    cluster = watched(PAIR if is_paused else replace(PAIR, mode=Mode.OBSERVE))
    if is_paused:
        cluster.happens(OperatorPause("ann"))
    assert requests(cluster.sees(*outdated())) == []


def test_node_with_a_job_is_left_alone():
    cluster = watched()
    cluster.machine = cluster.machine.with_job(PG2, NodeJob(Job.REJOINING, Epoch(1)))
    assert requests(cluster.sees(*outdated())) == [(PG1, Derived.SLOT_LIMIT)]


def test_new_journal_takes_an_epoch_that_the_hosts_accept():
    cluster = watched().sees(*outdated(epoch=Epoch(7)))
    assert {effect.epoch for effect in cluster.asked(Refresh)} == {8}


@pytest.mark.parametrize(
    ("facts", "is_corrected"),
    [
        ({}, True),
        ({"pending_restart": ("restore_command",)}, False),
        ({"recovery_target": True}, False),
    ],
)
def test_barmans_partial_option_is_removed_unless_a_recovery_needs_it(facts, is_corrected):
    standby = on_host(streaming(fetches_partial_wal=True, **facts), GateState.NONE)
    expected = [(PG2, Derived.RESTORE_COMMAND)] * is_corrected
    assert requests(watched().sees(HEALTHY[0], standby)) == expected
