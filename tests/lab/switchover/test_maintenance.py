"""`failoverd maintenance`: the primary crashes while its standby is in maintenance."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream

pytestmark = pytest.mark.lab


@pytest.mark.campaign
@pytest.mark.timeout(240)
def test_node_in_maintenance_hands_over_and_is_promoted_only_after_maintenance_off(lab):
    cluster = planned(lab, failover={"restart": False})
    output = lab.monitor.failoverd("maintenance", "on", "pg1", "--switchover", timeout_s=120).stdout
    assert "pg1 may be stopped or rebooted now" in output
    assert "maintenance until" in lab.monitor.failoverd("status").stdout
    cluster.pg1.pg_ctl_stop("fast")
    dry_run = lab.monitor.failoverd("switchover", "--dry-run", check=False)
    assert (dry_run.returncode, "The command would be refused now" in dry_run.stdout) == (1, True)
    cluster.daemon.stop()
    cluster.restart()
    cluster.pg1.start()
    wait_until_all_stream(cluster)
    assert lab.monitor.metric("failoverd_maintenance_end_timestamp_seconds", node="pg1")

    cluster.pg2.kill9_postmaster()
    status = lab.monitor.wait_for_state("blocked", 20)
    assert "failoverd maintenance off pg1" in status["blocked"]["why"]
    lab.monitor.failoverd("maintenance", "off", "pg1")
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg1", 30, "pg1 took over")
