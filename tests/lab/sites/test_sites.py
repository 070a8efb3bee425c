"""Failovers within and between sites that are 40 ms apart, on hosts that really boot."""

import shlex
import time

import pytest

from failoverd.core.facts.dead_man import HOLD_S
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.sites import (
    AUTOMATIC,
    EAST,
    NORTH,
    ROUND_TRIP_MS,
    TWO_AND_TWO,
    WEST,
    in_sites,
    recommended,
)
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.powered import PoweredHost

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

OTHER_SITE = {"synchronous": "managed", "synchronous_from": "other_site"}
CUT_S = 2 * HOLD_S
"""Well beyond the time after which a lease that the daemon does not renew is released."""


def status(cluster) -> str:
    return cluster.monitor.failoverd_output("status")


def wait_for_status(cluster, words: str) -> str:
    return cluster.wait_until(
        lambda: words in (text := status(cluster)) and text, RECOVERY_S, f"it says {words!r}"
    )


def wait_until_every_site_is_covered(cluster) -> None:
    cluster.wait_until(
        lambda: all(s["survived"] for s in cluster.status()["sites"].values()),
        RECOVERY_S,
        "covered",
    )


def awaited(server) -> str:
    return server.sql("show synchronous_standby_names")


def test_local_standby_takes_over_with_the_wal_of_a_remote_one(lab):
    cluster = in_sites(lab, (EAST, EAST, WEST), EAST, OTHER_SITE)
    pg1, pg2, _ = cluster.servers
    lag = "select max(extract(epoch from flush_lag)) * 1000 from pg_stat_replication"
    assert float(pg1.sql(lag)) >= ROUND_TRIP_MS
    hold_back(pg1, pg2)
    fill(pg1, 2)
    cluster.wait_for_writes()
    cluster.power_off(pg1)
    cluster.wait_until_recovered()
    assert cluster.primary is pg2
    cluster.assert_nothing_lost()
    assert any("copied from pg3" in record["event"] for record in cluster.log_records())


