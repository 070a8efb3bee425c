"""`failoverd check` passes with nodes addressed by host name or by IPv6."""

import pytest

from tests.lab.harness.clusters.quick import wait_until_it_would_work

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(240)]

WAYS = {
    "name": ("db1.example", "db2.example"),
    "IPv6": ("2001:db8::11", "2001:db8::12"),
}


def add_ipv6_address(host, address):
    host.run_in_network(["ip", "-6", "addr", "add", f"{address}/64", "dev", "eth0", "nodad"])


@pytest.mark.parametrize("way", WAYS)
def test_check_passes_with_each_kind_of_node_address(lab, way):
    servers = lab.pair(synchronous=False)
    known_hosts = lab.monitor.etc / "known_hosts"
    add_ipv6_address(lab.monitor, "2001:db8::1")
    for server, name, address in zip(servers, WAYS[way], WAYS["IPv6"], strict=True):
        add_ipv6_address(server, address)
        for host in (lab.monitor, *servers):
            host.run(["sh", "-c", f"echo {server.address} {name} >>/etc/hosts"])
        with (server.data / "pg_hba.conf").open("a") as rules:
            rules.write("host all all 2001:db8::/64 scram-sha-256\n")
            rules.write("host replication all 2001:db8::/64 scram-sha-256\n")
        server.reload()
        line = server.known_hosts_line.replace(server.address, name)
        known_hosts.write_text(known_hosts.read_text() + line)
    hosts = zip(servers, WAYS[way], strict=True)
    lab.monitor.write_config(servers, nodes={s.name: {"host": host} for s, host in hosts})
    lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    check = lab.monitor.failoverd("check", check=False, timeout_s=100)
    assert check.returncode == 0, check.stdout
