"""A primary that runs but cannot commit is replaced, unless its fault is brief or would follow."""

import os
import signal
import time
from pathlib import Path

import pytest

from tests.lab.detection.wraparound import almost_used_up, use_up
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.hosts.server import PORT
from tests.lab.harness.operators.safeguards import watchers
from tests.lab.ways_out.resources import CRAWLS, ERRORS, GONE, HANGS, KINDS
from tests.lab.ways_out.verdict import longest_outage_s

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

BACK_WITHIN_S = 40
"""A busy machine adds to the 30 s that `make ways-out DRAWN=1` requires."""
BEYOND_THE_LIMIT_S = 28
PROGRAMS_HANG = """
printf '#!/bin/sh\\nkill -STOP $$\\n' >/usr/local/hangs
chmod 755 /usr/local/hangs
for name in sleep rm mkfifo grep cat timeout stat env nice od tr sed ls logger; do
    mount --bind /usr/local/hangs /usr/bin/$name
done
for psql in /usr/lib/postgresql/*/bin/psql; do mount --bind /usr/local/hangs $psql; done
"""


def seconds_until_standby_writes(cluster, began):
    def first_commit():
        return next((c for c in cluster.ledger.commits_since(began) if c.node == "pg2"), None)

    return cluster.wait_until(first_commit, 50, "the standby takes over").at - began


def gap_between_primaries_s(cluster):
    commits = cluster.ledger.commits
    last = max(commit.at for commit in commits if commit.node == "pg1")
    return min(commit.at for commit in commits if commit.node == "pg2") - last


@pytest.mark.parametrize("has_keeper", [False, True], ids=["asynchronous", "keeper"])
@pytest.mark.parametrize(
    ("kind", "name", "way"),
    [
        ("disk", "data", HANGS),
        ("disk", "both", HANGS),
        ("disk", "both", CRAWLS),
        ("disk", "data", ERRORS),
        ("disk", "data", GONE),
        ("link", "all+both", CRAWLS),
    ],
)
def test_writes_return_on_the_standby(lab, kind, name, way, has_keeper):
    # XFS would let the application's small table grow into blocks that it has preallocated.
    cluster = InstalledCluster.build(lab, keeper=has_keeper, kind=DebianServer.on("ext4"))
    with KINDS[kind].inject(cluster, cluster.primary, name, way):
        began = time.time()
        seconds_until_standby_writes(cluster, began)
        time.sleep(4)
    time.sleep(5)  # The old primary's disk or link is back.

    seconds = [int(commit.at - began) for commit in cluster.ledger.commits_since(began)]
    outage_s = longest_outage_s(seconds, int(time.time() - began))
    report = cluster.monitor.failoverd_output("report")
    print(f"{outage_s} s without steady writes\n{report}")  # noqa: T201
    assert outage_s <= BACK_WITHIN_S
    cluster.assert_never_two_primaries()
    if has_keeper:
        cluster.assert_nothing_lost()


@pytest.mark.parametrize("has_session", [True, False], ids=["session", "no_session"])
def test_server_is_stopped_although_no_program_can_be_loaded(lab, has_session):
    cluster = InstalledCluster.build(lab)
    primary = cluster.primary
    primary.run(["sh", "-ec", PROGRAMS_HANG])
    # The watcher's unit may have a mount namespace of its own.
    mounts = Path(f"/proc/{watchers(primary)[0].outer_pid}/mountinfo").read_text()
    assert " /usr/bin/sleep " in mounts, "the watcher does not see the programs that hang"
    with KINDS["disk"].inject(cluster, primary, "both", HANGS):
        began = time.time()
        if not has_session:
            cluster.wait_until(lambda: cluster.status()["state"] == "fencing", 30, "it is fenced")
            sessions = [process for process in primary.processes() if "psql" in process.command]
            assert sessions, "the watcher has no session to lose"
            for process in sessions:
                os.kill(process.outer_pid, signal.SIGKILL)
        assert seconds_until_standby_writes(cluster, began) <= BACK_WITHIN_S
        # A timer that hangs looks like an overloaded host, where the server is suspended first.
        postmaster = primary.postmaster
        assert not postmaster or postmaster.state == "T"
        cluster.wait_until(lambda: not primary.postmaster, 40, "the server is killed")
    time.sleep(3)
    cluster.assert_never_two_primaries()


def test_primary_that_cannot_open_its_files_is_replaced(lab):
    cluster = InstalledCluster.build(lab)
    cluster.primary.run(["chmod", "-R", "0444", cluster.primary.sql("show data_directory")])
    began = time.time()
    cluster.wait_until(lambda: cluster.status()["diagnosis"] != "healthy", 10, "it is noticed")
    assert cluster.status()["diagnosis"] != "misconfigured"

    seconds_until_standby_writes(cluster, began)
    assert gap_between_primaries_s(cluster) <= BACK_WITHIN_S
    cluster.assert_never_two_primaries()


