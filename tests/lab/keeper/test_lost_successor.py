"""The new primary is lost for good before the old one has streamed from it."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(400)]

TIMELINE = "select substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)::int"
AT_ONCE = ("--yes", "--no-wait")
CONFIRM = ("confirm-fenced", "pg2", "--reason", "its host is dead", *AT_ONCE)


def lose_successor(cluster):
    """Cut pg2's power after it has taken over and written, and start pg1 as a standby."""
    pg1, pg2 = cluster.servers
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 has taken over")
    cluster.wait_until(
        lambda: cluster.status()["state"] == "watching", RECOVERY_S, "the failover has ended"
    )
    # Until a probe has shown the guarantee, the loss is unknown and must be accepted.
    cluster.wait_until(
        lambda: cluster.status()["synchronous"]["in_force"], RECOVERY_S, "the guarantee is in force"
    )
    pg2.sql("select pg_switch_wal()")
    cluster.wait_for_writes()
    cluster.power_off(pg2)
    cluster.power_on(pg1)
    cluster.wait_until(
        lambda: accepts(cluster, "rejoin", "pg1", *AT_ONCE), RECOVERY_S, "pg1 is to be started"
    )


def accepts(cluster, *words) -> bool:
    return cluster.monitor.failoverd(*words, check=False).returncode == 0


@pytest.mark.campaign
def test_old_primary_takes_over_with_the_keepers_wal_of_the_next_timeline(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    pg1, pg2 = cluster.servers
    cluster.shut_down(pg1)
    lose_successor(cluster)
    cluster.wait_until(
        lambda: cluster.primary is pg1 or accepts(cluster, *CONFIRM),
        RECOVERY_S,
        "the fence is confirmed",
    )
    cluster.wait_for_writes()
    assert (cluster.primary, pg1.sql(TIMELINE)) == (pg1, "3")
    cluster.assert_nothing_lost()

    cluster.power_on(pg2)
    cluster.wait_until_protected()
    cluster.assert_never_two_primaries()


@pytest.mark.campaign
def test_old_primary_beyond_the_fork_takes_over_only_on_command_and_overwrites_nobody(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    pg1, pg2 = cluster.servers
    cluster.isolate(pg1)
    pg1.sql("set synchronous_commit = local; create table only_on_pg1 ()")
    cluster.power_off(pg1)
    cluster.heal()
    lose_successor(cluster)
    accepting = (*CONFIRM, "--accept-loss", "1GB")
    cluster.wait_until(
        lambda: "has WAL beyond" in cluster.monitor.failoverd_output(*CONFIRM),
        RECOVERY_S,
        "it is refused",
    )
    assert not accepts(cluster, *accepting)
    assert accepts(cluster, *accepting, "--overrule-synchronous")
    cluster.wait_for_writes()
    assert (cluster.primary, pg1.sql(TIMELINE)) == (pg1, "3")

    cluster.power_on(pg2)
    cluster.wait_until(
        lambda: "failoverd rejoin pg2" in cluster.monitor.failoverd_output("status"),
        RECOVERY_S,
        "advice",
    )
    with pytest.raises(AssertionError, match="not within"):
        cluster.wait_until(lambda: pg2.postmaster, 10, "pg2 rejoins without a command")
    cluster.wait_until(
        lambda: accepts(cluster, "rejoin", "pg2", *AT_ONCE), RECOVERY_S, "pg2 rejoins"
    )
    cluster.wait_until_protected()
    assert pg2.sql("select count(*) from only_on_pg1") == "0"
    cluster.assert_never_two_primaries()
