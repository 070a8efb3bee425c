"""An old primary is rewound even if `postgres` cannot write its configuration file."""

import pytest

from tests.lab.harness.clusters.with_rejoin import (
    planned,
    rewind_old_primary,
)
from tests.lab.harness.hosts.server import DATA_DIR, HOME

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_root_owned_configuration_file_does_not_prevent_rewind(lab):
    cluster = planned(lab, rejoin="manual", failover={"salvage": False}, rate=50)
    for host in (cluster.pg1, cluster.pg2):
        host.run(["mkdir", f"{HOME}/more"], user="postgres")
    cluster.pg1.sql(f"create tablespace more location '{HOME}/more'")
    cluster.pg1.sql("create table there (n int) tablespace more")
    for command in (["chown", "root:postgres"], ["chmod", "640"]):
        cluster.pg1.run([*command, f"{DATA_DIR}/postgresql.conf"])
    cluster.pg1.pg_ctl("restart", "-w", "-s", "-l", f"{HOME}/start.log")
    cluster.pg2.wait_until_streaming()
    cluster.ledger.wait_for(50)
    lab.part(cluster.pg1, cluster.pg2)
    cluster.pg1.sql("create table never_seen as select generate_series(1, 1000) n")
    cluster.pg1.kill9_postmaster()
    lab.heal()
    cluster.wait_until_failed_over()
    rewind_old_primary(cluster, 120)
    assert "failed partway through" not in cluster.daemon.log_text
