"""The primary's volume is missing, and an empty cluster runs at its path and port."""

import re
import shlex

import pytest

from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.server import DATA_DIR, HOME

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

EMPTY = f"{HOME}/empty"
SWAP_DIRECTORIES = f"""set -e
cp {DATA_DIR}/postgresql.conf {DATA_DIR}/pg_hba.conf {EMPTY}/
mv {DATA_DIR} {HOME}/not-mounted
mv {EMPTY} {DATA_DIR}"""


def test_command_in_status_replaces_the_primary_and_spares_the_other_cluster(lab):
    cluster = planned(lab, rate=20)
    cluster.pg1.run([f"{cluster.pg1.bin_dir}/initdb", "--no-sync", "-D", EMPTY], user="postgres")
    lab.monitor.failoverd("pause", "--for", "10min")
    lab.monitor.wait_for_state("paused", 30)
    cluster.pg1.pg_ctl_stop()
    cluster.pg1.run(["sh", "-c", SWAP_DIRECTORIES], user="postgres")
    cluster.pg1.start()
    postmaster = cluster.pg1.postmaster.pid
    cluster.wait_until(
        lambda: "another cluster" in cluster.status()["diagnosis_detail"], 60, "it is recognized"
    )
    lab.monitor.failoverd("resume")

    def offered():
        return re.search(r" failoverd (confirm-fenced .*)", lab.monitor.failoverd("status").stdout)

    cluster.wait_until(offered, 30, "status has a command")
    command = offered()[1]
    lab.monitor.failoverd(*shlex.split(command.replace("...", "its volume is gone")), "--yes")
    cluster.wait_until(lambda: cluster.status()["primary"] == "pg2", 30, "pg2 is the primary")

    assert cluster.pg2.sql("select pg_is_in_recovery()") == "f"
    refused = lab.monitor.failoverd("rejoin", "pg1", "--yes", check=False)
    assert "another cluster" in refused.stderr
    assert cluster.pg1.postmaster.pid == postmaster
    assert (
        cluster.pg1.sql("select to_regclass('ledger') is null and not pg_is_in_recovery()") == "t"
    )
