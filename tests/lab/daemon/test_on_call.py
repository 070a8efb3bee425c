"""What an operator reads when a server does not start, a standby is down, or commits hang."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

TOO_FEW_CONNECTIONS = (
    "FATAL: recovery aborted because of insufficient parameter settings",
    "DETAIL: max_connections = 20 is a lower setting",
    "HINT: You can restart the server",
)


def output_of(lab, *words):
    result = lab.monitor.failoverd(*words, check=False, timeout_s=200)
    return " ".join((result.stdout + result.stderr).split())


def test_standby_that_does_not_start_is_explained_with_its_own_log(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    cluster.pg2.configure({"max_connections": "20"})
    cluster.pg2.kill9_all()
    cluster.wait_until(
        lambda: (cluster.status()["nodes"]["pg2"]["restart"] or {}).get("phase") == "gave_up",
        120,
        "failoverd has stopped restarting pg2",
    )
    status, check = output_of(lab, "status"), output_of(lab, "check")
    for text in (status, check, output_of(lab, "report"), cluster.daemon.log_text):
        assert all(line in text for line in TOO_FEW_CONNECTIONS), text
    assert "All is well" not in status
    assert "status --watch" not in check
    assert "gave up restarting pg2" in output_of(lab, "history")


def test_old_primary_that_does_not_start_as_a_standby_is_explained_with_its_own_log(lab):
    cluster = planned(lab, rate=20, rejoin="manual")
    cluster.pg1.configure({"shared_preload_libraries": "no_such_library"})
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    assert "no_such_library" in output_of(lab, "rejoin", "pg1", "--yes")
    assert "no_such_library" in output_of(lab, "status")
    assert "no_such_library" in output_of(lab, "check")


def test_reported_outage_includes_commits_that_hang_after_the_promotion(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    cluster.pg2.configure({"synchronous_standby_names": "absent"})
    cluster.pg2.reload()
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: (cluster.status()["writes_down_s"] or 0) > 4, 60, "commits have hung for a while"
    )
    assert cluster.status()["primary"] == "pg2"
    assert "Commits hang" in output_of(lab, "status")
    assert cluster.status()["last_incident"]["outage_max_s"] is None
    assert "were waiting for a synchronous standby" in output_of(lab, "report")

    cluster.pg2.configure({"synchronous_standby_names": ""})
    cluster.pg2.reload()
    cluster.wait_until_failed_over()
    cluster.assert_outage_was_reported()
    assert cluster.status()["last_incident"]["outage_s"] > 4


def test_every_command_shows_how_to_unblock_a_blocked_failover(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, dead_man=False)
    assert "failover_possible fail" not in cluster.daemon.log_text
    output_of(lab, "maintenance", "on", "--reason", "new switch")
    assert "(maintenance: new switch)" in output_of(lab, "status")
    output_of(lab, "maintenance", "off")

    lab.link_down(cluster.pg1)
    lab.monitor.wait_for_state("blocked", 60)
    cluster.wait_until(lambda: cluster.status()["blocked"]["retrying"], 60, "the fence is retried")
    assert cluster.status()["state"] == "blocked"
    for words in (["status"], ["check"], ["failover", "--yes"]):
        output = output_of(lab, *words)
        assert "power off the host of pg1" in output or "that pg1 is off" in output
        assert "failoverd confirm-fenced pg1" in output
    assert "of cluster main: blocked" in output_of(lab, "report")

    cluster.pg1.kill9_all()
    output_of(
        lab, "confirm-fenced", "pg1", "--reason", "unplugged", "--accept-loss", "1GB", "--yes"
    )
    cluster.wait_until_failed_over()
    assert "unplugged" in output_of(lab, "report")
