"""A real split brain is detected, reported with its diverged commits, and fenced if allowed."""

import json

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

LOST = 23
ADOPT = ("adopt", "pg2", "--yes", "--no-wait")
PATIENT = {"failures": 1000}
"""Detection settings that leave time to promote pg2 by hand before the isolated pg1 is fenced."""


def wait_for_probes(lab, cluster, *, times):
    """Wait until pg1 has been probed `times` more times."""

    def probe_count():
        return lab.monitor.metric("failoverd_probe_duration_seconds_count", node="pg1", kind="held")

    before = probe_count()
    cluster.wait_until(
        lambda: probe_count() >= before + times, 20, f"pg1 is probed {times} more times"
    )


def isolate_pg1_and_promote_pg2(lab, **sections):
    """Isolate pg1, which keeps running, then promote pg2 by hand and adopt it."""
    cluster = QuickCluster.build(
        lab, synchronous=False, rate=50, detection=PATIENT, dead_man=False, **sections
    )
    cluster.ledger.check(cluster.pg1, enough=5)
    for host in (cluster.pg1, cluster.pg2):
        # Autovacuum's commits would be counted as diverged commits.
        host.sql("alter system set autovacuum = off")
        host.sql("select pg_reload_conf()")
    lab.link_down(cluster.pg1)
    cluster.pg2.pg_ctl("promote", "-w")
    cluster.wait_until(
        lambda: not lab.monitor.failoverd(*ADOPT, check=False).returncode, 30, "pg2 is adopted"
    )
    cluster.wait_until(
        lambda: (s := cluster.status())["primary"] == "pg2" and s["state"] == "watching",
        30,
        "pg2 is followed",
    )
    assert cluster.status()["nodes"]["pg1"]["job"] == "superseded"
    return cluster


def commits(host, count):
    for number in range(count):
        host.sql(f"insert into ledger values ({-1 - number})")


def commits_beyond_the_fork(cluster):
    """Return the ids of the rows that only pg1 has, as an independent count of diverged commits."""
    on_pg1 = set(cluster.pg1.sql("select id from ledger").split())
    return on_pg1 - set(cluster.pg2.sql("select id from ledger").split())


def read_report(lab):
    text = lab.monitor.failoverd("report", "--full").stdout
    return text, json.loads(lab.monitor.failoverd("report", "--json").stdout)


def test_returning_isolated_primary_raises_alert_and_diverged_commits_are_counted(lab):
    cluster = isolate_pg1_and_promote_pg2(lab, failover={"on_split_brain": "alert"})
    commits(cluster.pg1, LOST)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["up"] is False, 10, "pg1 is unreachable"
    )
    only_there = commits_beyond_the_fork(cluster)
    assert len(only_there) >= LOST
    node = cluster.status()["nodes"]["pg1"]
    assert node["role"] == "unknown"
    lab.heal()
    status = lab.monitor.wait_for_state("blocked", 20)
    assert status["blocked"]["reason"] == "split_brain"
    assert status["blocked"]["command"] == "failoverd fence pg1"
    assert status["diagnosis"] == "split_brain"
    assert lab.monitor.metric("failoverd_blocked", reason="split_brain") == 1
    assert lab.monitor.metric("failoverd_diagnosis", diagnosis="split_brain") == 1
    assert lab.monitor.metric("failoverd_split_brains_total") == 1
    errors = [line for line in cluster.daemon.log_text.splitlines() if '"level": "error"' in line]
    assert any("pg1 (timeline 1) and pg2 (timeline 2) are accepting" in line for line in errors)
    divergence = cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["divergence"], 20, "diverged commits are counted"
    )
    assert divergence["commits"] == len(only_there)
    assert divergence["complete"]
    assert divergence["running"]
    assert divergence["wal_bytes"] > 0
    assert lab.monitor.metric("failoverd_diverged_commits", node="pg1") == len(only_there)
    text, document = read_report(lab)
    assert document["outcome"] == "split_brain"
    assert f"pg1 has at least {len(only_there)} transactions" in text
    (command,) = divergence["commands"]
    assert command in text
    waldump = cluster.pg1.run(["sh", "-c", command], user="postgres", check=False).stdout
    assert waldump.count("desc: COMMIT ") == len(only_there)
    # The policy is to alert only, so no node is stopped, however long this lasts.
    wait_for_probes(lab, cluster, times=4)
    assert cluster.pg1.postmaster is not None
    assert not cluster.pg1.in_recovery
    lab.monitor.failoverd("fence", "pg1", "--yes")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 20, "pg1 is fenced"
    )
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 20, "pg2 is watched")
    final = cluster.wait_until(
        lambda: (d := cluster.status()["nodes"]["pg1"]["divergence"]) and not d["running"] and d,
        30,
        "the count is final",
    )
    assert final["commits"] == len(only_there)
    assert cluster.pg2.postmaster is not None


@pytest.mark.campaign
def test_fence_policy_stops_superseded_primary_and_counts_its_commits(lab):
    """Rule 9: pg1 may be fenced because the journal records it as superseded."""
    cluster = isolate_pg1_and_promote_pg2(lab)
    commits(cluster.pg1, LOST)
    only_there = commits_beyond_the_fork(cluster)
    lab.heal()
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["job"] == "quarantined", 20, "pg1 is fenced"
    )
    assert cluster.pg1.postmaster is None
    assert (cluster.pg1.data / "failoverd.guard").exists()
    assert not cluster.pg2.in_recovery
    final = cluster.wait_until(
        lambda: (d := cluster.status()["nodes"]["pg1"]["divergence"]) and not d["running"] and d,
        40,
        "the count is final",
    )
    assert final["commits"] == len(only_there)
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 20, "pg2 is watched")
    text, document = read_report(lab)
    assert document["outcome"] == "split_brain"
    assert f"pg1 has {len(only_there)} transactions" in text


@pytest.mark.campaign
def test_old_primary_started_without_guard_is_fenced_again(lab):
    """Rule 9: the journal records pg1 as fenced, so `on_split_brain` does not matter."""
    cluster = QuickCluster.build(lab, rate=50)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    for name in ("standby.signal", "failoverd.guard"):
        (cluster.pg1.data / name).unlink()
    lab.allow_two_primaries("the guard is removed by hand")
    cluster.pg1.start()
    cluster.wait_until(lambda: not cluster.pg1.processes("postgres"), 20, "pg1 is stopped again")
    cluster.wait_until((cluster.pg1.data / "failoverd.guard").exists, 10, "it is guarded again")
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 20, "pg2 is watched")
    assert cluster.status()["primary"] == "pg2"
    assert cluster.status()["nodes"]["pg1"]["job"] == "quarantined"


@pytest.mark.campaign
def test_standby_that_is_promoted_beside_an_asynchronous_primary_is_stopped_with_its_data(lab):
    cluster = planned(lab, rate=20)
    lab.allow_two_primaries("the standby is promoted by hand")
    cluster.pg2.sql("select pg_promote()")

    def is_stopped():
        cluster.pg1.sql("create table if not exists beside (); insert into beside default values")
        return cluster.pg2.postmaster is None

    cluster.wait_until(is_stopped, 20, "pg2 is stopped")
    cluster.wait_until(lambda: cluster.status()["repair_steps"], 30, "pg2 awaits a command")
    assert cluster.status()["nodes"]["pg2"]["job"] == "quarantined"
    assert not cluster.pg1.in_recovery
