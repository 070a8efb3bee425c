"""Without the daemon, commits continue as long as any receiver streams."""

import time

import pytest

from failoverd.core.facts.dead_man import FIRES_WITHIN_S, TTL_S
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.keeper import IS_KEEPER

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(600)]
SETTING = "show synchronous_standby_names"
KEEPERS_SENDER = f"select pid from pg_stat_replication where {IS_KEEPER} and state = 'streaming'"


def wait_for_new_commits(cluster, after_s=1.0):
    since = time.time() + after_s
    cluster.wait_until(lambda: cluster.ledger.commits_since(since), 20, "commits continue")


@pytest.mark.campaign
def test_keeper_acknowledges_while_the_daemon_is_killed_paused_stopped_and_started(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, primary, (standby,) = cluster.monitor, cluster.primary, cluster.standbys
    sender = cluster.wait_until(
        lambda: primary.sql(KEEPERS_SENDER), RECOVERY_S, "the keeper streams"
    )

    assert monitor.status()["dead_man"]["armed"]
    monitor.run(["sh", "-c", "systemctl kill -s KILL failoverd; systemctl stop failoverd"])
    standby.systemctl("stop", standby.service)
    wait_for_new_commits(cluster, after_s=TTL_S + FIRES_WITHIN_S)
    monitor.systemctl("start", "failoverd")
    monitor.wait_for_state("watching", 60)
    assert "wait" not in monitor.failoverd("pause").stderr
    wait_for_new_commits(cluster)
    monitor.systemctl("stop", "failoverd")
    wait_for_new_commits(cluster)
    assert primary.sql(KEEPERS_SENDER) == sender

    monitor.reload_keeper()
    cluster.wait_until(
        lambda: primary.sql(KEEPERS_SENDER) not in ("", sender),
        RECOVERY_S,
        "the keeper is replaced",
    )
    wait_for_new_commits(cluster)


@pytest.mark.campaign
@pytest.mark.parametrize("is_paused", [False, True], ids=["stopped", "paused"])
def test_standby_that_returns_without_the_daemon_acknowledges_commits(lab, is_paused):
    cluster = InstalledCluster.build(lab, standbys=2, keeper=True)
    monitor, primary, (first, second) = cluster.monitor, cluster.primary, cluster.standbys
    second.systemctl("stop", second.service)
    cluster.wait_until(
        lambda: second.name not in primary.sql(SETTING), RECOVERY_S, "the standby is left out"
    )
    if is_paused:
        monitor.failoverd("pause")
        cluster.wait_until(lambda: second.name in primary.sql(SETTING), 10, "the standby is named")
        lab.link_down(monitor)
    else:
        monitor.systemctl("stop", "failoverd", "failoverd-keeper")

    second.systemctl("start", second.service)
    second.wait_until_streaming()
    first.systemctl("stop", first.service)

    wait_for_new_commits(cluster)
