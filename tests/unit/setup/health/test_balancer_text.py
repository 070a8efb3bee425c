"""The load balancer's configuration names each node where the balancer can reach it."""

import shutil
import subprocess
from dataclasses import replace

import pytest

from failoverd.setup.health import balancer_text
from failoverd.setup.health.balancer_text import Check
from failoverd.setup.planning.plan import cluster_of
from tests.support.inspected_hosts import pair
from tests.support.written import ROOT

HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")


def cluster_with(pg2="host: 192.0.2.12", more=""):
    nodes = f"{{pg1: {{host: 192.0.2.11}}, pg2: {{{pg2}}}}}"
    return cluster_of(f"clusters: {{main: {{nodes: {nodes}, {more}}}}}")


def primary_with(address):
    primary, _ = pair()
    return replace(primary, host=replace(primary.host, health_address=address))


def standby_host(python="/usr/bin/python3"):
    return replace(pair()[1].host, python=python)


def test_host_without_python_is_checked_less_often():
    check = balancer_text.check_on(standby_host(python=""), "8008")
    line = balancer_text.server_line(cluster_with(), "pg2", check)
    assert line.endswith(" port 8008 inter 1s downinter 1s")


def test_manual_shows_the_configuration_that_setup_prints():
    section = balancer_text.haproxy_section("main", cluster_with(), {"pg1": Check(8008)})
    assert f"```\n{section}\n```" in (ROOT / "docs/load-balancers.md").read_text()


@pytest.mark.skipif(not HAPROXY, reason="HAProxy is not installed")
def test_haproxy_accepts_the_section_after_the_proxies_that_red_hat_ships(tmp_path):
    shipped = "frontend main\n    bind *:5000\nbackend static\nbackend app\n"
    section = balancer_text.haproxy_section("main", cluster_with(), {"pg1": Check(8008)})
    (tmp_path / "haproxy.cfg").write_text(f"{shipped}{section}\n")
    check = [HAPROXY, "-c", "-f", tmp_path / "haproxy.cfg"]
    result = subprocess.run(check, capture_output=True, text=True, timeout=30, check=False)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("node", "listens_on", "expected"),
    [
        ("host: nat.example", "192.0.2.12:8008", "nat.example:5432 check port 8008"),
        ("host: b, postgres: {port: 5433}", "9000", "b:5433 check port 9000"),
        ("host: '2001:db8::2'", "[::]:8008", "[2001:db8::2]:5432 check port 8008"),
        ("host: b", "192.0.2.99:8008", "b:5432 check addr 192.0.2.99 port 8008"),
        ("host: b", "127.0.0.1:8008", "b:5432 check port 8008"),
    ],
)
def test_server_line_has_the_nodes_own_addresses_and_ports(node, listens_on, expected):
    check = balancer_text.check_on(standby_host(), listens_on)
    line = balancer_text.server_line(cluster_with(node), "pg2", check)
    assert line == f"    server pg2 {expected}"


@pytest.mark.parametrize(
    ("responder", "more", "expected"),
    [
        ("", "", []),
        ("192.0.2.99:9000", "", ["    server pg2 192.0.2.12:5432 check port 9000"]),
        ("", "health_checks: {listen: 0.0.0.0, ports: {pg1: 8001, pg2: 8002}}",
         ["    server pg2 192.0.2.12:5432 check addr 192.0.2.1 port 8002"]),
    ],
)  # fmt: skip
def test_new_node_is_checked_like_the_others(responder, more, expected):
    cluster, primary = cluster_with(more=more), primary_with(responder)
    assert [*balancer_text.addition_advice(cluster, "pg2", standby_host(), primary)][
        -1:
    ] == expected


@pytest.mark.parametrize(("installed", "warns"), [("", False), ("8008", False), ("9000", True)])
def test_only_a_moved_check_is_warned_of(installed, warns):
    warnings = balancer_text.moved_check_warnings({"pg1": Check(8008)}, [primary_with(installed)])
    assert any(warnings) is warns
