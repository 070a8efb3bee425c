"""The signals documented in failoverd(8), sent to the real daemon."""

import signal

import pytest

from tests.lab.harness.clients.dead_man import DeadMan
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.server import BIN_DIR, DATA_DIR

pytestmark = pytest.mark.lab


def test_failover_command_needs_confirmation_and_loses_nothing(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=None)
    dead_man = DeadMan(lab, cluster.pg1)
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], 30, "the dead-man switch is armed"
    )
    dry_run = lab.monitor.failoverd("failover", "--dry-run").stdout
    assert "pg2 is promoted" in dry_run
    assert cluster.failovers_begun() == 0
    unconfirmed = lab.monitor.failoverd("failover", check=False)
    assert unconfirmed.returncode == 1
    result = lab.monitor.failoverd("failover", "--to", "pg2", "--yes", timeout_s=60)
    assert "pg2 is the primary." in result.stdout
    cluster.wait_until_failed_over()
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)
    assert dead_man.status().verdict == "disarmed"
    control = cluster.pg1.run([f"{BIN_DIR}/pg_controldata", "-D", DATA_DIR], user="postgres").stdout
    assert "shut down" in control


@pytest.mark.campaign
def test_sighup_rejects_invalid_configuration_and_applies_valid_one(lab):
    cluster = QuickCluster.build(lab)
    lab.monitor.write_config(
        [cluster.pg1, cluster.pg2],
        detection={"failures": 1, "intervall": "1s"},
        auto_recovery=False,
    )
    cluster.daemon.signal(signal.SIGHUP)
    cluster.wait_until(
        lambda: "did you mean interval?" in cluster.daemon.log_text, 10, "the error is logged"
    )
    assert "config.yaml:" in cluster.daemon.log_text
    assert lab.monitor.metric("failoverd_config_reloads_total", outcome="refused") == 1
    lab.monitor.write_config([cluster.pg1, cluster.pg2], failover={"mode": "manual"})
    cluster.daemon.signal(signal.SIGHUP)
    cluster.wait_until(
        lambda: cluster.status().get("mode") == "manual", 10, "the new mode is in force"
    )
    cluster.pg1.kill9_postmaster()
    lab.monitor.wait_for_state("suspect", 15)
    cluster.wait_until(
        lambda: lab.monitor.metric("failoverd_consecutive_failures") >= 6,
        30,
        "six probes have failed",
    )
    assert cluster.failovers_begun() == 0
    assert cluster.status()["state"] == "suspect"


def held_in_a_failover(lab):
    """Start a failover that cannot finish until pg2's startup process is resumed."""
    cluster = QuickCluster.build(lab)
    cluster.pg2.sigstop_replay()
    cluster.pg1.kill9_postmaster()
    lab.monitor.wait_for_state("promoting", 30)
    return cluster


def send_first_sigterm(cluster):
    cluster.daemon.signal(signal.SIGTERM)
    cluster.wait_until(
        lambda: "waiting for the failover" in cluster.daemon.log_text, 15, "the first SIGTERM waits"
    )
    assert cluster.daemon.exit_status is None


@pytest.mark.campaign
def test_sigterm_waits_for_failover_in_progress(lab):
    cluster = held_in_a_failover(lab)
    send_first_sigterm(cluster)
    cluster.pg2.sigcont_all()
    assert cluster.daemon.wait(40) == 0
    assert not cluster.pg2.in_recovery
    cluster.ledger.wait_for_node("pg2", 30)


@pytest.mark.campaign
def test_second_sigterm_stops_immediately_and_next_start_resumes_failover(lab):
    cluster = held_in_a_failover(lab)
    send_first_sigterm(cluster)
    cluster.daemon.signal(signal.SIGTERM)
    assert cluster.daemon.wait(15) == 0
    assert "the next start resumes" in cluster.daemon.log_text
    cluster.pg2.sigcont_all()
    cluster.restart()
    cluster.wait_until_failed_over(60)
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


@pytest.mark.campaign
def test_sighup_during_failover_applies_after_it(lab):
    cluster = held_in_a_failover(lab)
    lab.monitor.write_config([cluster.pg1, cluster.pg2], failover={"mode": "observe"})
    cluster.daemon.signal(signal.SIGHUP)
    cluster.wait_until(
        lambda: "the configuration was reloaded" in cluster.daemon.log_text,
        15,
        "the reload is accepted",
    )
    assert cluster.status()["mode"] == "automatic"
    cluster.pg2.sigcont_all()
    cluster.wait_until_failed_over()
    cluster.wait_until(
        lambda: cluster.status().get("mode") == "observe", 15, "the new mode is in force"
    )
    assert not cluster.pg2.in_recovery
