"""The shipped systemd unit, with its sandbox, managing real servers."""

import signal

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.service_monitor import ServiceMonitor

pytestmark = [pytest.mark.lab, pytest.mark.systemd]


def test_sandboxed_service_fails_over_on_sigusr1_and_logs_searchable_fields(lab):
    monitor = lab.watched_from(ServiceMonitor)
    cluster = QuickCluster.build(lab)
    cluster.daemon.signal(signal.SIGUSR1)
    cluster.wait_until_failed_over()
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)
    assert cluster.pg1.processes("postgres") == []
    labels = {"from_state": "watching", "to_state": "fencing", "trigger": "signal"}
    assert monitor.metric("failoverd_state_transitions_total", **labels) == 1
    (promoted,) = monitor.journaled(
        "FAILOVERD_CLUSTER=main", "FAILOVERD_STATE=promoting", "FAILOVERD_FROM_STATE=salvaging"
    )
    assert promoted["FAILOVERD_TRIGGER"] == "signal"
    assert promoted["SYSLOG_IDENTIFIER"] == "failoverd"
    assert monitor.journaled(f"MESSAGE_ID={promoted['MESSAGE_ID']}")
    permissions = monitor.run(["stat", "-c", "%a %U", "/var/lib/failoverd/journal.sqlite3"]).stdout
    assert permissions == "600 failoverd\n"


@pytest.mark.campaign
def test_watchdog_restarts_stalled_daemon_which_then_fails_over(lab):
    """The primary crashes while the daemon is stalled."""
    monitor = lab.watched_from(ServiceMonitor)
    cluster = QuickCluster.build(lab)
    stalled = monitor.stall()
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    assert monitor.show("MainPID") != str(stalled)
    assert monitor.show("NRestarts") == "1"
    assert "Watchdog timeout" in monitor.journal()
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)
