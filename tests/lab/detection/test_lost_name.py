"""A node's last known address outlives its name, on booted hosts that setup has installed.

Many private name services drop the record of a machine that is stopped or deleted.
"""

import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster, kept_asynchronous
from tests.lab.harness.faults.host_names import DOMAIN, name_servers, publish_names
from tests.lab.harness.hosts.powered import DebianServer

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(400)]

WRITES_RETURN_WITHIN_S = 45
"""A lost host whose name still resolves stops writes for about ten seconds."""

LEASE_ENDED_S = 20
CONFIRM = ("confirm-fenced", "pg1", "--reason", "the machine was deleted", "--yes")


def hang_name_server(cluster):
    """Make every host's lookups of the servers wait for a name server that drops them."""
    silent = cluster.lab.application_host("ns", "192.0.2.53")
    for host in cluster.hosts:
        cluster.lab.drop(host, silent)
        command = f"rm -f /etc/resolv.conf; echo nameserver {silent.address} >/etc/resolv.conf"
        host.run(["sh", "-c", command])
    publish_names(cluster, [], "files dns")


def install_by_name(lab, *options, standbys=1):
    """Return a protected cluster that setup has installed under host names."""
    cluster = InstalledCluster(lab, standbys, DebianServer)
    cluster.create_cluster()
    cluster.prepare_login()
    names = name_servers(cluster)
    with kept_asynchronous(cluster.servers[-1]):
        cluster.monitor.failoverd(
            "setup", "--yes", "--applications", "direct", *options, *names, timeout_s=300
        )
    cluster.start_clients()
    cluster.wait_until_protected()
    return cluster


def lose_primary_and_its_name(cluster):
    pg1, pg2 = cluster.servers
    cluster.power_off(pg1)
    publish_names(cluster, [pg2])


@pytest.mark.campaign
def test_lost_primary_is_replaced_automatically(lab):
    cluster = install_by_name(lab)
    lose_primary_and_its_name(cluster)

    cluster.wait_for_writes(WRITES_RETURN_WITHIN_S)
    assert cluster.primary.name == "pg2"
    cluster.assert_never_two_primaries()


@pytest.mark.campaign
def test_operator_can_replace_the_lost_primary(lab):
    cluster = install_by_name(lab)
    cluster.reconfigure({"failover": {"mode": "manual"}})
    lose_primary_and_its_name(cluster)
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "unreachable", RECOVERY_S, "pg1 is unreachable"
    )

    failover = ("failover", "--to", "pg2", "--yes", "--no-wait")
    cluster.monitor.failoverd(*failover)
    cluster.wait_until(
        lambda: "try again in a few seconds" not in cluster.monitor.failoverd_output(*CONFIRM),
        20,
        "pg2 has not heard from pg1 for a while",
    )

    cluster.wait_for_writes(20)
    assert cluster.primary.name == "pg2"


@pytest.mark.campaign
def test_operator_can_replace_a_lost_primary_whose_address_is_unknown(lab):
    cluster = install_by_name(lab)
    cluster.monitor.systemctl("stop", "failoverd")
    lose_primary_and_its_name(cluster)
    cluster.monitor.run(["find", "/var/lib/failoverd", "-name", "addresses.json", "-delete"])
    cluster.monitor.systemctl("start", "failoverd")
    cluster.wait_until(
        lambda: cluster.status()["diagnosis"] == "unreachable", RECOVERY_S, "pg1 is unreachable"
    )
    for command in ("status", "check"):
        assert f"the name pg1.{DOMAIN} does not resolve" in cluster.monitor.failoverd_output(
            command
        )

    # The switch was disarmed, so nothing bounds what pg1 wrote after the daemon had stopped.
    cluster.monitor.failoverd(*CONFIRM, "--accept-loss", "1GB")
    cluster.wait_for_writes(20)
    assert cluster.primary.name == "pg2"


@pytest.mark.campaign
@pytest.mark.parametrize("options", [(), ("--keeper",)], ids=["plain", "keeper"])
def test_restarted_daemon_recovers_from_a_crash_while_the_name_server_hangs(lab, options):
    cluster = install_by_name(lab, *options, standbys=1 if options else 2)
    pg1 = cluster.primary
    hang_name_server(cluster)
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.wait_until_protected()
    check = cluster.monitor.failoverd("check", check=False, timeout_s=100).stdout
    assert f"uses its last known address {pg1.address}" in check

    cluster.kill_postmasters(pg1)
    cluster.wait_for_writes(WRITES_RETURN_WITHIN_S)
    assert cluster.primary is not pg1
    cluster.wait_until_protected(240)
    cluster.assert_never_two_primaries()


@pytest.mark.campaign
def test_primary_keeps_serving_without_the_daemon_and_the_name_server(lab):
    cluster = install_by_name(lab)
    hang_name_server(cluster)
    cluster.power_off(cluster.monitor)

    with cluster.commits_flowing("the witness extends the lease", longest_wait_s=3.0):
        time.sleep(LEASE_ENDED_S)
