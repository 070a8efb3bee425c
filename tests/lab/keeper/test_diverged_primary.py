"""A diverged old primary acknowledges none of its successor's commits (rule 5m)."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.debian import ETC

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.systemd, pytest.mark.timeout(900)]

EIGHT_MEGABYTES = "select pg_logical_emit_message(true, 'test', repeat('x', 8 << 20))"


def test_isolated_primary_acknowledges_nothing_after_its_predecessor_has_connected(lab):
    cluster = InstalledCluster.build(lab, defaults=True)
    pg1, pg2 = cluster.servers
    # As a former standby, pg2 keeps the address of pg1 in its settings.
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until_protected()
    pg2.sql("select pg_switch_wal()")
    cluster.wait_for_writes()
    for host in (pg1, cluster.monitor):
        lab.part(pg2, host)
    pg2.sql(f"set synchronous_commit = local; {EIGHT_MEGABYTES}")
    pg2.sql("checkpoint")  # Its rejoin then waits for `rejoin_delay`.
    cluster.power_off(pg2)
    cluster.wait_until(lambda: cluster.primary is pg1, RECOVERY_S, "pg1 is the primary")
    cluster.heal()
    cluster.power_on(pg2)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["job"] == "quarantined", RECOVERY_S, "it is fenced"
    )
    start = [f"{pg2.bin_dir}/pg_ctl", "-D", ETC, "-l", pg2.server_log, "start"]
    pg2.run(start, user="postgres")
    cluster.wait_until(lambda: "forked off" in pg2.server_log_text, RECOVERY_S, "pg2 has connected")
    cluster.wait_until_protected(200)

    cluster.isolate(pg1)
    cluster.wait_until(lambda: not pg2.in_recovery, RECOVERY_S, "pg2 is promoted")
    assert not any(client.lost_on(pg2) for client in cluster.clients)
