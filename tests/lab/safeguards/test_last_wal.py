"""A primary that shuts down or loses its disk hands over its last WAL, and does so in time."""

import time

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.operators.safeguards import has_loaded_table, load_table

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

WAL_BYTES, RECORD_BYTES = 100_000_000, 1_000_000


def test_shutdown_of_the_host_sends_all_wal_to_a_lagging_standby(lab):
    """A clean shutdown would take about 20 s. The fence interrupts it, and a salvage follows."""
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    lab.network.limit_rate(primary, standby, "8mbit")
    load_table(primary, megabytes=25)
    time.sleep(4)

    logged = len(primary.server_log_text)
    cluster.shut_down(primary)
    assert "LOG:  database system is shut down" in primary.server_log_text[logged:]
    cluster.wait_for_writes()
    cluster.assert_nothing_lost()
    assert has_loaded_table(cluster.primary)


def test_no_commit_is_lost_when_the_primarys_disk_turns_read_only(lab):
    cluster = InstalledCluster.build(lab, kind=DebianServer.on("ext4"))
    primary, (standby,) = cluster.primary, cluster.standbys
    lab.network.limit_rate(primary, standby, "8mbit")
    load_table(primary, megabytes=10)
    time.sleep(3)

    primary.data_disk.cause_error()
    cluster.wait_until(lambda: primary.postmaster is None, 60, "PostgreSQL panics and exits")
    cluster.wait_for_writes(75)
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()
    assert has_loaded_table(cluster.primary)


def test_full_disk_during_the_cooldown_causes_a_timely_failover(lab):
    """The restart that is tried first reads the last record, for which pg_waldump prints 3 MB."""
    cluster = InstalledCluster.build(lab, settings={"rejoin_delay": "0s"})
    cluster.kill_postmasters(cluster.primary)
    cluster.wait_until_protected()
    primary = cluster.primary

    primary.data_disk.fill()
    primary.run(["sh", "-c", "cat /dev/zero >/var/lib/postgresql/dump"], check=False)
    write_wal = (
        f"select count(pg_logical_emit_message(true, 'x', repeat('x', {RECORD_BYTES})))"
        f" from (select generate_series(1, {WAL_BYTES // RECORD_BYTES})) n"
    )
    primary.run(["psql", "-X", "-c", write_wal], user="postgres", check=False)
    cluster.wait_until(lambda: primary.postmaster is None, 30, "PostgreSQL panics and exits")

    cluster.wait_for_writes(40)
    cluster.assert_never_two_primaries()
