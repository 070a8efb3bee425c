"""Old data that a rebuild keeps inside a data directory does not spread to other nodes."""

import pytest

from tests.lab.harness.clusters.with_rejoin import (
    planned,
    rewind_old_primary,
    wait_until_all_stream,
)
from tests.lab.harness.faults.standby_lag import hold_back
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.operators.rebuild import rebuilt, shell

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]


def test_rewind_does_not_copy_the_data_that_its_source_keeps(lab):
    cluster = planned(
        lab, rate=5, rejoin="manual", failover={"salvage": False, "max_data_loss": "1GB"}
    )
    cluster.pg2.run(["sh", "-ec", f"cd {DATA_DIR}/..; chown root: .; chmod 755 ."])
    assert f"{DATA_DIR}/pgsql_tmp.failoverd/" in rebuilt(cluster, "pg2")
    kept = shell(cluster.pg2, f"find {DATA_DIR}/pgsql_tmp.failoverd -name PG_VERSION | head -n 1")
    shell(cluster.pg2, f"chmod 0 {kept}")  # pg_rewind would fail if it read this file
    wait_until_all_stream(cluster)
    hold_back(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen ()")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over(60)
    rewind_old_primary(cluster, 120)
    assert not (cluster.pg1.data / "pgsql_tmp.failoverd").exists()
