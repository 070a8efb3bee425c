"""A primary that was not replaced starts again, with or without the daemon."""

import os
import signal
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import SERVER_LOG
from tests.lab.harness.operators.safeguards import (
    DAEMON_ABSENCES,
    has_marker,
    is_armed,
    is_gate_open,
    override_gate,
    primary_unharmed,
    refuse_ssh,
    remove_daemon,
    request_restart,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

STARTS_WITHIN_S = 5
BOOTS_WITHIN_S = 30


def assert_same_primary_serves(cluster, primary, within_s):
    """Wait for writes, and then for longer than a lease that nobody extends would last."""
    cluster.wait_until_recovered(within_s)
    assert cluster.primary is primary
    with primary_unharmed(cluster, then_s=10):
        cluster.assert_nothing_lost()


@pytest.mark.parametrize("absence", ["daemon_stopped", "monitor_off"])
def test_primary_restarts_without_the_daemon(lab, absence):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    remove_daemon(cluster, absence)
    primary.systemctl("restart", primary.service)
    assert_same_primary_serves(cluster, primary, 10)


@pytest.mark.parametrize("absence", DAEMON_ABSENCES)
def test_crashed_primary_is_restarted_without_the_daemon(lab, absence):
    """A stopped daemon has released the lease, and a lost one has left it armed."""
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    remove_daemon(cluster, absence)
    cluster.kill_postmasters(primary)
    cluster.wait_until(lambda: primary.postmaster, 6 + STARTS_WITHIN_S, "the primary is starting")
    assert_same_primary_serves(cluster, primary, 15)


def test_watcher_undoes_no_deliberate_stop_and_ends_a_crash_loop(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    remove_daemon(cluster, "daemon_stopped")

    def assert_stays_down_until_started():
        cluster.wait_until(lambda: primary.postmaster is None, RECOVERY_S, "the primary is down")
        cluster.assert_holds(lambda: primary.postmaster is None, 7, "the primary stays down")
        primary.systemctl("start", primary.service)
        cluster.wait_for_writes(15)
        time.sleep(2)  # The watcher must have seen the server running.

    for shutdown in (signal.SIGINT, signal.SIGQUIT):
        os.kill(primary.postmaster.outer_pid, shutdown)
        assert_stays_down_until_started()
    for _ in range(3):
        cluster.kill_postmasters(primary)
        cluster.wait_for_writes(20)
        # A crash during the start job would cost an extra attempt, which only joins that job.
        cluster.wait_until(
            lambda: primary.show("ActiveState") == "active", 20, "the unit is active"
        )
        time.sleep(2)
    cluster.kill_postmasters(primary)
    assert_stays_down_until_started()


def test_watcher_does_not_restart_a_crashed_primary_if_restarts_are_off(lab):
    cluster = InstalledCluster.build(lab, settings={"failover": {"restart": False}})
    primary = cluster.primary
    remove_daemon(cluster, "daemon_stopped")
    cluster.kill_postmasters(primary)
    cluster.assert_holds(lambda: primary.postmaster is None, 8, "the primary stays down")


@pytest.mark.parametrize("fault", ["crash", "power_cut"])
def test_old_primary_without_lost_commits_streams_soon_after_it_is_reachable(lab, fault):
    cluster = InstalledCluster.build(lab)
    old = cluster.primary
    if fault == "crash":
        cluster.kill_postmasters(old)
        cluster.wait_until(cluster.promotions, RECOVERY_S, "a standby is promoted")
    else:
        for client in (cluster.ledger, cluster.second_client):
            client.stop()
        time.sleep(2)  # The standby receives the last commit.
        cluster.power_off(old)
        cluster.wait_until(cluster.promotions, RECOVERY_S, "a standby is promoted")
        cluster.monitor.systemctl("restart", "failoverd")
        cluster.power_on(old)
    cluster.wait_until(
        lambda: any("is a standby of" in record["event"] for record in cluster.log_records()),
        45,
        "the old primary streams before rejoin_delay has passed",
    )


def test_primary_reboots_without_the_daemon(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    remove_daemon(cluster, "monitor_off")
    cluster.shut_down(primary)
    cluster.power_on(primary)
    assert_same_primary_serves(cluster, primary, BOOTS_WITHIN_S)


@pytest.mark.parametrize(
    ("absence", "with_standby"), [("daemon_stopped", False), ("monitor_off", True)]
)
def test_primary_returns_from_a_power_cut_without_the_daemon(lab, absence, with_standby):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    hosts = cluster.servers if with_standby else [primary]
    remove_daemon(cluster, absence)
    cluster.power_off(*hosts)
    cluster.power_on(*hosts)
    assert_same_primary_serves(cluster, primary, BOOTS_WITHIN_S)


@pytest.mark.parametrize("lost", ["monitor", "standby"])
def test_primary_stopped_by_the_switch_starts_soon_after_the_partition_heals(lab, lost):
    """The lost host prevents a failover. The remaining one has to permit the start."""
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    cluster.isolate(primary)
    cluster.power_off(cluster.monitor if lost == "monitor" else standby)
    cluster.wait_until(lambda: primary.postmaster is None, 20, "the switch stops the primary")
    cluster.assert_holds(lambda: primary.postmaster is None, 5, "the isolated primary stays down")
    cluster.heal()
    cluster.wait_until(lambda: primary.postmaster, STARTS_WITHIN_S, "the primary is starting")
    assert_same_primary_serves(cluster, primary, 15)


def test_primary_serves_again_when_monitor_and_standby_are_lost_and_the_monitor_returns(lab):
    cluster = InstalledCluster.build(lab)
    cluster.power_off(cluster.monitor, *cluster.standbys)
    time.sleep(10)
    cluster.power_on(cluster.monitor)
    cluster.wait_for_writes(60)
    cluster.assert_never_two_primaries()


def test_restart_of_primary_and_daemon_together_causes_no_failover(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    cluster.monitor.systemctl("stop", "failoverd")
    request_restart(cluster, primary)
    guard = primary.data / "failoverd.guard"
    cluster.assert_holds(lambda: not guard.exists(), 8, "the primary is not fenced")
    cluster.monitor.systemctl("start", "failoverd")
    cluster.wait_until_protected()
    assert (cluster.primary, cluster.promotions()) == (primary, [])


def test_primary_restarts_after_refusing_ssh_for_over_a_minute(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    with primary_unharmed(cluster, then_s=70):
        refuse_ssh(cluster, primary)
    assert is_armed(cluster) == has_marker(standby)
    request_restart(cluster, primary)
    cluster.wait_for_writes(45)
    cluster.assert_never_two_primaries()


def test_operator_can_start_the_primary_after_failoverd_gave_up(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    standby.systemctl("stop", standby.service)  # This rules out a failover.
    cluster.wait_until(lambda: not is_armed(cluster), RECOVERY_S, "the switch is disarmed")
    settings = primary.data / "postgresql.auto.conf"
    working = settings.read_text()
    settings.write_text(f"{working}shared_preload_libraries = 'no_such_library'\n")
    cluster.kill_postmasters(primary)
    cluster.wait_until(
        lambda: any("stopped trying" in record["event"] for record in cluster.log_records()),
        RECOVERY_S,
        "failoverd gives up",
    )

    settings.write_text(working)
    primary.systemctl("start", primary.service)
    cluster.wait_for_writes(30)


def test_override_soon_after_the_daemon_stopped_restores_writes_or_fails(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    cluster.monitor.systemctl("stop", "failoverd")
    primary.run(["systemctl", "restart", primary.service], check=False)
    if override_gate(primary).returncode == 0:
        cluster.wait_for_writes(5)
        assert cluster.primary is primary


def test_restart_after_log_rotation_causes_no_failover(lab):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    primary.run(["sh", "-ec", 'cp "$0" "$0.1"; : >"$0"', SERVER_LOG])
    primary.systemctl("restart", primary.service)
    assert_same_primary_serves(cluster, primary, 15)


def test_primary_that_is_off_when_a_pause_expires_needs_no_operator(lab):
    """The blocked failover is abandoned if a probe finds the server before the next fence does."""
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    cluster.monitor.failoverd("pause", "--for", "8s")
    cluster.wait_until(lambda: is_gate_open(primary), 30, "the gate is open")
    cluster.shut_down(primary)
    cluster.wait_until(lambda: cluster.status()["state"] != "paused", 30, "the pause expires")
    time.sleep(5)
    cluster.power_on(primary)
    cluster.wait_until_protected(60)
    assert_same_primary_serves(cluster, cluster.primary, 5)


NEVER_ENDING_START = """[Service]
ExecStart=
ExecStart=/bin/sh -c 'sleep 600 &'
"""


def test_start_that_waits_for_a_killed_server_does_not_block_a_restart(lab):
    """The drop-in leaves the unit waiting for a PID file, as a kill during the start can."""
    cluster = InstalledCluster.build(lab)
    (standby,) = cluster.standbys
    directory = f"/run/systemd/system/{standby.service.removesuffix('.service')}.service.d"
    standby.run(["mkdir", "-p", directory])
    standby.run(["tee", f"{directory}/stuck.conf"], input=NEVER_ENDING_START)
    cluster.monitor.systemctl("stop", "failoverd")
    standby.systemctl("daemon-reload")
    standby.systemctl("restart", "--no-block", standby.service)
    state = ["systemctl", "show", "--value", "-p", "SubState", standby.service]
    cluster.wait_until(lambda: standby.run(state).stdout == "start\n", 30, "the start is stuck")
    standby.run(["rm", f"{directory}/stuck.conf"])
    standby.systemctl("daemon-reload")
    cluster.monitor.systemctl("start", "failoverd")
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 30, "failoverd is watching")
    cluster.monitor.failoverd("rejoin", standby.name, "--yes", timeout_s=50)
    cluster.wait_until_recovered(20)
