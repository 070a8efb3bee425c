"""Even without a keeper, the old primary needs the WAL since the promotion to rejoin."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]


def test_new_primary_retains_the_first_segment_of_its_timeline(lab):
    # As in the README, setup builds the standby.
    cluster = InstalledCluster.build(
        lab, create=lambda cluster: cluster.create_cluster(with_standbys=False)
    )
    pg1, pg2 = cluster.servers

    cluster.power_off(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.wait_until(
        lambda: "checkpoint done" in cluster.monitor.log_text,
        RECOVERY_S,
        "failoverd has created the new primary's slots",
    )
    fork = (pg2.data / "pg_wal/00000002.history").read_text().split()[1]
    needed = pg2.sql(f"select pg_walfile_name('{fork}'::pg_lsn + 1)")

    for _ in range(2):
        cluster.wait_for_writes()
        pg2.sql("select pg_switch_wal(); checkpoint")

    slots = pg2.sql("select slot_name, restart_lsn from pg_replication_slots")
    assert (pg2.data / "pg_wal" / needed).exists(), (
        f"pg2 has removed {needed}, which pg1 needs after a rewind. Slots: {slots!r},"
        f" wal_keep_size: {pg2.sql('show wal_keep_size')}"
    )
