"""A cluster comes back by itself, however its hosts are rebooted one after another or together."""

import itertools
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import Shutdown
from tests.lab.unattended.scenarios import measure
from tests.lab.unattended.shutdowns import assert_handed_over, assert_recovers, wait_until_booted

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

OFFSETS_S = (0, 0.4, 0, 1, 2.5, 0.2)
"""The time between two hosts' shutdowns, for each of the six orders."""


@pytest.mark.parametrize(
    "layout", [{}, {"keeper": True}, {"standbys": 2}], ids=["pair", "keeper", "two_standbys"]
)
def test_every_host_is_rebooted_in_turn_without_a_command(lab, layout):
    """Like a patching tool, go on to the next host as soon as the last one has booted."""
    cluster = InstalledCluster.build(lab, **layout)
    for hosts in (cluster.hosts, cluster.hosts[::-1]):
        since = time.time()
        for host in hosts:
            cluster.reboot(host, Shutdown.SCHEDULED_NOW)
            wait_until_booted(cluster, host)
        assert_recovers(cluster)
        print([host.name for host in hosts], measure(cluster, since))  # noqa: T201
        assert not cluster.status()["cooldown_remaining_s"]


@pytest.mark.parametrize("keeper", [False, True], ids=["asynchronous", "keeper"])
def test_new_primary_is_shut_down_before_the_old_one_has_rejoined(lab, keeper):
    cluster = InstalledCluster.build(lab, keeper=keeper)
    for moment in ("off", "booting", "rejoining"):
        old, (new,), since = cluster.primary, cluster.standbys, time.time()
        cluster.shut_down(old)
        assert_handed_over(cluster, old, since)
        if moment != "off":
            cluster.power_on(old)
        if moment == "rejoining":
            cluster.wait_until(
                lambda old=old: cluster.status()["nodes"][old.name]["job"] != "quarantined",
                RECOVERY_S,
                "the rejoin has begun",
            )
        cluster.shut_down(new)
        cluster.power_on(old)
        time.sleep(10)  # The old primary is alone for long enough to be a temptation.
        cluster.power_on(new)
        assert_recovers(cluster)
        print(moment, measure(cluster, since))  # noqa: T201


@pytest.mark.parametrize(
    ("keeper", "numbers"), [(False, (0, 3, 4)), (True, (1, 2, 5))], ids=["asynchronous", "keeper"]
)
def test_all_hosts_are_shut_down_together_in_any_order(lab, keeper, numbers):
    """Each layout gets three of the orders, in which any two hosts occur both ways round."""
    cluster = InstalledCluster.build(lab, keeper=keeper)
    orders = list(itertools.permutations(("primary", "standby", "monitor")))
    for number in numbers:
        order, offset_s = orders[number], OFFSETS_S[number]
        roles = {
            "primary": cluster.primary,
            "standby": cluster.standbys[0],
            "monitor": cluster.monitor,
        }
        hosts = [roles[role] for role in order]
        print(order, offset_s, end=": ")  # noqa: T201
        for host in hosts:
            cluster.begin_shutdown(host)
            time.sleep(offset_s)
        cluster.finish_shutdown(*hosts)
        booted_at = time.time()
        for host in hosts[::-1] if number % 2 else hosts:
            cluster.power_on(host)
            time.sleep(offset_s)
        assert_recovers(cluster)
        print(f"protected after {time.time() - booted_at:.1f} s")  # noqa: T201


def test_primary_that_is_lost_during_a_reboot_is_replaced_although_a_third_host_is_off(lab):
    cluster = InstalledCluster.build(lab, standbys=2, keeper=True)
    primary, (rebooted, off) = cluster.primary, cluster.standbys

    def named() -> str:
        return primary.sql("show synchronous_standby_names")

    cluster.shut_down(off)
    cluster.wait_until(
        lambda: off.name not in named(), RECOVERY_S, "commits do not wait for the host that is off"
    )
    cluster.shut_down(rebooted)
    cluster.assert_holds(lambda: off.name not in named(), 8, "it is not named again")
    cluster.power_off(primary)
    cluster.power_on(rebooted)
    # Without a standby, the dead-man switch was disarmed.
    cluster.wait_until(
        lambda: "confirm-fenced" in str(cluster.status()["next_steps"]),
        RECOVERY_S,
        "a proof is needed",
    )
    cluster.wait_until(
        lambda: cluster.status()["nodes"][rebooted.name]["role"] == "standby",
        RECOVERY_S,
        "it has booted",
    )
    cluster.monitor.failoverd("confirm-fenced", primary.name, "--yes", "--reason", "powered off")
    cluster.wait_until(
        lambda: cluster.primary is rebooted, RECOVERY_S, "the rebooted standby takes over"
    )
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


def test_temporary_table_does_not_hold_up_a_shutdown_without_receivers(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    primary, (standby,) = cluster.primary, cluster.standbys
    primary.sql("create unlogged table cache as select 1")
    psql = [f"{primary.bin_dir}/psql", "-XqAt", "-c", "create temporary table scratch ()"]
    session = primary.spawn(
        [*psql, "-c", "select 1", "-c", "select pg_sleep(900)"], user="postgres"
    )
    assert session.stdout.readline() == "1\n"
    for host in (cluster.monitor, standby):
        cluster.begin_shutdown(host)
    cluster.finish_shutdown(cluster.monitor, standby)
    cluster.begin_shutdown(primary)
    session.communicate(timeout=RECOVERY_S)  # The host cannot halt until its process is reaped.
    cluster.finish_shutdown(primary)
    cluster.power_on(*cluster.hosts)
    assert_recovers(cluster)
    assert primary.sql("table cache") == "1"


def test_history_shows_a_reboot_of_all_hosts_that_ended_before_the_daemon_was_back(lab):
    cluster = InstalledCluster.build(lab)
    primary, (standby,) = cluster.primary, cluster.standbys
    for host in (cluster.monitor, primary, standby):
        cluster.begin_shutdown(host)
    cluster.finish_shutdown(*cluster.hosts)
    cluster.power_on(primary, standby)
    cluster.wait_for_writes()
    cluster.power_on(cluster.monitor)
    assert_recovers(cluster)
    assert "writes were down on pg1" in cluster.monitor.failoverd("history").stdout


def test_standby_that_is_shut_down_just_after_its_primary_has_every_commit(lab):
    cluster = InstalledCluster.build(lab)
    cluster.reconfigure({"failover": {"mode": "manual"}})
    cluster.wait_until(
        lambda: cluster.status()["mode"] == "manual", RECOVERY_S, "the mode is manual"
    )
    primary, standby = cluster.primary, cluster.standbys[0]
    for host in (primary, standby):
        cluster.begin_shutdown(host)
    cluster.finish_shutdown(primary, standby)
    cluster.power_on(standby)
    wait_until_booted(cluster, standby)
    cluster.wait_until(
        lambda: standby.sql("select 1") == "1", RECOVERY_S, "the standby has started"
    )
    assert not cluster.ledger.lost_on(standby)
