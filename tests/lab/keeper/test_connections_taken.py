"""The way out that `status` gives works when waiting commits have taken every connection."""

import shlex

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.keeper import IS_KEEPER
from tests.lab.harness.hosts.server import SOCKET_DIR

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

# The sessions are a superuser's, so they take the reserved connections too. Like those of a pool,
# they stay open and keep committing.
TAKE_CONNECTIONS = r"""
for _ in $(seq "$1"); do
    echo 'insert into orders default values \watch 3' | PGAPPNAME=pool setsid psql >/dev/null 2>&1 &
done
"""
FREE = (
    "select current_setting('max_connections')::int - count(*) from pg_stat_activity"
    " where backend_type = 'client backend'"
)
WAITING = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"
END_SESSIONS = (
    "select count(pg_terminate_backend(pid)) from pg_stat_activity"
    " where backend_type = 'client backend' and application_name {} 'pool'"
)


def run_on(server, *words):
    return server.run(list(words), user="postgres", env={"PGHOST": SOCKET_DIR}).stdout


def number(server, query):
    return int(run_on(server, "psql", "replication=database", "-Atc", query))


def take_connections(server):
    """Replace all other sessions, also the daemon's. Return whether that was already done."""
    ended, free = number(server, END_SESSIONS.format("<>")), number(server, FREE)
    run_on(server, "sh", "-c", TAKE_CONNECTIONS, "sh", str(free))
    return not (ended or free)


def lock_keeper_out(cluster, primary):
    rule = f"1i host replication all {cluster.monitor.address}/32 reject"
    primary.run(["sed", "-i", rule, primary.sql("show hba_file")])
    primary.sql("select pg_reload_conf()")
    primary.sql(f"select pg_terminate_backend(pid) from pg_stat_replication where {IS_KEEPER}")
    cluster.wait_until(
        lambda: cluster.status()["keeper"]["stopped"], RECOVERY_S, "the keeper has stopped"
    )


def way_out(cluster, primary):
    def command():
        if not (status := cluster.status()):
            text = cluster.monitor.failoverd("status", check=False).stdout
            return "Commits hang" in text and text.partition("can lose: ")[2]
        return "Commits hang" in status["headline"][0] and status["next_steps"][-1]["command"]

    cluster.wait_until(lambda: number(primary, WAITING), 30, "commits wait")
    assert number(primary, FREE) == 0
    return cluster.wait_until(command, 30, "status says that commits hang").removeprefix(
        "sudo -u postgres "
    )


def test_way_out_works_without_a_session_after_a_restart_paused_and_stopped(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    primary, (standby,), failoverd = cluster.primary, cluster.standbys, cluster.monitor.failoverd
    failoverd("pause")
    assert cluster.status()["nodes"][primary.name]["start_gate"] == "open"
    failoverd("resume")
    assert cluster.status()["dead_man"]["armed"]
    cluster.ledger.stop()
    cluster.second_client.stop()
    primary.sql("create table orders ()")
    lock_keeper_out(cluster, primary)
    assert "would hang" in failoverd("maintenance", "on", standby.name, check=False).stdout
    failoverd("maintenance", "on", standby.name, "--yes")
    cluster.shut_down(standby)
    cluster.wait_until(lambda: take_connections(primary), 90, "every connection is taken")

    for is_restarted in (False, True):
        if is_restarted:
            cluster.monitor.systemctl("restart", "failoverd")
        command = way_out(cluster, primary)
        assert command == "failoverd relax --for 1h"
        failoverd(*shlex.split(command)[1:])
        assert (number(primary, WAITING), number(primary, FREE)) == (0, 0)
        assert "will wait" in failoverd("relax", "--cancel").stdout

    failoverd("pause")
    run_on(primary, "sh", "-c", way_out(cluster, primary))
    cluster.wait_until(lambda: not cluster.status()["commits_hang"], 20, "the commits are released")
    assert number(primary, WAITING) == 0
    assert "will wait" in failoverd("resume").stdout
    assert cluster.status()["commits_hang"]

    cluster.monitor.systemctl("stop", "failoverd")
    run_on(primary, "sh", "-c", way_out(cluster, primary))
    cluster.wait_until(lambda: not number(primary, WAITING), 20, "the commits are released")
    number(primary, END_SESSIONS.format("="))
