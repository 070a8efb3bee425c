"""The README's first cluster, installed from the Debian package on hosts that really boot."""

from __future__ import annotations

import pytest

from tests.lab.harness.package import PackagedSite, build
from tests.lab.harness.powered import DebianServer
from tests.lab.harness.server import APPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

DIRECT, YES = "1", "y"
IS_BALANCED = """
select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)
"""


def start_pgbench(site):
    """Run pgbench on the monitor. It ends with its connections, so start it again and again."""
    hosts = ",".join(server.address for server in site.servers)
    target = (
        f"host={hosts} user={APPLICATION_ROLE} dbname=postgres target_session_attrs=read-write"
        " connect_timeout=2 tcp_user_timeout=2000 keepalives_idle=1 keepalives_interval=1"
    )
    site.primary.sql(f"grant create on schema public to {APPLICATION_ROLE}")
    site.monitor.run(["pgbench", "--initialize", "--quiet", target], timeout_s=120)
    site.monitor.run([
        "systemd-run", "-p", "Restart=always", "-p", "StartLimitIntervalSec=0",
        "pgbench", "--no-vacuum", "--client=4", "--rate=100", "--time=900", target,
    ])  # fmt: skip


def wait_for_pgbench(site):
    def count():
        return int(site.primary.sql("select count(*) from pgbench_history"))

    before = count()
    site.wait(lambda: count() > before + 300, "pgbench commits")


def test_first_cluster_survives_a_lost_host_under_pgbench(lab, tmp_path):
    (package,) = (name for name in build(tmp_path) if name.endswith(".deb"))
    site = PackagedSite(lab, 1, DebianServer)
    pg1, pg2 = site.servers
    site.create_cluster(with_standbys=False)
    site.prepare_login()
    site.monitor.path("/root/failoverd.deb").write_bytes((tmp_path / package).read_bytes())
    site.monitor.run(["dpkg", "--install", "/root/failoverd.deb"], timeout_s=180)
    site.monitor.run(
        ["script", "-qefc", "failoverd setup pg1 pg2", "/dev/null"],
        input=f"{DIRECT}\n{YES}\n{YES}\n{YES}\n",
        timeout_s=300,
    )
    site.start_clients()
    site.wait_until_protected()
    start_pgbench(site)
    wait_for_pgbench(site)
    promise = "If pg1 crashed or its host were lost, pg2 would take over."
    site.wait(lambda: promise in site.monitor.failoverd_output("status"), "a lost host is covered")

    site.power_off(pg1)
    site.wait_until_recovered()
    assert site.primary is pg2
    wait_for_pgbench(site)
    assert pg2.sql(IS_BALANCED) == "t"

    site.power_on(pg1)
    site.wait_until_protected(240)
    assert site.primary is pg2
    site.assert_never_two_primaries()