def test_recovery_on_a_crawling_disk_loses_nothing_of_what_the_standby_lacks(lab):
    cluster = InstalledCluster.build(lab, kind=DebianServer.on("ext4"))
    pg1, pg2 = cluster.servers
    lab.network.limit_rate(pg1, pg2, "4mbit")
    pg1.sql("create table bulk as select 1 from generate_series(1, 1700000)", timeout_s=90)
    time.sleep(2)  # failoverd sees the lag.
    with KINDS["disk"].inject(cluster, pg1, "data", CRAWLS):
        with KINDS["process"].inject(cluster, pg1, "clients", GONE):
            lab.network.remove_rate_limit(pg1)
        cluster.wait_until(cluster.promotions, 70, "the standby is promoted")
        assert not pg1.postmaster
    cluster.wait_for_writes(20)
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


@pytest.mark.parametrize("way", [HANGS, GONE])
def test_primary_whose_tablespace_takes_no_writes_is_replaced(lab, way):
    cluster = InstalledCluster.build(lab, kind=DebianServer.on("ext4"))
    pg1 = cluster.primary
    for server in cluster.servers:
        server.run(["install", "-d", "-o", "postgres", "-m", "700", "/srv/tablespace"])
    pg1.sql("create tablespace other location '/srv/tablespace'")
    pg1.sql("alter table ledger set tablespace other")
    time.sleep(12)  # The next inspection of the host finds the tablespace.
    with KINDS["disk"].inject(cluster, pg1, "system", way):
        seconds_until_standby_writes(cluster, time.time())
    assert gap_between_primaries_s(cluster) <= BACK_WITHIN_S
    cluster.assert_never_two_primaries()


@pytest.mark.parametrize(
    ("kind", "name", "down_s", "up_s"),
    [("disk", "data", 5.0, 0.4), ("disk", "data", 6.3, 0.3), ("link", "all+both", 7.0, 1.0)],
)
def test_stray_successes_do_not_keep_a_primary(lab, kind, name, down_s, up_s):
    cluster = InstalledCluster.build(lab)
    pg1, began = cluster.primary, time.time()
    while cluster.ledger.commits[-1].node == "pg1":
        assert time.time() - began <= BACK_WITHIN_S
        with KINDS[kind].inject(cluster, pg1, name, HANGS):
            time.sleep(down_s)
        time.sleep(up_s)
    cluster.assert_never_two_primaries()


def test_freeze_for_a_snapshot_causes_no_failover(lab):
    cluster = InstalledCluster.build(lab)
    with KINDS["disk"].inject(cluster, cluster.primary, "both", HANGS):
        cluster.assert_holds(lambda: cluster.status()["dead_man"]["armed"], 16, "it stays armed")
    cluster.assert_holds(lambda: cluster.status()["dead_man"]["armed"], 10, "it stays armed")
    cluster.wait_for_writes(5)


def test_standby_on_the_same_hung_storage_is_not_promoted(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    with pg1.data_disk.frozen():
        with pg2.data_disk.frozen():
            cluster.assert_holds(lambda: pg1.postmaster, BEYOND_THE_LIMIT_S, "pg1 keeps running")
            assert "pg2 cannot write to its disk" in cluster.monitor.failoverd_output("status")
        assert seconds_until_standby_writes(cluster, time.time()) < 20


def test_idle_primary_that_only_failoverd_cannot_reach_is_left_alone_until_ordered(lab):
    cluster = InstalledCluster.build(lab)
    pg1, pg2 = cluster.servers
    for client in cluster.clients:
        client.stop()
    lab.drop(cluster.monitor, pg1, PORT)
    cluster.assert_holds(lambda: pg1.postmaster, BEYOND_THE_LIMIT_S, "pg1 keeps running")
    assert "network path" in cluster.monitor.failoverd_output("status")

    cluster.monitor.failoverd("failover", "--yes", timeout_s=60)
    assert not pg2.in_recovery
    assert not any(client.lost_on(pg2) for client in cluster.clients)


def test_operator_can_replace_a_primary_whose_disk_hangs_without_the_rule(lab):
    cluster = InstalledCluster.build(lab, settings={"failover": {"max_commit_stall": None}})
    assert "max_commit_stall: 20s" in cluster.monitor.failoverd_output("check")
    with cluster.primary.data_disk.frozen():
        cluster.assert_holds(lambda: cluster.status()["dead_man"]["armed"], 24, "it stays armed")
        assert cluster.status()["next_steps"][0]["command"] == "failoverd failover"
        cluster.monitor.failoverd("failover", "--dry-run")
        cluster.monitor.failoverd("failover", "--yes", timeout_s=60)
        cluster.wait_for_writes(10)
    cluster.assert_never_two_primaries()


def test_status_advises_vacuum_and_no_failover_when_transaction_ids_run_out(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, prepare=almost_used_up)
    check = cluster.monitor.failoverd("check", check=False)
    assert "is running out of transaction IDs" in check.stdout
    use_up(cluster)
    steps = cluster.wait_until(lambda: cluster.status()["next_steps"], 90, "status gives steps")

    assert "failoverd failover" not in str(steps)
    assert "vacuum" in str(steps).lower()
