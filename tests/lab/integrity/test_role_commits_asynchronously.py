"""A role with `synchronous_commit = local` is named before a failover, and in its report."""

import json

import pytest

from tests.lab.detection.lost import BY_COMMAND, can_be_turned_off, lose_host
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import APPLICATION_PASSWORD, APPLICATION_ROLE
from tests.lab.integrity.observing import takes_over, wait_for_finding

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]

BYPASS = f"the role {APPLICATION_ROLE} (synchronous_commit = local)"


@pytest.mark.campaign
def test_check_and_report_name_role_that_bypasses_synchronous_replication(lab):
    can_be_turned_off(lab)
    pg1, pg2 = lab.pair(synchronous=True)
    pg1.sql(f"alter role {APPLICATION_ROLE} set synchronous_commit = local")
    pg1.sql(f"create table orders (n int); alter table orders owner to {APPLICATION_ROLE}")
    cluster = planned(
        lab, servers=(pg1, pg2), rate=20, failover={"max_data_loss": "0"}, **BY_COMMAND
    )
    assert BYPASS in wait_for_finding(lab, "synchronous_commit")["sentence"]

    hold_back(pg1, pg2)
    psql = [f"{pg1.bin_dir}/psql", "-Xq", "-h", pg1.address, "postgres", APPLICATION_ROLE]
    inserts = "".join(f"insert into orders values ({n});\n" for n in range(100))
    lab.app.run(psql, input=inserts, env={"PGPASSWORD": APPLICATION_PASSWORD})
    lose_host(cluster)
    assert takes_over(cluster)
    assert pg2.sql("select count(*) from orders") != "100"

    report = json.loads(lab.monitor.failoverd("report", "--json").stdout)
    assert (report["loss_proven"], report["bypasses"]) == (False, [BYPASS])
    assert f"Commits of {BYPASS} may be lost" in lab.monitor.failoverd("status").stdout
    assert lab.monitor.metric("failoverd_wal_lost_exact") == 0
