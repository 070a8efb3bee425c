"""The check that ends every lab test accepts a true report and rejects each false claim."""

import os

import pytest

from tests.lab.harness.checks.claims import TOLERANCE_S, false_claims, read_reports
from tests.lab.harness.clusters.quick import QuickCluster

pytestmark = pytest.mark.lab


def test_each_false_claim_about_a_failover_is_detected(lab):
    cluster = QuickCluster.build(lab, rate=50)
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    cluster.ledger.stop()
    report = cluster.wait_until(
        lambda: next((r for r in read_reports(lab.directory) if r["outcome"] == "succeeded"), None),
        20,
        "the report is written",
    )
    cluster.daemon.kill()

    def errors(**claims):
        return "\n".join(false_claims(lab, [{**report, **claims}]))

    assert errors() == ""
    assert "at least 600 s" in errors(outage_min_s=600)
    assert "at most" in errors(outage_max_s=-TOLERANCE_S)

    last = [entry.id for entry in cluster.ledger.commits if entry.node == "pg1"][-1]
    cluster.pg2.sql(f"set synchronous_commit = local; delete from ledger where id = {last}")
    cluster.wait_until(lambda: "lacks 1 acknowledged" in errors(), 20, "the lost commit is noticed")
    assert errors(loss_proven=False) == ""
    cluster.pg2.sql(f"set synchronous_commit = local; insert into ledger values ({last})")

    (cluster.pg1.data / "standby.signal").unlink()
    assert errors() == "", "a change after the fence is not the daemon's mistake"
    os.utime(cluster.pg1.data, (0, 0))
    assert "has no standby.signal" in errors()
    os.utime(cluster.pg1.data)
