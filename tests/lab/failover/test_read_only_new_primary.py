"""An outage has not ended while the new primary rejects the applications' writes."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def read_only_by_default_on_pg2(lab):
    pg2 = lab.servers[1]
    pg2.sql("alter system set default_transaction_read_only = on")
    pg2.reload()


def test_report_does_not_end_the_outage_while_the_new_primary_is_read_only(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, failover={"restart": False})
    read_only_by_default_on_pg2(lab)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 60, "pg2 is the primary")
    cluster.wait_until(lambda: cluster.status()["next_steps"], 30, "status has a step")

    def report():
        return cluster.monitor.failoverd("report", "1", check=False).stdout

    lab.add_evidence(report)
    assert "pg2 accepts writes" not in report()
    assert "succeeded" not in report()
    assert "read-only" in report()

    cluster.pg2.sql("alter system reset default_transaction_read_only")
    cluster.pg2.reload()
    cluster.wait_until(lambda: "Applications can commit again" in report(), 30, "the outage ends")
    assert "succeeded" in report()
