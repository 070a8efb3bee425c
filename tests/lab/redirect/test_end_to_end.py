"""Redirects and the application's login are verified from the client's side, on real hosts."""

import json

import pytest

from tests.lab.harness.checks.end_to_end import (
    application,
    complaints,
    wait_for_report,
    wait_for_result,
)
from tests.lab.harness.clusters.redirected import Way, all_lead_to, coming_by, wait_for_new_primary
from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import (
    APPLICATION_PASSWORD,
    APPLICATION_ROLE,
    DATABASE,
    HBA,
    PORT,
)
from tests.lab.harness.services import balancer, name_server, pooler

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

ADDRESS = "192.0.2.100"
VIRTUAL_IP = {"virtual_ip": {"address": f"{ADDRESS}/24", "interface": "eth0"}}
SUDO = "Defaults !use_pty\npostgres ALL=(root) NOPASSWD: /usr/bin/arping"
ANY_IP_COMMAND = f"{SUDO}, /usr/sbin/ip"


def listen_on(host, addresses):
    host.configure({"listen_addresses": addresses})
    host.pg_ctl_stop()
    host.start()


def set_access_rules(host, rules):
    (host.data / "pg_hba.conf").write_text(rules)
    host.pg_ctl("reload")


@pytest.mark.campaign
def test_virtual_ip_that_postgresql_does_not_listen_on_is_reported(lab):
    """PostgreSQL binds only those listen_addresses that existed on its host when it started."""

    def prepare(lab):
        pg1, pg2 = lab.servers
        pg1.run_in_network(["ip", "addr", "add", f"{ADDRESS}/24", "dev", "eth0"])
        for host in (pg1, pg2):
            host.may_sudo(ANY_IP_COMMAND)
            listen_on(host, f"{host.address},{ADDRESS}")
        pg2.wait_until_streaming()

    cluster = coming_by(lab, Way("address", ADDRESS), [VIRTUAL_IP], prepare=prepare)
    assert "192.0.2.100:5432 reaches pg1" in wait_for_result(lab, "virtual_ip", "verified", "pg1")
    ((check, text),) = complaints(lab).items()
    assert check == ("redirect_to_node", "pg2")
    assert text.startswith("fail: virtual_ip: PostgreSQL on pg2 would not answer at 192.0.2.100")
    assert "alter system set listen_addresses" in text

    cluster.pg1.kill9_postmaster()
    wait_for_new_primary(cluster, 60)
    assert "reaches no server" in wait_for_result(lab, "virtual_ip", "failed", "pg2")
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary") == 0
    assert lab.monitor.metric("failoverd_redirect_end_to_end", result="failed") == 1
    wait_for_report(lab, "[ ] Applications were redirected")
    status = lab.monitor.failoverd("status", check=False).stdout
    assert "Through virtual_ip: FAILS end to end" in status
    assert "All is well" not in status
    assert cluster.failovers_begun() == 1


@pytest.mark.campaign
def test_name_server_with_a_stale_record_is_reported(lab):
    """The zone's second name server gets no NOTIFY, and keeps the old primary's address."""
    servers = []

    def prepare(lab):
        servers.extend(name_server.with_stale_secondary(lab, "192.0.2.11"))
        lab.monitor.private_file("tsig", name_server.SECRET + "\n")

    cluster = coming_by(lab, Way("pg1", "192.0.2.11"), [name_server.TARGET], prepare=prepare)
    assert "ns2.db.test (192.0.2.54) returns" in wait_for_result(lab, "dns", "verified", "pg1")
    assert complaints(lab) == {}
    lab.monitor.private_file("tsig", "d3Jvbmcgc2VjcmV0\n")
    assert "rejects the key failoverd" in complaints(lab)["end_to_end", ""]
    lab.monitor.private_file("tsig", name_server.SECRET + "\n")

    cluster.pg1.kill9_postmaster()
    wait_for_new_primary(cluster, 60)
    stale = "the name server ns2.db.test (192.0.2.54) returns 192.0.2.11, not pg2's 192.0.2.12"
    assert stale in wait_for_result(lab, "dns", "failed", "pg2")
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary") == 0
    wait_for_report(lab, "returns 192.0.2.11")
    text = complaints(lab)["end_to_end", ""]
    assert stale in text
    assert "has version 1 of the zone, while 192.0.2.53 has 2" in text

    servers[1].refresh()
    wait_for_result(lab, "dns", "verified", "pg2")
    wait_for_report(lab, "[x] Applications were redirected")
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary") == 1


