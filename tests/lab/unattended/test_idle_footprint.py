"""An idle cluster that `setup` installed writes no WAL, logs little, and is still watched."""

import re
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import HAS_SYNCHRONOUS_KEEPER, InstalledCluster
from tests.support.written import block

MEASURED_S = 150
"""One node's readiness probes fall into every 150 s."""
RARE_LOGIN_LINES = 3 * 6 * 2
"""The watcher and both probes log in six times an hour, for two more lines each."""

pytestmark = [
    pytest.mark.lab,
    pytest.mark.systemd,
    pytest.mark.campaign,
    pytest.mark.timeout(MEASURED_S + 400),
]

SETTINGS = {
    "log_connections": "on",
    "log_statement": "all",
    "log_line_prefix": "%m [%p] <%u> ",
    "archive_timeout": "5s",
    "autovacuum": "off",  # It would analyze the application's table some time later.
}
CONNECTION = re.compile("LOG:  (replication )?connection ")
POSITION = "select pg_current_wal_insert_lsn()"


def idle_cluster(lab, *, keeper=False):
    cluster = InstalledCluster.build(lab, keeper=keeper)
    cluster.ledger.stop()
    cluster.second_client.stop()
    for server in cluster.servers:
        for name, value in SETTINGS.items():
            server.sql(f"alter system set {name} = '{value}'")
        server.sql("select pg_reload_conf()")
    return cluster


def logged_during(cluster, action):
    starts = {server: len(server.server_log_text) for server in cluster.servers}
    action()
    return "".join(server.server_log_text[start:] for server, start in starts.items())


def test_idle_pair_writes_no_wal_and_logs_under_a_thousand_connection_lines_an_hour(lab):
    cluster = idle_cluster(lab, keeper=True)
    cluster.primary.sql(block("detection.md", "log_statement", __file__))
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], RECOVERY_S, "the switch is armed again"
    )
    cluster.primary.sql("checkpoint")
    time.sleep(65)  # PostgreSQL logs its running transactions, and then each probe logs in once.

    position = cluster.primary.sql(POSITION)
    log = logged_during(cluster, lambda: time.sleep(MEASURED_S))
    hourly = logged_during(cluster, lambda: cluster.monitor.failoverd("check", timeout_s=90))
    (lab.directory / "idle.log").write_text(f"{log}--- check\n{hourly}")

    assert cluster.primary.sql(POSITION) == position
    assert set(re.findall(r"<(\S*)> LOG:  (?:statement|execute)", log)) <= {"postgres"}
    assert not re.findall(r"(?:ERROR|FATAL|LOG:  could not).*", log)
    assert cluster.status()["dead_man"]["armed"]
    routine_lines = len(CONNECTION.findall(log)) * 3600 / MEASURED_S
    assert 0 < routine_lines < 1000 - len(CONNECTION.findall(hourly)) - RARE_LOGIN_LINES


def test_idle_cluster_notices_a_hanging_commit_and_a_password_that_locks_out_the_watcher(lab):
    cluster = idle_cluster(lab)
    primary = cluster.primary
    time.sleep(25)
    with primary.data_disk.frozen():
        commit = "select pg_logical_emit_message(true, 'application', '')"
        application = primary.spawn(["psql", "-Xc", commit], user="postgres")
        cluster.wait_until(
            lambda: cluster.status()["diagnosis"] == "unwritable", 13, "it is noticed"
        )
    application.communicate(timeout=30)
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "healthy", RECOVERY_S, "the primary has recovered"
    )
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], RECOVERY_S, "the switch is armed"
    )
    time.sleep(50)  # By now, the watcher's next test would end at the password prompt.
    primary.sql("alter role failoverd_replication password 'changed'")
    cluster.wait_until(
        lambda: "rely on no" in cluster.status()["dead_man"]["why"], 90, "it is disarmed"
    )


@pytest.mark.parametrize("keeper", [False, True], ids=["plain", "keeper"])
def test_idle_primary_whose_wal_ends_with_a_file_is_replaced(lab, keeper):
    cluster = idle_cluster(lab, keeper=keeper)
    pg1, pg2 = cluster.servers

    def wait_until_idle(primary):
        cluster.wait_until(
            lambda: cluster.status()["primary"] == primary.name,
            RECOVERY_S,
            "the roles have changed",
        )
        cluster.wait_until(
            lambda: "All is well" in cluster.monitor.failoverd_output("status"),
            RECOVERY_S,
            "all is well",
        )
        cluster.wait_until(
            lambda: cluster.status()["dead_man"]["armed"], RECOVERY_S, "the switch is armed"
        )
        primary.sql("select pg_switch_wal()")
        time.sleep(2)  # The daemon polls that position.

    wait_until_idle(pg1)
    pg2.systemctl("restart", pg2.service)
    if keeper:
        cluster.monitor.systemctl("restart", "failoverd-keeper")
        cluster.wait_until(lambda: pg1.sql(HAS_SYNCHRONOUS_KEEPER) == "t", 30, "the keeper is back")
    wait_until_idle(pg1)
    cluster.kill_postmasters(pg1)
    wait_until_idle(pg2)
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=90)
    wait_until_idle(pg1)
    cluster.power_off(pg1)
    cluster.wait_until(lambda: not pg2.in_recovery, 40, "the lost host is replaced")
    assert not cluster.ledger.lost_on(pg2)
    cluster.power_on(pg1)
    wait_until_idle(pg2)
