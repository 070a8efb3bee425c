"""End-to-end failovers between real hosts, over SSH, while an application writes."""

import json
import re

import pytest

from tests.lab.harness.clusters.quick import FIRST_FAILOVER, QuickCluster
from tests.lab.harness.clusters.with_rejoin import by_default

pytestmark = pytest.mark.lab

FAULTS = {
    "crashed": lambda host: host.kill9_postmaster(),
    "hung": lambda host: host.sigstop_all(),
    "stopped": lambda host: host.pg_ctl_stop("fast"),
}


def wait_for_poll(cluster):
    """Return just after a poll, so that the next one does not stand in for an immediate probe."""

    def probe_counts():
        return re.findall(r'probe_duration_seconds_count.*node="pg1".*', cluster.monitor.metrics())

    before = probe_counts()
    cluster.wait_until(lambda: probe_counts() != before, 20, "pg1 is polled")


@pytest.mark.parametrize(
    "fault", ["crashed", "hung", pytest.param("stopped", marks=pytest.mark.campaign)]
)
def test_failed_primary_is_replaced_without_losing_commits(lab, fault):
    # On a busy machine, a kill and two immediate probes can take longer than the default interval.
    detection = {"interval": "3s" if fault == "crashed" else "1s"}
    cluster = by_default(lab, rate=None, rejoin="manual", detection=detection)
    cluster.ledger.wait_for(600, 60)
    wait_for_poll(cluster)
    FAULTS[fault](cluster.pg1)
    cluster.wait_until_failed_over()
    cluster.assert_outage_was_reported()
    cluster.ledger.wait_for()
    account = cluster.ledger.check(cluster.pg2)
    assert account.lost == ()
    assert account.timelines == (1, 2)
    assert cluster.pg1.processes("postgres") == []
    assert (cluster.pg1.data / "standby.signal").exists()
    assert lab.monitor.metric("failoverd_primary", node="pg2") == 1
    assert lab.monitor.metric("failoverd_timeline") == 2
    for before, after in (
        ("suspect", "fencing"),
        ("fencing", "electing"),
        ("electing", "salvaging"),
        ("salvaging", "promoting"),
        ("promoting", "confirming"),
        ("confirming", "settling"),
        ("settling", "watching"),
    ):
        count = lab.monitor.metric(
            "failoverd_state_transitions_total",
            from_state=before, to_state=after, trigger="automatic",
        )  # fmt: skip
        assert count == 1, (before, after)
    assert cluster.status()["last_incident"]["diagnosis"] == fault
    if fault == "crashed":
        assert_fenced_before_second_poll(lab)
        assert_report_has_evidence_for_each_step(lab)

    cluster.pg1.start()
    assert cluster.pg1.in_recovery, "an old primary that is started by hand must be read-only"
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["role"] == "standby", 10, "pg1 is seen"
    )
    assert cluster.status()["state"] == "watching"
    assert not cluster.pg2.in_recovery


def probe_causes(entries):
    """Yield the cause of each probe of pg1 that led to a decision, up to the start of fencing."""
    prefix = "pg1: probed "
    for entry in entries:
        lines = [line for line in entry["seen"] if line.startswith(prefix)]
        yield lines[0].removeprefix(prefix) if lines else "on schedule"
        if entry["to_state"] == "fencing":
            return


def assert_fenced_before_second_poll(lab):
    entries = json.loads(lab.monitor.failoverd("report", "--json").stdout)["entries"]
    first, *_, last = causes = list(probe_causes(entries))
    # If the kill happens during a scheduled poll, that poll is the first probe.
    assert first in ("because the persistent session ended", "on schedule"), causes
    # If several events request the same early probe, it names the last of them.
    assert last != "on schedule", causes
    assert causes.count("on schedule") <= 1, causes


def assert_report_has_evidence_for_each_step(lab):
    report = lab.monitor.failoverd("report", "--full").stdout
    for expected in (
        "Fenced pg1: no PostgreSQL processes remain",
        "standby.signal",
        "pg_promote",
        "received promote request",
        "selected new timeline ID: 2",
        "archive recovery complete",
        "ready to accept connections",
        "committed",
        "pg2 has all of pg1's WAL",
        "redirect: not configured",
    ):
        assert expected in report, expected
    document = json.loads(lab.monitor.failoverd("report", "--json").stdout)
    runs = json.dumps(document)
    assert '"duration_s"' in runs
    history = lab.monitor.failoverd("history").stdout
    assert "pg2" in history
    files = [file.suffix for file in lab.monitor.state.glob(f"reports/main-{FIRST_FAILOVER}.*")]
    assert sorted(files) == [".json", ".md", ".svg"]
    assert "promoting" in lab.monitor.failoverd("report", "--svg").stdout


@pytest.mark.campaign
def test_promotion_falls_back_to_ssh_without_pg_promote_privilege(lab):
    cluster = QuickCluster.build(lab)
    cluster.pg1.sql("revoke execute on function pg_promote(boolean, integer) from failoverd")
    cluster.pg1.sql("revoke execute on function pg_promote(boolean, integer) from public")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    assert (
        "permission denied for function pg_promote"
        in lab.monitor.failoverd("report", "--full").stdout
    )
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


@pytest.mark.campaign
def test_primary_that_recovers_before_threshold_is_not_fenced(lab):
    cluster = QuickCluster.build(lab)
    cluster.pg1.sigstop_all()
    lab.monitor.wait_for_state("suspect", 10)
    cluster.pg1.sigcont_all()
    lab.monitor.wait_for_state("watching", 10)
    lab.monitor.wait_until(
        lambda: lab.monitor.metric("failoverd_consecutive_failures") == 0, 5, "pg1 responds again"
    )
    cluster.ledger.wait_for()
    assert cluster.failovers_begun() == 0
    assert cluster.pg2.in_recovery
    assert not (cluster.pg1.data / "standby.signal").exists()
    cluster.assert_nothing_lost(cluster.pg1, enough=100)
    alarm, *_ = json.loads(lab.monitor.failoverd("history", "--json").stdout)
    assert alarm["outcome"] == "false_alarm"
    report = lab.monitor.failoverd("report", alarm["id"], "--full").stdout
    assert report.startswith(f"# False alarm {alarm['id']} of cluster main")
    assert "pg1: new connection: timeout" in report


@pytest.mark.campaign
def test_primary_is_not_fenced_without_candidate(lab):
    cluster = QuickCluster.build(lab, synchronous=False, failover={"restart": False})
    cluster.pg2.pg_ctl_stop("immediate")
    cluster.wait_until(lambda: not cluster.status()["nodes"]["pg2"]["up"], 10, "pg2 is down")
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: (
            (s := cluster.status())["state"] == "blocked"
            and s["blocked"]["reason"] == "no_candidate"
        ),
        15,
        "the failover is blocked",
    )
    assert not (cluster.pg1.data / "standby.signal").exists()
    cluster.pg2.start()
    cluster.wait_until_failed_over()
    assert not cluster.pg2.in_recovery