OURS, ANOTHER = "198.51.100.10/24", "198.51.100.50/24"
OWN_ADDRESS_ONLY = (
    f"{SUDO}, /usr/sbin/ip addr add {OURS} dev eth0, /usr/sbin/ip addr del {OURS} dev eth0"
)
SETTING = "net.ipv4.conf.eth0.promote_secondaries"


def addresses(host):
    """Return the lines of `ip addr show` by address, without the flag `secondary`."""
    lines = host.run_in_network(["ip", "-o", "-4", "addr", "show", "eth0"]).splitlines()
    return {line.split()[3]: line.replace(" secondary", "") for line in lines}


@pytest.mark.campaign
@pytest.mark.parametrize("rights", ["ip", "sysctl", "neither"])
def test_moving_the_virtual_ip_keeps_the_hosts_secondary_addresses(lab, rights):
    """By default, removing a subnet's first address also removes its secondary addresses."""
    rules = {
        "ip": ANY_IP_COMMAND,
        "sysctl": f"{OWN_ADDRESS_ONLY}, /usr/sbin/sysctl",
        "neither": OWN_ADDRESS_ONLY,
    }
    servers = pg1, pg2 = lab.pair(synchronous=False)
    for host in servers:
        host.may_sudo(rules[rights])
        host.run(["sysctl", "-w", f"{SETTING}=0", f"{SETTING.replace('eth0', 'all')}=0"])
    redirect = [{"virtual_ip": {"address": OURS, "interface": "eth0"}}]
    cluster = planned(lab, servers=servers, rate=5, redirect=redirect, limits={"redirect": "3s"})
    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 60, "pg1 has the virtual IP")
    more = ["brd", "+", "label", "eth0:web"]
    pg1.run_in_network(["ip", "addr", "add", ANOTHER, *more, "dev", "eth0"])
    others = {address: line for address, line in addresses(pg1).items() if address != OURS}
    warning = complaints(lab).get(("redirect_to_node", "pg1"), "")
    assert warning[:4] == {"ip": "warn", "sysctl": "", "neither": "fail"}[rights]
    assert rights == "sysctl" or f"would remove {ANOTHER}" in warning

    pg1.kill9_postmaster()
    if rights == "neither":
        cluster.wait_until(
            lambda: f"would remove {ANOTHER} together" in cluster.daemon.log_text, 60, "it refuses"
        )
        assert addresses(pg1).keys() == {OURS, *others}
        assert OURS not in addresses(pg2)
        pg1.run(["sysctl", "-w", f"{SETTING}=1"])
    cluster.wait_until(lambda: all_lead_to(lab, "pg2"), 60, "the virtual IP has moved")
    assert OURS in addresses(pg2)
    assert addresses(pg1) == others
    assert pg1.run(["sysctl", "-n", SETTING]).stdout.strip() == str(int(rights == "neither"))
    # failoverd's host has no route to that subnet, so it can only check that pg2's host has the
    # address.
    wait_for_result(lab, "virtual_ip", "not_verified", "pg2")
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary") == 1


