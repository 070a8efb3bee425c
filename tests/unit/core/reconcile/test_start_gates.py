"""When the daemon opens and closes the start gates, which hold back a primary's start (rule 19)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.values import Epoch
from failoverd.core.policy import Mode
from failoverd.core.state.effects import ArmDeadMan, SetGate
from failoverd.core.state.events import OperatorPause, OperatorResume
from failoverd.core.state.jobs import Job, NodeJob
from tests.support.builders import FAILED, PAIR, PG1, PG2, Daemon, gone, healthy
from tests.support.unattended import (
    UNATTENDED,
    Cluster,
    down_primary,
    healthy_cluster,
    on_host,
    primary,
    standby,
)
from tests.support.ways_out import without_data


def requests(cluster):
    return {effect.node: effect.closed for effect in cluster.asked(SetGate)}


def with_open_gates(policy):
    cluster = Cluster(policy)
    for _ in range(3):
        cluster.sees(primary(GateState.OPEN), standby(GateState.OPEN))
    return cluster


@pytest.mark.parametrize("mode", [Mode.AUTOMATIC, Mode.MANUAL])
def test_installed_gates_are_closed_on_every_node(mode):
    assert requests(with_open_gates(replace(PAIR, mode=mode))) == {PG1: True, PG2: True}


def test_host_without_a_gate_gets_no_request_to_close_it():
    cluster = (
        Cluster(PAIR)
        .sees(primary(GateState.NONE), standby(GateState.NONE))
        .sees(primary(GateState.NONE), standby(GateState.NONE))
    )
    assert (requests(cluster), cluster.machine.gates) == ({}, {})


def test_dead_man_switch_is_armed_only_after_the_gate_is_closed():
    cluster = with_open_gates(UNATTENDED)
    assert cluster.asked(ArmDeadMan) == []
    assert cluster.set_gates().sees(primary(), standby()).asked(ArmDeadMan)


def test_pause_opens_only_the_primarys_gate_and_resume_closes_it():
    cluster = healthy_cluster().told(OperatorPause("dba"))
    assert (requests(cluster), cluster.machine.dead_man.marker) == ({PG1: False}, "")
    assert requests(cluster.set_gates().told(OperatorResume("dba"))) == {PG1: True}


def test_pause_opens_the_gate_for_this_boot_and_observe_mode_opens_it_for_good():
    cluster = healthy_cluster(PAIR).told(OperatorPause("dba"))
    assert [ask.this_boot for ask in cluster.asked(SetGate)] == [True]
    cluster.set_gates().policy = replace(PAIR, mode=Mode.OBSERVE)
    asked = {ask.node: (ask.closed, ask.this_boot) for ask in cluster.wakes(0.1).asked(SetGate)}
    assert asked == {PG1: (False, False), PG2: (False, False)}


def test_gate_that_a_reboot_closed_during_a_pause_is_opened_again():
    cluster = healthy_cluster(PAIR).told(OperatorPause("dba")).set_gates()
    assert requests(cluster.sees(primary(GateState.OPEN), standby())) == {}
    (ask,) = cluster.sees(on_host(primary(), boot_id="second"), standby()).asked(SetGate)
    assert (ask.node, ask.closed, ask.this_boot) == (PG1, False, True)


def test_pause_does_not_open_the_gate_beside_another_primary():
    cluster = healthy_cluster(PAIR).sees(primary(), on_host(healthy(timeline=2)))
    assert requests(cluster.told(OperatorPause("dba"))) == {}


def test_pause_does_not_start_a_rebooted_primary_while_a_node_is_unreachable():
    cluster = healthy_cluster(PAIR).told(OperatorPause("dba")).set_gates()
    assert requests(cluster.sees(down_primary(GateState.OPEN), gone())) == {}
    assert False not in requests(cluster.sees(down_primary(boot_id="second"), gone())).values()
    assert requests(cluster.set_gates().sees(down_primary(boot_id="second"), standby())) == {
        PG1: False
    }


@pytest.mark.parametrize(("before", "is_opened"), [(without_data, True), (standby(), False)])
def test_pause_starts_a_rebooted_primary_beside_an_empty_node_only_if_it_is_new(before, is_opened):
    cluster = Cluster(PAIR)
    for _ in range(3):
        cluster.sees(primary(), before).set_gates()
    cluster.told(OperatorPause("dba")).set_gates()
    cluster.sees(down_primary(boot_id="second"), without_data)
    assert (requests(cluster).get(PG1) is False) == is_opened


def test_gate_stays_closed_when_a_node_that_was_promoted_in_a_pause_disappears():
    cluster = healthy_cluster(PAIR).told(OperatorPause("dba")).set_gates()
    cluster.sees(down_primary(GateState.OPEN), on_host(healthy(timeline=2)))
    assert requests(cluster) == {PG1: True}
    assert requests(cluster.set_gates().sees(down_primary(), gone())) == {}


def test_observe_mode_opens_every_gate_except_a_replaced_nodes():
    cluster = healthy_cluster(PAIR)
    cluster.machine = cluster.machine.with_job(PG2, NodeJob(Job.OWED_GUARD, Epoch(1)))
    cluster.policy = replace(PAIR, mode=Mode.OBSERVE)
    assert requests(cluster.wakes(0.1)) == {PG1: False}


def test_observer_leaves_the_gates_of_another_daemon_closed():
    observer = Daemon(replace(PAIR, mode=Mode.OBSERVE))
    for _ in range(3):
        observer.sees(primary(GateState.CLOSED), standby())
    assert observer.machine.memory.primary == PG1
    assert requests(observer) == {}


def test_gate_that_someone_opened_is_closed_again():
    cluster = healthy_cluster(PAIR).sees(primary(GateState.OPEN), standby())
    assert requests(cluster) == {PG1: True}


def test_failed_change_is_retried_after_a_delay():
    cluster = with_open_gates(PAIR).answered(SetGate, FAILED)
    assert PG1 not in requests(cluster)
    assert requests(cluster.wakes(1.0))[PG1]
