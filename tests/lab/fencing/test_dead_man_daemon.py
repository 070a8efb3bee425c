"""How the daemon arms, renews and disarms the dead-man switch, and uses it as a fence proof."""

import signal

import pytest

from tests.lab.harness.clients.dead_man import DeadMan, is_up, uptime_s
from tests.lab.harness.clusters.quick import QuickCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

TTL_S = 5.0
FIRED_BY_S = TTL_S + 4.0
"""The time by which a switch has fired if it gets no renewal and no reply from a standby."""


def armed(lab, **more):
    cluster = QuickCluster.build(lab, rate=100, **more)
    until_armed(cluster)
    cluster.ledger.wait_for(100)
    return cluster, DeadMan(lab, cluster.pg1)


def until_armed(cluster, node="pg1"):
    cluster.wait_until(lambda: is_armed(cluster, node), 30, "the dead-man switch is armed")


def is_armed(cluster, node="pg1"):
    switch = cluster.status().get("dead_man") or {}
    return bool(switch.get("armed")) and switch["node"] == node


def test_isolated_primary_stops_itself_before_standby_is_promoted(lab):
    cluster, dead_man = armed(lab)
    assert lab.monitor.metric("failoverd_dead_man_armed") == 1
    local = lab.start_local_ledger(cluster.pg1)
    lab.link_down(cluster.pg1)
    local.wait_for(5)
    cluster.wait_until_failed_over(40)
    cluster.assert_outage_was_reported()
    assert cluster.pg1.processes("postgres") == []
    lab.assert_never_two_primaries()
    assert dead_man.status().verdict == "fired"
    cluster.ledger.wait_for(50)
    account = cluster.ledger.check(cluster.pg2, enough=100)
    assert account.lost == ()
    assert account.outage_ms < 15_000
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "its dead-man switch has stopped it" in report
    labels = {"node": "pg1", "rung": "dead_man", "outcome": "fenced"}
    assert lab.monitor.metric("failoverd_fence_attempts_total", **labels) == 1
    assert cluster.status()["nodes"]["pg1"]["job"] == "owed_guard"
    lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 30, "pg1 is quarantined"
    )


@pytest.mark.campaign
def test_orderly_daemon_stop_disarms_switch(lab):
    cluster, dead_man = armed(lab)
    assert cluster.daemon.stop() == 0
    assert dead_man.status().verdict == "disarmed"
    lab.link_down(cluster.pg1)
    dead_man.wait_until_past(uptime_s() + FIRED_BY_S)
    assert is_up(cluster.pg1)
    assert not (cluster.pg1.data / "standby.signal").exists()


@pytest.mark.campaign
def test_restarted_daemon_rearms_switch_and_fails_over_with_it(lab):
    cluster, dead_man = armed(lab)
    first = dead_man.status().fields["arming"]
    cluster.daemon.kill()
    cluster.restart()
    until_armed(cluster)
    second = dead_man.status().fields["arming"]
    assert second != first
    dead_man.signal(signal.SIGKILL)
    wait_until(
        lambda: dead_man.status().fields.get("arming") != second,
        20,
        "the lost switch is armed again",
    )
    until_armed(cluster)
    assert "The dead-man switch on pg1 stopped working" in cluster.daemon.log_text
    lab.link_down(cluster.pg1)
    cluster.wait_until_failed_over(40)
    assert "its dead-man switch has stopped it" in lab.monitor.failoverd("report", "--full").stdout


@pytest.mark.campaign
def test_killed_daemon_does_not_take_primary_down(lab):
    cluster, dead_man = armed(lab)
    cluster.daemon.kill()
    wait_until(lambda: dead_man.status().verdict == "disarmed", 90, "it disarms itself")
    assert is_up(cluster.pg1)
    assert not (cluster.pg1.data / "standby.signal").exists()
    cluster.ledger.wait_for(50)


@pytest.mark.campaign
def test_new_primary_is_armed_once_it_has_a_candidate(lab):
    at_any_loss = {"cooldown": "1s", "max_data_loss": "64GB"}
    cluster, _ = armed(lab, failover=at_any_loss)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    status = cluster.status()["dead_man"]
    assert not status["armed"]
    assert status["why"]
    third = lab.database_host("pg1b", "192.0.2.13")
    third.clone_from(cluster.pg2, slot="pg1b")
    lab.monitor.write_config([cluster.pg2, third], failover=at_any_loss)
    lab.monitor.failoverd("reload")
    until_armed(cluster, "pg2")
    assert cluster.status()["dead_man"]["standbys"] == ["pg1b"]
    lab.link_down(cluster.pg2)
    cluster.wait_until(lambda: cluster.status().get("primary") == "pg1b", 40, "pg1b is the primary")
    assert cluster.pg2.processes("postgres") == []


@pytest.mark.campaign
def test_unarmed_switch_is_no_fence_proof(lab):
    cluster = QuickCluster.build(lab, rate=100, postgres={"superuser": "nobody_of_that_name"})
    cluster.wait_until(
        lambda: "Could not arm the dead-man switch on pg1" in cluster.daemon.log_text,
        15,
        "it cannot be armed",
    )
    switch = cluster.status()["dead_man"]
    assert not switch["armed"]
    assert "nobody_of_that_name" in switch["why"]
    lab.link_down(cluster.pg1)
    status = lab.monitor.wait_for_state("blocked", 40)
    assert status["blocked"]["reason"] == "no_fence_proof"
    assert "dead_man: the node's dead-man switch was not armed" in status["blocked"]["why"]
    assert cluster.pg2.in_recovery
    assert is_up(cluster.pg1)


@pytest.mark.campaign
def test_manual_server_restart_does_not_fire_switch(lab):
    cluster, dead_man = armed(lab)
    first = dead_man.status().fields["arming"]
    cluster.pg1.pg_ctl("restart", "-w", "-s")
    cluster.wait_until(
        lambda: is_armed(cluster) and dead_man.status().fields["arming"] != first,
        20,
        "it is armed for the new start",
    )
    lab.monitor.failoverd("pause")
    cluster.wait_until(lambda: dead_man.status().verdict == "disarmed", 5, "it is disarmed")
    assert "failoverd is paused by" in cluster.status()["dead_man"]["why"]
    cluster.pg1.pg_ctl_stop("fast")
    stopped_s = uptime_s()
    dead_man.wait_until_past(stopped_s + FIRED_BY_S)
    assert not (cluster.pg1.data / "standby.signal").exists()
    cluster.pg1.start()
    assert not cluster.pg1.in_recovery
    lab.monitor.failoverd("resume")
    until_armed(cluster)
    assert cluster.failovers_begun() == 0


def test_primary_unreachable_only_from_daemon_keeps_running(lab):
    cluster, dead_man = armed(lab)
    lab.part(lab.monitor, cluster.pg1)
    dead_man.wait_until_past(uptime_s() + FIRED_BY_S)
    assert cluster.status()["diagnosis"] == "partitioned"
    assert cluster.status()["nodes"]["pg2"]["receiver"] == "streaming"
    assert is_up(cluster.pg1)
    lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "healthy" and is_armed(cluster), 20, "all is well"
    )
    assert cluster.failovers_begun() == 0
    cluster.assert_nothing_lost(cluster.pg1, enough=100)