def test_primary_without_local_standby_is_restarted_unless_it_may_leave_its_site(lab):
    cluster = in_sites(lab, (EAST, WEST), NORTH, AUTOMATIC)
    pg1, pg2 = cluster.servers
    cluster.reconfigure({"failover": {"across_sites": "manual"}})
    wait_for_status(cluster, "If site east were lost, pg2 could take over on your command")
    cluster.kill_postmasters(pg1)
    cluster.wait_until_recovered()
    assert cluster.promotions() == []

    cluster.reconfigure(AUTOMATIC)
    wait_for_status(cluster, "If site east were lost, pg2 would take over")
    cluster.kill_postmasters(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.assert_never_two_primaries()


@pytest.mark.parametrize("own_site", [EAST, WEST])
def test_cut_link_promotes_and_stops_nothing(lab, own_site):
    cluster = in_sites(lab, TWO_AND_TWO, own_site, AUTOMATIC)
    pg1 = cluster.servers[0]
    postmaster = pg1.postmaster.outer_pid
    with lab.network.site_cut_off(WEST):
        cluster.assert_holds(
            lambda: cluster.ledger.commits_since(time.time() - 5), CUT_S, "pg1 commits"
        )
        if own_site == EAST:
            refusal = cluster.monitor.failoverd(
                "confirm-fenced", "--site", EAST, "--reason", "off", "--yes", check=False
            )
            assert "site east is not off: pg1 and pg2 respond" in refusal.stderr
    cluster.wait_until_protected()
    assert (cluster.promotions(), pg1.postmaster.outer_pid) == ([], postmaster)


@pytest.mark.parametrize("first", ["pg1", "pg2"])
def test_printed_command_recovers_from_a_lost_site_which_then_rejoins(lab, first):
    cluster = in_sites(lab, TWO_AND_TWO, WEST, OTHER_SITE)
    pg1, pg2, *_ = cluster.servers
    assert "could take over on your command, with every synchronous commit" in status(cluster)
    with lab.network.site_cut_off(WEST):
        fill(pg1, 1)  # This puts both nodes beyond the fork.
        pg2.wait_for_sql("select count(*) > 0 from pg_class where relname = 'filling'", "t")
        cluster.power_off(pg1, pg2)
    wait_for_status(cluster, "failoverd confirm-fenced --site east")
    _, *command = shlex.split(cluster.status()["blocked"]["command"])
    assert "--overrule-synchronous" not in command
    cluster.monitor.failoverd(*command, "--yes", timeout_s=120)
    cluster.wait_until_recovered()
    wait_for_status(cluster, "Commits do not wait for another site")

    cluster.power_on(cluster.server(first))
    cluster.wait_until(
        lambda: cluster.status()["nodes"][first]["job"] != "owed_guard", RECOVERY_S, "it is reached"
    )
    cluster.power_on(pg1, pg2)
    cluster.wait_until_protected(300)
    cluster.wait_until(
        lambda: awaited(cluster.primary) == 'ANY 1 ("pg1", "pg2")', RECOVERY_S, "east acknowledges"
    )
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


def test_recommended_layout_survives_the_loss_of_any_site(lab):
    cluster = recommended(lab)
    wait_until_every_site_is_covered(cluster)
    check = cluster.monitor.failoverd("check", timeout_s=60).stdout
    assert "If site north were lost, pg1 would continue. failoverd would be lost too." in check
    for site in (NORTH, WEST, EAST):
        wait_until_every_site_is_covered(cluster)
        (lost,) = (host for host in cluster.hosts if cluster.places[host.name] == site)
        cluster.power_off(lost)
        time.sleep(15)  # The lease would have expired by now.
        cluster.wait_for_writes()
        assert cluster.primary.name == ("pg2" if site == EAST else "pg1")
        cluster.power_on(lost)
        cluster.wait_until_protected(200)
        cluster.assert_nothing_lost()
        cluster.assert_never_two_primaries()


def test_site_that_is_lost_after_its_link_flapped_is_replaced(lab):
    cluster = recommended(lab)
    pg1, pg2 = cluster.servers
    wait_until_every_site_is_covered(cluster)
    for _ in range(8):
        lab.network.isolate(pg1, [pg2, cluster.monitor])
        time.sleep(3)
        cluster.heal()
        time.sleep(3)
        # Choose the worst flap to be the last one.
        if cluster.primary is pg2 or not cluster.status()["dead_man"]["armed"]:
            break
    assert_survives_loss_of(cluster, pg1, 45)


def test_site_that_is_lost_a_minute_after_its_link_to_failoverd_is_replaced(lab):
    cluster = recommended(lab)
    pg1 = cluster.servers[0]
    lab.network.part(pg1, cluster.monitor)
    time.sleep(65)
    cluster.wait_for_writes()
    assert_survives_loss_of(cluster, pg1, 30)


def assert_survives_loss_of(cluster, server, within_s):
    cluster.power_off(server)
    lost_at = time.time() + 1
    cluster.wait_until(lambda: cluster.ledger.commits_since(lost_at), within_s, "commits resume")
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


def test_isolated_site_stops_and_is_replaced(lab):
    cluster = recommended(lab)
    pg1, pg2 = cluster.servers
    cluster.isolate(pg1)
    cluster.wait_until(lambda: cluster.primary is pg2, RECOVERY_S, "pg2 takes over")
    cluster.heal()
    cluster.wait_until_protected(200)
    cluster.assert_nothing_lost()
    cluster.assert_never_two_primaries()


ADDRESSES = {EAST: "192.0.2.100", WEST: "192.0.2.101"}


def holders(cluster) -> dict[str, list[str]]:
    shown = {s.name: s.run_in_network(["ip", "-4", "addr", "show"]) for s in cluster.servers}
    return {site: [n for n in shown if f"{at}/" in shown[n]] for site, at in ADDRESSES.items()}


def test_switchover_moves_receivers_and_addresses_to_a_site_and_back(lab, monkeypatch):
    monkeypatch.setattr(PoweredHost, "container_options", ("--capability=CAP_NET_ADMIN",))
    cluster = in_sites(lab, (EAST, WEST, WEST), NORTH, OTHER_SITE | AUTOMATIC)
    rights = "postgres ALL=(root) NOPASSWD: /usr/sbin/ip addr *, /usr/bin/arping *\n"
    for server in cluster.servers:
        server.run(["sh", "-c", "umask 337; cat >/etc/sudoers.d/addresses"], input=rights)
    targets = [
        {"name": site, "site": site, "virtual_ip": {"address": f"{at}/24", "interface": "eth0"}}
        for site, at in ADDRESSES.items()
    ]
    cluster.reconfigure({"redirect": targets})
    setup = cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=300)
    lab.add_evidence(lambda: f"--- the second setup\n{setup.stdout}{setup.stderr}")
    cluster.wait_until(
        lambda: holders(cluster) == {EAST: ["pg1"], WEST: []}, RECOVERY_S, "pg1 has its address"
    )

    cluster.monitor.failoverd("switchover", "--site", WEST, "--yes", timeout_s=200)
    cluster.wait_until_protected()
    assert holders(cluster) == {EAST: [], WEST: [cluster.primary.name]}
    cluster.wait_until(
        lambda: awaited(cluster.primary) == 'ANY 1 ("pg1")', RECOVERY_S, "east acknowledges"
    )
    wait_for_status(cluster, "All is well")

    cluster.monitor.failoverd("switchover", "--site", EAST, "--yes", timeout_s=200)
    cluster.wait_until_protected()
    assert holders(cluster) == {EAST: ["pg1"], WEST: []}
    cluster.wait_until(
        lambda: awaited(cluster.primary) == 'ANY 1 ("pg2", "pg3")', RECOVERY_S, "west acknowledges"
    )
    cluster.assert_nothing_lost()

    cluster.monitor.failoverd("rebuild", "pg3", "--yes", timeout_s=300)
    assert "BACKUP FROM: standby" in cluster.server("pg3").sql(
        "select pg_read_file('backup_label.old')"
    )


def test_added_node_is_copied_within_its_site(lab):
    cluster = in_sites(lab, (EAST, WEST, WEST), NORTH, AUTOMATIC)
    pg3 = cluster.server("pg3")
    data_dir = pg3.sql("show data_directory")
    cluster.monitor.failoverd("remove", "pg3", "--yes", timeout_s=120)
    pg3.systemctl("stop", pg3.service)
    pg3.run(["find", data_dir, "-mindepth", "1", "-delete"])
    cluster.monitor.failoverd("add", "pg3", "--site", WEST, "--yes", timeout_s=180)
    assert "BACKUP FROM: standby" in pg3.sql("select pg_read_file('backup_label.old')")
    cluster.wait_until_recovered()
    assert cluster.status()["nodes"]["pg3"]["site"] == WEST
