"""`check` tries the keeper's login on the standby, and `status` leads to `relax`."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.operators.check_command import becomes, results

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]


@pytest.mark.campaign
def test_standby_that_refuses_keeper_fails_check_and_relax_releases_commits(lab):
    cluster = planned(
        lab, rate=20, synchronous="strict", keeper={"max_size": "1GB"}, failover={"restart": False}
    )
    sentence = becomes(lab, "pass", "keeper", "")["sentence"]
    assert "is streaming" in sentence
    assert "untested" not in sentence
    assert results(lab)["unknown_walsenders", ""]["verdict"] == "pass"

    for server in (cluster.pg2, cluster.pg1):
        rules = server.data / "pg_hba.conf"
        reject = f"host replication all {lab.monitor.address}/32 reject\n"
        rules.write_text(reject + rules.read_text())
        server.sql("select pg_reload_conf()")
    assert "cannot log in to pg2" in becomes(lab, "fail", "keeper", "")["sentence"]

    cluster.pg2.pg_ctl_stop("immediate")
    cluster.pg1.sql("select pg_terminate_backend(pid) from pg_stat_replication")
    cluster.wait_until(
        lambda: cluster.status()["keeper"]["stopped"], 60, "the keeper is reported as stopped"
    )
    screen = lab.monitor.failoverd("status").stdout
    assert "Commits hang" in screen
    assert "pg2 is down, and the keeper is not" in screen
    assert "failoverd relax --for 1h" in screen
    assert "so it acknowledges no commits" in cluster.daemon.log_text

    lab.monitor.failoverd("relax", "--for", "1h")
    cluster.pg1.wait_for_sql("show synchronous_standby_names", "", 60)
    assert not cluster.status()["synchronous"]["in_force"]
    assert lab.monitor.metric("failoverd_synchronous_relaxed") == 1
    lab.monitor.failoverd("relax", "--cancel")
    cluster.wait_until(lambda: cluster.status()["commits_hang"], 60, "commits wait again")
