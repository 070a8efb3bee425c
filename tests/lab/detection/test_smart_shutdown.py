"""A plain `kill` of the primary's postmaster must not leave the cluster without writes for minutes.

SIGTERM asks for a smart shutdown, which refuses new sessions and waits for the open ones. Once the
applications have left, only failoverd's own sessions keep the server from stopping.
"""

import os
import re
import signal

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import APPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(400)]

WRITES_RETURN_WITHIN_S = 45
"""A fast shutdown of the same server stops writes for about four seconds."""
END_APPLICATION_SESSIONS = (
    f"for pid in $(pgrep -f '^postgres: .*: {APPLICATION_ROLE} '); do kill $pid; done"
)


STOPS_WITHIN_S = 15
"""How soon a server stops after its last application, without any help from a failover."""


def begin_smart_shutdown(cluster, server):
    earlier = server.server_log_text.count("received smart shutdown request")
    os.kill(server.postmaster.outer_pid, signal.SIGTERM)
    cluster.wait_until(
        lambda: server.server_log_text.count("received smart shutdown request") > earlier,
        RECOVERY_S,
        "it shuts down",
    )


def end_application_sessions(cluster, server):
    """Do what a pool does when it recycles its connections."""
    server.run(["sh", "-c", END_APPLICATION_SESSIONS])
    cluster.wait_until(
        lambda: f": {APPLICATION_ROLE} " not in server.run(["ps", "-eo", "args"]).stdout,
        RECOVERY_S,
        "no application is connected",
    )


def assert_stops_by_itself(cluster, server):
    begin_smart_shutdown(cluster, server)
    end_application_sessions(cluster, server)
    cluster.wait_until(
        lambda: server.postmaster is None, STOPS_WITHIN_S, f"{server.name} has stopped"
    )
    assert "received fast shutdown request" not in server.server_log_text.split("smart")[-1]


def events_since(cluster, count):
    return "\n".join(record["event"] for record in cluster.log_records()[count:])


@pytest.mark.campaign
def test_writes_return_soon_after_the_last_application_has_left_a_smart_shutdown(lab):
    cluster = InstalledCluster.build(lab)
    old, count = cluster.primary, len(cluster.log_records())

    begin_smart_shutdown(cluster, old)
    end_application_sessions(cluster, old)

    cluster.wait_for_writes(WRITES_RETURN_WITHIN_S)
    cluster.assert_nothing_lost()
    before_failover = events_since(cluster, count).partition("was shut down cleanly")
    assert before_failover[1]
    assert "dead-man switch" not in before_failover[0]


@pytest.mark.campaign
def test_applications_that_stay_connected_commit_until_the_limit(lab):
    cluster = InstalledCluster.build(lab, settings={"detection": {"recovery_limit": "60s"}})
    old, new = cluster.servers

    begin_smart_shutdown(cluster, old)
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "busy", 20, "the shutdown is noticed"
    )
    with cluster.commits_flowing("a smart shutdown", longest_wait_s=3):
        cluster.assert_holds(
            lambda: cluster.status()["dead_man"]["armed"], 16, "the switch is armed"
        )
    status, check = (cluster.monitor.failoverd_output(command) for command in ("status", "check"))
    print(status, check, sep="\n")  # noqa: T201
    assert re.search(r"another \d+ s, pg2 will be promoted", status), status
    assert "failoverd failover" in status
    assert "failoverd failover" in check
    assert "pg_hba.conf" not in cluster.monitor.log_text

    cluster.wait_until(
        lambda: cluster.primary is new, 45 + WRITES_RETURN_WITHIN_S, "pg2 takes over"
    )
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


@pytest.mark.campaign
@pytest.mark.parametrize("mode", ["paused", "observe"])
def test_standby_and_primary_stop_while_failoverd_only_monitors(lab, mode):
    cluster = InstalledCluster.build(lab)
    if mode == "paused":
        cluster.monitor.failoverd("pause", "--for", "1h")
    else:
        cluster.reconfigure({"failover": {"mode": mode}})
    cluster.wait_until(
        lambda: not cluster.status()["dead_man"]["armed"], RECOVERY_S, "the switch is disarmed"
    )

    for server in reversed(cluster.servers):
        assert_stops_by_itself(cluster, server)
    assert cluster.promotions() == []


@pytest.mark.campaign
def test_primary_stops_while_only_the_keeper_extends_its_lease(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    primary = cluster.primary
    cluster.monitor.systemctl("mask", "--runtime", "failoverd")
    cluster.monitor.systemctl("kill", "--kill-whom=main", "-s", "KILL", "failoverd")
    cluster.monitor.systemctl("stop", "failoverd")
    retains = "select count(*) from pg_stat_activity where application_name ~ '^failoverd_retains'"
    cluster.wait_until(
        lambda: primary.sql(retains) == "1", RECOVERY_S, "the keeper extends the lease"
    )

    assert_stops_by_itself(cluster, primary)
