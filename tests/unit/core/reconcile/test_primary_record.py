"""When the confirmed primary's host gets its record, and what depends on that record (rule 19)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import GateState, Outcome
from failoverd.core.facts.evidence import Evidence, ProofKind, RungTried
from failoverd.core.facts.values import Timeline
from failoverd.core.failover.incident_elections import final_election, trial_election
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Fence, Salvage, WriteRecord
from failoverd.core.state.events import Observed, OperatorPause, Replied
from failoverd.core.state.results import Fenced, RecordWritten
from failoverd.core.state.states import Fencing
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    gone,
    healthy,
    proof,
    view,
)
from tests.support.lease import gated_cluster, nodes_of, primary, recorded, witness
from tests.support.unattended import (
    UNATTENDED,
    Cluster,
    detached_standby,
    down_primary,
    on_host,
)


def requests(cluster):
    return [(ask.node, ask.timeline, ask.peers) for ask in cluster.asked(WriteRecord)]


def test_record_names_every_other_node_and_is_written_once():
    cluster = gated_cluster(TRIO)
    assert requests(cluster) == [(PG1, 1, {PG2, PG3})]
    assert requests(recorded(cluster).sees(*nodes_of(TRIO))) == []


@pytest.mark.parametrize(
    ("changes", "restarts"),
    [({}, True), ({"restart": False}, False), ({"mode": Mode.MANUAL}, False)],
)
def test_watcher_may_restart_a_crashed_primary_only_if_the_daemon_may(changes, restarts):
    (request,) = gated_cluster(replace(PAIR, **changes)).asked(WriteRecord)
    assert request.restarts is restarts


def test_observer_writes_no_record():
    assert gated_cluster(replace(UNATTENDED, mode=Mode.OBSERVE)).machine.primary_record is None


@pytest.mark.parametrize(("policy", "is_written"), [(PAIR, False), (UNATTENDED, True)])
def test_host_without_a_gate_gets_a_record_only_for_a_dead_man_switch(policy, is_written):
    cluster = Cluster(policy)
    for _ in range(3):
        cluster.sees(*(on_host(node, GateState.NONE) for node in nodes_of(policy)))
    assert bool(requests(cluster)) is is_written


def test_record_that_the_host_has_lost_is_written_again():
    cluster = recorded(gated_cluster(PAIR)).sees(primary(recorded=0), witness())
    assert requests(cluster) == [(PG1, 1, {PG2})]


def test_probe_from_before_the_record_was_written_does_not_repeat_it():
    cluster = gated_cluster(PAIR).sees(primary(recorded=0), witness())
    assert requests(recorded(cluster.wakes(0.1)).wakes(0.1)) == []


def test_changed_replication_login_rewrites_the_record():
    cluster = recorded(gated_cluster(PAIR))
    changed = replace(view(*nodes_of(PAIR), at=cluster.at), login_stamp="new password")
    assert requests(cluster.happens(Observed(changed))) == [(PG1, 1, {PG2})]


def test_failed_write_is_retried_after_a_delay_as_a_new_action():
    cluster = gated_cluster(PAIR)
    first = cluster.asked(WriteRecord)
    assert requests(cluster.answered(WriteRecord, FAILED)) == []
    assert cluster.last.wake_at == cluster.at + 1
    assert cluster.wakes(1).asked(WriteRecord) not in ([], first)


def test_reply_to_an_outdated_request_does_not_confirm_the_new_peers():
    cluster = gated_cluster(PAIR)
    (outdated,) = cluster.asked(WriteRecord)
    cluster.policy = TRIO
    cluster.sees(*nodes_of(TRIO))
    cluster.happens(Replied(cluster.machine.visit, outdated, RecordWritten(WORDS)))
    assert requests(cluster) == [(PG1, 1, {PG2, PG3})]
    assert cluster.machine.primary_record.known_peers == {PG2}


def test_pending_record_is_not_written_beside_a_failover_or_on_a_server_that_is_down():
    cluster = gated_cluster(PAIR).sees(down_primary(), detached_standby())
    assert requests(cluster) == []
    assert isinstance(cluster.sees(down_primary(), detached_standby()).state, Fencing)
    assert requests(cluster) == []


def test_node_that_was_promoted_beside_the_primary_gets_no_record():
    promoted = on_host(healthy(timeline=2), recorded_timeline=Timeline(0))
    assert requests(recorded(gated_cluster(PAIR)).sees(primary(), promoted)) == []


def test_node_that_was_promoted_during_a_pause_gets_no_record():
    cluster = recorded(gated_cluster(PAIR)).told(OperatorPause("dba"))
    promoted = on_host(healthy(timeline=2), recorded_timeline=Timeline(0))
    assert requests(cluster.sees(primary(), promoted)) == []
    assert requests(cluster.sees(down_primary(), promoted)) == []


def with_added_node():
    """Return a daemon whose best candidate, pg3, is not yet in the primary's record."""
    cluster = recorded(gated_cluster(PAIR))
    cluster.policy = TRIO
    for _ in range(3):
        cluster.sees(primary(PG2, PG3), witness(lag=100), witness()).set_gates()
    return cluster


def by_method(cluster, kind, method):
    evidence = Evidence("said", rungs=(RungTried(method, "fenced"),) if method else ())
    return replace(proof(cluster.at, epoch=cluster.machine.epoch, kind=kind), evidence=evidence)


@pytest.mark.parametrize(
    ("kind", "method", "elected"),
    [
        (ProofKind.STOPPED, "stop", PG3),
        (ProofKind.VOUCHED, "", PG3),
        (ProofKind.VOUCHED, "command", PG2),
        (ProofKind.POWERED_OFF, "agent", PG2),
        (ProofKind.DEAD_MAN_EXPIRED, "dead_man", PG2),
    ],
)
def test_node_that_the_record_lacks_is_promoted_only_after_a_guard_or_a_confirmation(
    kind, method, elected
):
    cluster = with_added_node()
    fence = by_method(cluster, kind, method)
    assert final_election(None, cluster.machine, TRIO, fence, None).candidate == elected
    assert final_election(None, recorded(cluster).machine, TRIO, fence, None).candidate == PG3


def test_trial_election_for_a_lost_host_leaves_out_a_node_that_the_record_lacks():
    machine = with_added_node().machine
    assert trial_election(None, machine, TRIO).candidate == PG3
    assert trial_election(None, machine, TRIO, disk_is_lost=True).candidate == PG2


def fenced_before_the_freeze(cluster, kind, method):
    cluster.loses_primary_host()
    cluster.answered(Fence, Fenced(by_method(cluster, kind, method)))
    return cluster.wakes(0.1).froze({PG2: HERE})


def test_fence_command_is_repeated_once_after_the_freeze():
    cluster = fenced_before_the_freeze(recorded(gated_cluster(PAIR)), ProofKind.VOUCHED, "command")
    assert isinstance(cluster.state, Fencing)
    cluster.sees(gone(), detached_standby(reach=Outcome.TIMED_OUT), after=0.1)
    cluster.answered(Fence, Fenced(by_method(cluster, ProofKind.VOUCHED, "command")))
    assert cluster.wakes(0).asked(Salvage)


@pytest.mark.parametrize(
    ("kind", "method"), [(ProofKind.POWERED_OFF, "agent"), (ProofKind.VOUCHED, "")]
)
def test_fence_is_not_repeated_if_the_peers_cannot_have_restarted_the_node(kind, method):
    cluster = recorded(gated_cluster(PAIR))
    fenced_before_the_freeze(cluster, kind, method)
    assert cluster.asked(Salvage)
