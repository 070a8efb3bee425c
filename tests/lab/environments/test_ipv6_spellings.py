"""Different spellings of an IPv6 address compare equal, so a correct target is not changed."""

import pytest

from tests.lab.harness.clusters.quick import wait_until_it_would_work
from tests.lab.harness.hosts.server import APPLICATION_PASSWORD, APPLICATION_ROLE, DATABASE, PORT
from tests.lab.harness.services.balancer import API_PORT, CONFIGURATION, Balancer, target

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]

WRITTEN = {"pg1": "2001:DB8::11", "pg2": "2001:DB8::12"}


def add_ipv6_address(host, address):
    host.run_in_network(["ip", "-6", "addr", "add", f"{address}/64", "dev", "eth0", "nodad"])


def test_haproxy_session_survives_with_uppercase_ipv6_addresses(lab):
    for server in lab.pair(synchronous=False):
        add_ipv6_address(server, WRITTEN[server.name])
        with (server.data / "pg_hba.conf").open("a") as rules:
            rules.write("host all all 2001:db8::/64 scram-sha-256\n")
        server.reload()
    proxy = Balancer(lab)
    add_ipv6_address(proxy, "2001:db8::51")
    server_line = f"  server primary [2001:db8::11]:{PORT} disabled"
    text = CONFIGURATION.format(api=API_PORT, port=PORT, servers=server_line)
    proxy.run(["sh", "-c", "cat >/etc/haproxy.cfg"], input=text)
    proxy.start()
    redirect = [target(server="primary", addresses=WRITTEN)]
    lab.monitor.write_config(lab.servers, redirect=redirect)
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)

    url = f"host={proxy.address} user={APPLICATION_ROLE} dbname={DATABASE}"
    password = {"PGPASSWORD": APPLICATION_PASSWORD}

    def query(statement):
        command = ["psql", "-XAtq", "-d", url, "-c", statement]
        return lab.app.run(command, check=False, env=password, timeout_s=60)

    lab.monitor.wait_until(
        lambda: query("select 1").returncode == 0, 30, "HAProxy routes to the primary"
    )
    result = query("select pg_sleep(40)")
    assert result.returncode == 0, f"the session was cut: {result.stderr}\n{daemon.tail()}"
    (haproxy,) = lab.monitor.status()["targets"].values()
    assert haproxy["leads_to"] == ["pg1"]
