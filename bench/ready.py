"""Waits until a synchronous cluster would handle the next fault at its usual speed."""

from bench import patroni
from tests.lab.harness.clusters.booted import HAS_SYNCHRONOUS_STANDBY, RECOVERY_S, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster


def wait_until_ready(cluster: BootedCluster) -> None:
    if isinstance(cluster, InstalledCluster):
        cluster.monitor.failoverd("ack", check=False)
        cluster.wait_until(
            lambda: not cluster.status()["switchover_obstacles"],
            RECOVERY_S,
            "the standby could take over",
        )
        cluster.wait_for_short_lease()
    else:
        cluster.wait_until_recovered()
        cluster.primary.wait_for_sql(HAS_SYNCHRONOUS_STANDBY, "t", RECOVERY_S)
        cluster.wait_until(
            lambda: patroni.answers(cluster.standbys[0], "/sync"), RECOVERY_S, "it is published"
        )
        cluster.sync()  # A power cut must not tear the configuration that it has rewritten.