@pytest.mark.campaign
def test_proxies_and_application_are_verified_after_each_change_of_roles(lab):
    servers = pg1, pg2 = lab.pair(synchronous=False)
    proxy = balancer.Balancer(lab)
    for host in (proxy, pooler.Pooler(lab)):
        host.start()
    redirect = [
        balancer.target(endpoint=f"{balancer.ADDRESS}:{PORT}"),
        {"name": "no-endpoint", **balancer.target()},
        pooler.target(lab, databases={"shop": f"dbname={DATABASE}"}),
    ]
    notify = [{"command": {"argv": ["/bin/sh", "-c", "cat >>/var/lib/failoverd/notices"]}}]
    cluster = planned(
        lab, servers=servers, rate=5, redirect=redirect, daemon={"notify": notify},
        application=application(lab, pooler.ADDRESS, "shop"), failover={"cooldown": "0s"},
    )  # fmt: skip
    for target in ("haproxy", "pgbouncer", None):
        wait_for_result(lab, target, "verified", "pg1")
    assert complaints(lab) == {}

    cluster.wait_until(
        lambda: not cluster.status()["switchover_obstacles"], 60, "a switchover could begin"
    )
    lab.monitor.failoverd("switchover", "--yes", timeout_s=120)
    for target in ("haproxy", "pgbouncer", None):
        assert "reaches pg2" in wait_for_result(lab, target, "verified", "pg2")
    wait_for_report(lab, "The application is verified end to end")
    wait_for_report(lab, "The redirect by no-endpoint is not verified end to end")
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary", target="no-endpoint") == 1
    assert lab.monitor.metric("failoverd_application_ok") == 1
    wait_until_all_stream(cluster)

    # The application's pg_hba.conf line is missing on the standby.
    set_access_rules(pg1, f"host all {APPLICATION_ROLE} all reject\n{HBA}")
    ((check, text),) = complaints(lab).items()
    assert check == ("application_login", "pg1")
    assert text.startswith("fail: the application works on pg2, but not on pg1: pg_hba.conf")
    pg2.kill9_postmaster()
    wait_for_result(lab, None, "failed", "pg1")
    assert lab.monitor.metric("failoverd_application_ok") == 0
    report = wait_for_report(lab, "The application FAILS end to end")
    notices = lab.monitor.state / "notices"
    cluster.wait_until(
        lambda: "end_to_end_failed" in notices.read_text(), 30, "a notification is sent"
    )
    wait_until_all_stream(cluster)
    assert (cluster.failovers_begun(), cluster.status()["primary"]) == (2, "pg1")
    document = json.loads(lab.monitor.failoverd("report", "--json").stdout)
    assert {item["target"]: item["result"] for item in document["end_to_end"]}[None] == "failed"
    assert APPLICATION_PASSWORD not in report + cluster.daemon.log_text + notices.read_text()

    set_access_rules(pg1, HBA)
    wait_for_result(lab, None, "verified", "pg1")
    assert "end to end" not in lab.monitor.failoverd("explain").stdout


@pytest.mark.campaign
def test_wrong_haproxy_server_is_reported_before_and_after_a_failover(lab):
    def prepare(lab):
        proxy = balancer.Balancer(lab)
        proxy.run(["sed", "-i", "s/192.0.2.12:5432/192.0.2.11:5432/", "/etc/haproxy.cfg"])
        proxy.start()

    target = balancer.target(endpoint=f"{balancer.ADDRESS}:{PORT}")
    cluster = coming_by(lab, Way("proxy", balancer.ADDRESS), [target], prepare=prepare)
    expected = (
        "fail: haproxy: HAProxy's server pg2 is at 192.0.2.11:5432, but the node pg2 is at"
        " 192.0.2.12:5432"
    )
    assert complaints(lab)["redirect_to_node", "pg2"].startswith(expected)
    cluster.daemon.stop()
    assert complaints(lab)["redirect_to_node", "pg2"].startswith(expected)
    cluster.restart()
    cluster.wait_until(
        lambda: not cluster.status()["outlook"]["obstacles"], 60, "a failover would work"
    )
    cluster.pg1.kill9_postmaster()
    assert "reaches no server" in wait_for_result(lab, "haproxy", "failed", "pg2")


@pytest.mark.campaign
def test_silent_endpoints_delay_neither_the_failover_nor_the_check(lab):
    """Each attempt waits for its timeout, because the endpoint's packets are dropped."""

    def prepare(lab):
        proxy = balancer.Balancer(lab)
        proxy.start()
        lab.drop(lab.monitor, proxy, port=PORT)

    target = balancer.target(endpoint=f"{balancer.ADDRESS}:{PORT}")
    section = {**application(lab, balancer.ADDRESS), "timeout": "6s"}
    way = Way("proxy", balancer.ADDRESS)
    cluster = coming_by(lab, way, [target], prepare=prepare, application=section)
    # The command line gives up on a check that takes too long.
    assert complaints(lab).keys() == {("application", ""), ("end_to_end", "")}
    cluster.pg1.kill9_postmaster()
    cluster.wait_until(lambda: all_lead_to(lab, "pg2"), 60, "HAProxy points at pg2")
    wait_for_new_primary(cluster)
    assert cluster.status()["end_to_end"]["targets"]["haproxy"]["result"] == "pending"
    assert "timed out" in wait_for_result(lab, "haproxy", "not_verified", "pg2")
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary") == 1
    wait_for_report(lab, "[x] Applications were redirected")
