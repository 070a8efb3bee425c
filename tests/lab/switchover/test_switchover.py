"""Switchovers and drills on real hosts lose no commits, and revert if they fail."""

import json
import os
import signal
import time

import pytest

from tests.lab.harness.clusters.with_rejoin import (
    by_default,
    is_over,
    planned,
    wait_until_all_stream,
)

pytestmark = pytest.mark.lab


def status_shows_fresh_check(lab):
    """Return whether the status is healthy and shows a new check, never the previous primary's."""
    output = lab.monitor.failoverd("status").stdout
    assert "All is well" not in output or "fail: " not in output, output
    return "All is well" in output and "failoverd check: warn: " in output


@pytest.mark.parametrize("build", [planned, pytest.param(by_default, marks=pytest.mark.campaign)])
def test_switchover_loses_nothing_and_old_primary_rejoins(lab, build):
    cluster = build(lab, trio=True)
    lab.monitor.failoverd("switchover", "--to", "pg3", "--yes", timeout_s=120)
    pg3 = cluster.lab.servers[2]
    wait_until_all_stream(cluster)
    cluster.wait_until(
        lambda: status_shows_fresh_check(lab), 40, "the readiness checks have run again"
    )
    assert cluster.status()["primary"] == "pg3"
    assert cluster.pg1.in_recovery and cluster.pg2.in_recovery and not pg3.in_recovery
    cluster.ledger.wait_for(100)
    account = cluster.ledger.check(pg3, enough=100)
    assert account.lost == ()
    assert account.timelines == (1, 2)
    cluster.assert_outage_was_reported()
    assert cluster.status()["cooldown_remaining_s"] == 0
    report = lab.monitor.failoverd("report", "--full").stdout
    for expected in (
        "requested a switchover to pg3",
        "control file state: 'shut down'",
        "No data is lost",
        "Writes were unavailable for",
    ):
        assert expected in report, expected
    history = json.loads(lab.monitor.failoverd("history", "--json").stdout)
    assert history[0]["trigger"] == "switchover"
    assert history[0]["outcome"] == "succeeded"


@pytest.mark.campaign
def test_switchover_reverts_if_no_standby_can_be_promoted_after_fence(lab):
    """A suspended WAL receiver prevents both a clean shutdown and freezing the standby."""
    cluster = planned(lab, rate=20)
    (receiver,) = [p for p in cluster.pg2.processes("postgres") if "walreceiver" in p.command]
    os.kill(receiver.outer_pid, signal.SIGSTOP)
    result = lab.monitor.failoverd("switchover", "--yes", check=False, timeout_s=120)
    assert result.returncode == 1, result.stdout
    os.kill(receiver.outer_pid, signal.SIGCONT)
    cluster.wait_until(lambda: is_over(cluster.status()), 60, "over")
    assert "Switching over: stopping pg1." in cluster.daemon.log_text
    assert "reverting" in cluster.daemon.log_text
    assert not cluster.pg1.in_recovery
    assert not (cluster.pg1.data / "standby.signal").exists()
    cluster.ledger.wait_for(50)
    wait_until_all_stream(cluster)
    cluster.assert_nothing_lost(cluster.pg1, enough=50)


@pytest.mark.campaign
def test_scheduled_switchover_survives_restart_and_can_be_cancelled_or_run(lab):
    cluster = planned(lab)
    later = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time.time() + 3600))
    lab.monitor.failoverd("switchover", "--at", later, "--yes")
    cluster.daemon.stop()
    cluster.restart()
    lab.monitor.wait_ready()
    assert cluster.status()["scheduled"]["kind"] == "switchover"
    lab.monitor.failoverd("switchover", "--cancel")
    assert cluster.status()["scheduled"] is None
    cluster.wait_until(
        lambda: not cluster.status()["switchover_obstacles"], 20, "a switchover could begin"
    )
    # Leave enough time for the command to be accepted on a loaded machine.
    soon = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time.time() + 10))
    lab.monitor.failoverd("switchover", "--at", soon, "--yes")
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 60, "it was done at its time")
    wait_until_all_stream(cluster)


@pytest.mark.campaign
def test_drill_switches_over_and_back_and_reports_outages(lab):
    cluster = planned(lab)
    output = lab.monitor.failoverd("drill", "--yes", timeout_s=240).stdout
    assert output.count("Writes were unavailable for") >= 2
    assert "The switchover drill is over: pg1 is the primary again" in output
    wait_until_all_stream(cluster)
    cluster.ledger.wait_for(50)
    cluster.assert_nothing_lost(cluster.pg1, enough=50)


@pytest.mark.campaign
def test_standby_that_was_just_cut_off_does_not_undo_a_switchover(lab):
    cluster = planned(lab, trio=True)
    pg1, pg2, pg3 = lab.servers
    lab.part(pg1, pg3)
    pg1.sql(
        "select pg_terminate_backend(pid) from pg_stat_replication where application_name = 'pg3'"
    )
    assert pg3.sql("select status from pg_stat_wal_receiver") == "streaming"

    lab.monitor.failoverd("switchover", "--to", "pg2", "--yes", timeout_s=50)

    cluster.ledger.wait_for(100)
    cluster.assert_nothing_lost(pg2, enough=100)
