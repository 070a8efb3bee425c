"""A reboot is a switchover although replication and SSH run inside an OpenVPN tunnel."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PoweredMonitor
from tests.lab.unattended.shutdowns import reboot_primary, shutdown_unit

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

CONFIGURATION = """\
dev tun
disable-dco
remote {outer_peer}
port {port}
ifconfig {address} {peer}
secret key
cipher AES-256-CBC
"""
"""The tunnel carries the hosts' usual addresses, so the cluster needs no other change."""

DROP_IN = """\
[Service]
LimitNPROC=infinity
DeviceAllow=
ExecStartPre=+sh -c 'mkdir -p /dev/net; test -c /dev/net/tun || mknod /dev/net/tun c 10 200'
ExecStartPre=+ip address replace {outer}/24 dev eth0
ExecStartPre=+ip route replace blackhole {peer} metric 100
"""
"""Lets OpenVPN run in a container, and leaves no path to the peer but the tunnel."""


class TunnelServer(DebianServer):
    container_options = ("--capability=CAP_NET_ADMIN",)


class TunnelMonitor(PoweredMonitor):
    container_options = TunnelServer.container_options


class TunnelCluster(InstalledCluster):
    monitor_kind = TunnelMonitor


def outer_address(host):
    return host.address.replace("192.0.2.", "198.51.100.")


def connect(host, peer, port, key, template="openvpn-server"):
    values = {"address": host.address, "peer": peer.address, "port": port}
    values |= {"outer": outer_address(host), "outer_peer": outer_address(peer)}
    unit = f"{template}@{peer.name}.service"
    if template != "openvpn-server":
        original = "/lib/systemd/system/openvpn-server@.service"
        host.run(["cp", original, f"/etc/systemd/system/{template}@.service"])
    files = {
        "/etc/openvpn/server/key": key,
        f"/etc/openvpn/server/{peer.name}.conf": CONFIGURATION.format(**values),
        f"/etc/systemd/system/{unit}.d/lab.conf": DROP_IN.format(**values),
    }
    for path, text in files.items():
        host.run(["install", "-D", "-m", "600", "/dev/stdin", path], input=text)
    started = host.run(["systemctl", "enable", "--now", unit], check=False)
    assert started.returncode == 0, host.run(["journalctl", "--no-pager", "-u", unit]).stdout


def create_with_tunnels(cluster):
    cluster.create_cluster()
    primary = cluster.servers[0]
    key = primary.run(["openvpn", "--genkey", "secret"]).stdout
    for port, peer in enumerate((cluster.monitor, cluster.servers[1]), 1194):
        connect(primary, peer, port, key)
        connect(peer, primary, port, key)
        assert " dev tun" in primary.run(["ip", "route", "get", peer.address]).stdout
    cluster.sync()


@pytest.mark.parametrize("keeper", [False, True], ids=["async", "keeper"])
def test_reboot_through_a_tunnel_is_a_switchover(lab, keeper):
    cluster = TunnelCluster.build(lab, kind=TunnelServer, keeper=keeper, create=create_with_tunnels)
    assert "would stop" not in cluster.monitor.failoverd_output("check")
    reboot_primary(cluster)


def with_tunnel_added_after_setup(lab):
    """Return a cluster whose two nodes have just got a tunnel, and that tunnel's key."""
    cluster = TunnelCluster.build(lab, kind=TunnelServer)
    primary, standby = cluster.servers
    key = primary.run(["openvpn", "--genkey", "secret"]).stdout
    connect(primary, standby, 1194, key)
    connect(standby, primary, 1194, key)
    return cluster, key


def test_setup_orders_a_tunnel_that_check_has_named(lab):
    cluster, _ = with_tunnel_added_after_setup(lab)
    monitor = cluster.monitor
    assert "would stop openvpn-server@pg2.service" in monitor.failoverd_output("check")

    monitor.failoverd("setup", "--yes", timeout_s=300)

    assert "would stop" not in monitor.failoverd_output("check")
    cluster.wait_until_protected()
    reboot_primary(cluster)


def test_unknown_tunnel_beside_a_known_one_is_named_until_its_unit_is_ordered(lab):
    cluster, key = with_tunnel_added_after_setup(lab)
    primary, monitor = cluster.primary, cluster.monitor
    connect(primary, monitor, 1195, key, "own-vpn")
    connect(monitor, primary, 1195, key)
    monitor.failoverd("setup", "--yes", timeout_s=300)
    drop_in = f"/etc/systemd/system/{shutdown_unit(primary)}.d/override.conf"

    for service, is_named in (("typo@monitor", True), ("own-vpn@monitor", False)):
        text = f"[Unit]\nAfter={service}.service\n"
        primary.run(["install", "-D", "-m", "644", "/dev/stdin", drop_in], input=text)
        primary.systemctl("daemon-reload")
        assert ("goes through tun" in monitor.failoverd_output("check")) is is_named

    cluster.sync()
    cluster.wait_until_protected()
    reboot_primary(cluster)
