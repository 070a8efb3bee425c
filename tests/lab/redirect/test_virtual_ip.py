"""An application that connects to a virtual IP address follows real failovers."""

import re

import pytest

from tests.lab.harness.clusters.redirected import (
    Way,
    all_lead_to,
    coming_by,
    wait_for_new_primary,
    wait_for_timeline,
    went_on,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

ADDRESS = "192.0.2.100"
TARGET = {"virtual_ip": {"address": f"{ADDRESS}/24", "interface": "eth0"}}
RIGHTS = f"""Defaults !use_pty
postgres ALL=(root) NOPASSWD: /usr/sbin/ip addr add {ADDRESS}/24 dev eth0
postgres ALL=(root) NOPASSWD: /usr/sbin/ip addr del {ADDRESS}/24 dev eth0
postgres ALL=(root) NOPASSWD: /usr/bin/arping *
"""


def grant(lab, rights):
    for host in lab.servers:
        host.run(["sh", "-c", "cat >/etc/sudoers.d/failoverd"], input=rights)
        host.run(["chmod", "440", "/etc/sudoers.d/failoverd"])


def through_virtual_ip(lab, *, there_already="", rights=RIGHTS, **sections):
    def prepare(lab):
        grant(lab, rights)
        if there_already:
            lab.servers[0].run_in_network(["ip", "addr", "add", there_already, "dev", "eth0"])

    return coming_by(lab, Way("address", ADDRESS), [TARGET], prepare=prepare, **sections)


def has_address(host) -> bool:
    return f"inet {ADDRESS}/" in host.run_in_network(["ip", "-4", "addr", "show", "eth0"])


@pytest.mark.campaign
def test_application_using_virtual_ip_follows_failover(lab):
    """The client's ARP cache points at the old host until the new one announces the address."""
    cluster = through_virtual_ip(lab)
    assert has_address(cluster.pg1)
    cluster.pg1.kill9_postmaster()
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    assert has_address(cluster.pg2)
    assert not has_address(cluster.pg1)
    went_on(cluster)
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "[x] Applications were redirected: virtual_ip: 192.0.2.100/24 is on pg2" in report


@pytest.mark.campaign
def test_address_is_not_added_while_old_host_keeps_it(lab):
    cluster = through_virtual_ip(lab, limits={"redirect": "3s"})
    cluster.pg1.run(["sh", "-c", "cat >/etc/sudoers.d/failoverd"], input="")
    cluster.pg1.kill9_postmaster()
    wait_for_new_primary(cluster)
    assert has_address(cluster.pg1)
    assert not has_address(cluster.pg2)
    assert "from pg1: 192.0.2.100/24 is still on the interface" in cluster.daemon.log_text
    cluster.pg1.run(["sh", "-c", "cat >/etc/sudoers.d/failoverd"], input=RIGHTS)
    wait_for_timeline(cluster.ledger, 2, cluster, 40)
    assert has_address(cluster.pg2)
    assert not has_address(cluster.pg1)
    went_on(cluster)


@pytest.mark.campaign
def test_address_is_added_only_when_unreachable_old_host_stops_answering_arp(lab):
    """The old host's server is down and its SSH port is blocked, but it still has the address."""
    cluster = through_virtual_ip(lab, limits={"redirect": "3s"})
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(
        lambda: "pg2 is now the primary" in cluster.daemon.log_text, 20, "it is confirmed"
    )
    lab.drop(lab.monitor, cluster.pg1, port=22)
    cluster.pg1.run_in_network(["ip", "addr", "replace", f"{ADDRESS}/24", "dev", "eth0"])
    cluster.pg2.run_in_network(["ip", "addr", "flush", "to", f"{ADDRESS}/32"])
    cluster.wait_until(
        lambda: "another host on this network is using 192.0.2.100" in cluster.daemon.log_text,
        60,
        "it is refused",
    )
    assert not has_address(cluster.pg2)
    lab.link_down(cluster.pg1)
    wait_until(lambda: has_address(cluster.pg2), 60, "pg2 has the address")
    wait_for_timeline(cluster.ledger, 2, cluster, 40)
    assert has_address(cluster.pg1)
    lab.heal()
    wait_until(lambda: not has_address(cluster.pg1), 15, "the address is removed from pg1")
    assert has_address(cluster.pg2)
    cluster.ledger.wait_for()
    cluster.assert_nothing_lost(cluster.pg2, enough=100)


@pytest.mark.campaign
def test_removed_address_is_restored(lab):
    cluster = through_virtual_ip(lab)
    cluster.pg1.run_in_network(["ip", "addr", "del", f"{ADDRESS}/24", "dev", "eth0"])
    cluster.wait_until(lambda: has_address(cluster.pg1), 45, "the address is restored")
    assert "no longer points at pg1: 192.0.2.100/24 is on no host" in cluster.daemon.log_text
    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 15, "the target points at pg1")
    cluster.ledger.wait_for(100)


@pytest.mark.campaign
def test_address_with_other_prefix_length_is_removed_from_old_host(lab):
    rights = RIGHTS.replace(f"{ADDRESS}/24", "*")
    cluster = through_virtual_ip(lab, there_already=f"{ADDRESS}/32", rights=rights)
    cluster.pg1.kill9_postmaster()
    wait_for_new_primary(cluster)
    cluster.wait_until(lambda: all_lead_to(lab, "pg2"), 60, "the target points at pg2")
    assert not has_address(cluster.pg1)
    output = lab.monitor.run(["arping", "-c", "5", "-b", "-I", "eth0", ADDRESS], check=False).stdout
    assert len(set(re.findall(r"\[([0-9A-Fa-f:]+)\]", output))) == 1, output


@pytest.mark.campaign
def test_address_is_removed_during_a_hold(lab):
    cluster = through_virtual_ip(lab)
    output = lab.monitor.failoverd("maintenance", "on", "pg1", "--restore").stdout
    assert "virtual_ip holds applications back" in output
    assert not has_address(cluster.pg1)
    assert not cluster.ledger.lost_on(cluster.pg2)
    lab.monitor.failoverd("maintenance", "off")
    wait_until(lambda: has_address(cluster.pg1), 10, "the address is back")


@pytest.mark.campaign
def test_address_moves_while_a_third_host_is_silent(lab):
    """The wait for that host outlasts the time for which the others' probes justify an action."""

    def prepare(lab):
        lab.database_host("pg3", "192.0.2.13").clone_from(lab.servers[0], slot="pg3")
        grant(lab, RIGHTS)

    cluster = coming_by(lab, Way("address", ADDRESS), [TARGET], prepare=prepare)
    lab.part(lab.monitor, lab.servers[2])
    cluster.pg1.kill9_postmaster()
    wait_for_timeline(cluster.ledger, 2, cluster, 40)
    assert (has_address(cluster.pg1), has_address(cluster.pg2)) == (False, True)


@pytest.mark.campaign
def test_arp_probe_for_a_lost_host_ends_before_the_promotion(lab):
    cluster = through_virtual_ip(lab)
    cluster.wait_until(
        lambda: cluster.status()["dead_man"]["armed"], 30, "the dead-man switch is armed"
    )
    lab.link_down(cluster.pg1)
    cluster.wait_until(
        lambda: "pg2 is now the primary" in cluster.daemon.log_text, 60, "it is confirmed"
    )
    cluster.wait_until(
        lambda: has_address(cluster.pg2), 1.8, "the address is added sooner than an ARP probe takes"
    )
    wait_for_timeline(cluster.ledger, 2, cluster)
