"""The short lease of a synchronous primary neither outlasts a promotion nor ends a session."""

import random
import time

import pytest

from tests.lab.harness.clusters.installed import HAS_HOLD, InstalledCluster
from tests.lab.harness.hosts.server import APPLICATION_ROLE
from tests.lab.harness.operators.rolling_restart import gaps

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

COUNT_PGBENCH = "select count(*) from pg_stat_activity where application_name = 'pgbench'"
SUSPENDED = "has vouched for it in time"


@pytest.fixture
def cluster(lab):
    cluster = InstalledCluster.build(lab, defaults=True)
    cluster.wait_for_short_lease()
    return cluster


def is_armed(cluster):
    return cluster.status()["dead_man"]["armed"]


def watcher_log(server):
    return server.run(["journalctl", "--no-pager", "-o", "short-precise", "-u", "*watch*"]).stdout


def cut_off(cluster, server):
    others = [host for host in cluster.hosts if host is not server]
    cluster.lab.network.isolate(server, others)


def assert_replaced_before_promotion(cluster, local, standby):
    cluster.wait_until(cluster.promotions, 60, "the standby is asked to promote")
    cluster.ledger.wait_for_node(standby.name, 60)
    time.sleep(5)  # The local client keeps trying.
    ((promoted_at, _),) = cluster.promotions()
    assert local.commits[-1].at < promoted_at, "two primaries"
    assert not cluster.lost_commits(cluster.ledger)
    return promoted_at


def test_isolated_primary_answers_no_local_client_after_the_promotion_request(lab, cluster):
    primary, (standby,) = cluster.primary, cluster.standbys
    local = lab.start_local_ledger(primary)
    eager = lab.app.start_ledger(cluster.servers, on_every_node=True, rate=50)
    cluster.isolate(primary)
    promoted_at = assert_replaced_before_promotion(cluster, local, standby)
    last, first = (
        choose(commit.at for commit in eager.commits if commit.node == server.name)
        for choose, server in ((max, primary), (min, standby))
    )
    print(f"outage {first - last:.2f} s, silent {promoted_at - local.commits[-1].at:.2f} s before")  # noqa: T201
    assert SUSPENDED in watcher_log(primary)
    assert "held=True" in cluster.monitor.failoverd("report", "--full").stdout


def test_proof_waits_for_a_witness_that_has_granted_time(lab, cluster):
    primary, (standby,) = cluster.primary, cluster.standbys
    local = lab.start_local_ledger(primary)
    lab.part(primary, cluster.monitor)
    standby.wait_for_sql(HAS_HOLD, "0", 20)
    time.sleep(random.uniform(0, 8))
    lab.drop(standby, primary, port=5432)  # The primary still asks its witness.
    assert_replaced_before_promotion(cluster, local, standby)


def test_cuts_of_two_seconds_end_no_session(lab, cluster):
    primary = cluster.primary
    local = lab.start_local_ledger(primary)
    for _ in range(8):
        cut_off(cluster, primary)
        time.sleep(2)
        cluster.heal()
        time.sleep(random.uniform(6, 8))
    assert (gaps(local), cluster.promotions()) == (0, [])


def test_outage_of_the_whole_network_only_pauses_the_primary(lab, cluster):
    primary, (standby,) = cluster.primary, cluster.standbys
    local = lab.start_local_ledger(primary)
    lab.part(cluster.monitor, standby)
    cut_off(cluster, primary)
    cluster.wait_until(lambda: SUSPENDED in watcher_log(primary), 20, "the server is suspended")
    cluster.heal()
    local.wait_for(100, 30)
    assert (gaps(local), cluster.promotions()) == (0, [])


def test_restart_and_loss_of_the_daemon_do_not_pause_the_primary(lab, cluster):
    primary = cluster.primary
    local = lab.start_local_ledger(primary)
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.wait_for_short_lease()
    cluster.power_off(cluster.monitor)
    time.sleep(15)
    assert gaps(local) == 0
    assert "suspended" not in watcher_log(primary)


def test_host_is_replaced_after_a_long_cut_from_its_standby(lab, cluster):
    primary, (standby,) = cluster.primary, cluster.standbys
    local = lab.start_local_ledger(primary)
    lab.part(primary, standby)
    cluster.assert_holds(lambda: is_armed(cluster), 80, "the switch stays armed")
    cluster.monitor.systemctl("restart", "failoverd")
    time.sleep(10)
    assert (gaps(local), is_armed(cluster)) == (0, True)
    cluster.power_off(primary)
    assert_replaced_before_promotion(cluster, local, standby)


def test_primary_behind_a_flapping_link_is_replaced(lab, cluster):
    primary, (standby,) = cluster.primary, cluster.standbys
    local = lab.start_local_ledger(primary)
    for _ in range(4):
        cut_off(cluster, primary)
        time.sleep(6)
        if cluster.promotions():
            break
        cluster.heal()
        time.sleep(2)
    assert cluster.promotions()
    cluster.heal()
    assert_replaced_before_promotion(cluster, local, standby)


def test_saturated_primary_with_a_twentieth_of_a_core_stays_protected(lab, cluster):
    primary, (standby,) = cluster.primary, cluster.standbys
    target = f"host={primary.address} user={APPLICATION_ROLE} dbname=postgres"
    primary.sql(f"grant create on schema public to {APPLICATION_ROLE}")
    cluster.monitor.run(["pgbench", "-i", "-q", target], timeout_s=120)
    load = cluster.monitor.spawn(["pgbench", "-n", "-N", "-c16", "-T90", target])
    primary.wait_for_sql(COUNT_PGBENCH, "16")
    primary.limit_cpu(0.05)
    cluster.assert_holds(lambda: is_armed(cluster), 80, "the switch stays armed")
    primary.limit_cpu(None)
    load.communicate(timeout=60)
    assert load.returncode == 0, "a session of pgbench has ended"
    cluster.power_off(primary)
    cluster.wait_until(cluster.promotions, 60, "the standby is asked to promote")
    cluster.ledger.wait_for_node(standby.name, 60)
    assert not cluster.lost_commits(cluster.ledger)
