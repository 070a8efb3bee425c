"""Unused replication slots must not fill the WAL disk of a new primary."""

import pytest

from tests.lab.detection.storage import MOVE
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import fill
from tests.lab.harness.hosts.server import DATA_DIR, REPLICATION_PASSWORD, REPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(500)]

LITTLE_WAL = {"max_wal_size": "64MB", "min_wal_size": "32MB"}


def small_wal_disk_on_pg2(lab):
    pg2 = lab.servers[1]
    pg2.pg_ctl_stop()
    pg2.run(["sh", "-c", f"mkdir /wal; mount -t tmpfs -o size=200m tmpfs /wal\n{MOVE}"])
    pg2.configure(LITTLE_WAL)
    pg2.start()
    pg2.wait_until_streaming()


def backed_up_from_pg1(lab):
    """Stream WAL from pg1 through a dedicated slot, as Barman does."""
    small_wal_disk_on_pg2(lab)
    pg1 = lab.servers[0]
    receive = ["env", f"PGPASSWORD={REPLICATION_PASSWORD}", f"{pg1.bin_dir}/pg_receivewal"]
    receive += ["-h", pg1.address, "-U", REPLICATION_ROLE, "-S", "barman", "-D", "/tmp"]
    lab.app.run([*receive, "--create-slot"])
    lab.app.run(["sh", "-c", '"$@" >/dev/null 2>&1 &', "sh", *receive])
    pg1.wait_for_sql("select active from pg_replication_slots where slot_name = 'barman'", "t")


def test_absent_wal_consumers_do_not_fill_new_primary(lab):
    """Neither the old primary nor the backup server connects to the new primary."""
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, prepare=backed_up_from_pg1)
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    for _ in range(20):
        fill(cluster.pg2, 15)
        cluster.pg2.sql("checkpoint")
    cluster.ledger.wait_for(20)


# The new primary rejects replication connections from the old one.
REFUSES = f"sed -i '1i host replication all 192.0.2.11/32 reject' {DATA_DIR}/pg_hba.conf"
ON_A_SMALL_DISK = f"""set -e; mkdir /opt/wal; mount -t tmpfs -o size=500m,mode=700 tmpfs /opt/wal
 chown postgres:postgres /opt/wal
 cp -a {DATA_DIR}/pg_wal/. /opt/wal/; rm -r {DATA_DIR}/pg_wal; ln -s /opt/wal {DATA_DIR}/pg_wal"""


def test_failed_rejoin_does_not_fill_new_primary(lab):
    pg1, pg2 = lab.pair(synchronous=False)
    for host in (pg1, pg2):
        host.configure(LITTLE_WAL)
        host.reload()
    pg2.pg_ctl_stop("fast")
    for script in (ON_A_SMALL_DISK, REFUSES):
        pg2.run(["sh", "-c", script])
    pg2.start()
    pg2.wait_until_streaming()
    cluster = planned(lab, servers=(pg1, pg2), rate=20, rejoin="manual")
    pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    lab.monitor.failoverd("rejoin", "pg1", "--yes", "--no-wait", check=False)
    given_up = "pg1 could not rejoin: pg2 does not accept a replication connection"
    cluster.wait_until(
        lambda: given_up in cluster.status()["nodes"]["pg1"]["job_detail"],
        240,
        "the rejoin has failed",
    )
    for _ in range(14):
        fill(pg2, 50)
        pg2.sql("checkpoint")
