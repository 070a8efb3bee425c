"""The README's first cluster, installed from the Debian package on hosts that really boot."""

from __future__ import annotations

import time

import pytest

from tests.lab.harness.figures import ClientRecords, false_figures, reports_since
from tests.lab.harness.package import INSTALLED_FROM, PackagedDebian13Site, PackagedSite
from tests.lab.harness.safeguards import postmaster_pid
from tests.lab.harness.server import APPLICATION_ROLE

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]

DIRECT, YES = "1", "y"
MOST_LOST_S = 10
"""The limit that setup states when it offers automatic recovery."""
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


def first_cluster(lab, kind=PackagedSite):
    site = kind.before_setup(lab)
    site.monitor.run(
        ["script", "-qefc", "failoverd setup pg1 pg2", "/dev/null"],
        input=f"{DIRECT}\n{YES}\n{YES}\n{YES}\n",
        timeout_s=300,
    )
    site.start_clients()
    site.wait_until_protected()
    return site


def wait_until_a_lost_host_is_covered(site):
    promise = "If pg1 crashed or its host were lost, pg2 would take over."
    site.wait(lambda: promise in site.monitor.failoverd_output("status"), "a lost host is covered")


def assert_report_agrees_with_the_clients(site, cut_at):
    """Replication is asynchronous, so the last commits may be lost, but not silently."""
    site.wait(lambda: reports_since(site, cut_at)[0]["loss_unverified"], "the loss is measured")
    (report,) = reports_since(site, cut_at)
    clients = (site.application, site.second_client)
    lost = [commit for client in clients for commit in site.lost_commits(client)]
    assert [commit for commit in lost if commit.at < cut_at - MOST_LOST_S] == []
    records = ClientRecords([client.commits for client in clients], lost)
    # The count of diverged commits includes those of pgbench, which keeps no record.
    assert list(false_figures([{**report, "divergences": []}], records)) == []


@pytest.mark.parametrize(
    "kind", [PackagedSite, PackagedDebian13Site], ids=["debian-12", "debian-13"]
)
def test_first_cluster_survives_a_power_cut_under_pgbench(lab, kind):
    site = first_cluster(lab, kind)
    pg1, pg2 = site.servers
    start_pgbench(site)
    wait_for_pgbench(site)
    wait_until_a_lost_host_is_covered(site)

    cut_at = time.time()
    site.power_off(pg1)
    site.wait_until_recovered()
    assert site.primary is pg2
    wait_for_pgbench(site)
    assert pg2.sql(IS_BALANCED) == "t"

    site.power_on(pg1)
    site.wait_until_protected(240)
    assert site.primary is pg2
    site.assert_never_two_primaries()
    assert pg1.sql(IS_BALANCED) == "t"
    assert_report_agrees_with_the_clients(site, cut_at)


def test_without_the_package_a_replaced_primary_stays_fenced_and_a_primary_restarts(lab):
    site = first_cluster(lab)
    pg1, pg2 = site.servers
    wait_until_a_lost_host_is_covered(site)
    site.power_off(pg1)
    site.wait_until_recovered()
    site.wait(lambda: site.status()["state"] == "watching", "the failover has ended")
    assert site.primary is pg2

    site.monitor.run(["dpkg", "--remove", "failoverd"], timeout_s=180)
    site.power_on(pg1)
    pg1.wait_for_systemd()
    site.wait(
        lambda: "not starting" in pg1.run(["journalctl", "-u", pg1.service]).stdout,
        "the gate has refused the start at boot",
    )
    assert postmaster_pid(pg1) is None
    site.wait_for_writes()

    # A primary starts without failoverd only if its peers are standbys, so let pg1 rejoin first.
    site.monitor.run(["dpkg", "--install", INSTALLED_FROM], timeout_s=180)
    site.monitor.systemctl("start", "failoverd")
    site.wait_until_protected(240)
    site.monitor.run(["dpkg", "--remove", "failoverd"], timeout_s=180)
    old_pid = postmaster_pid(pg2)
    pg2.systemctl("restart", pg2.service)
    site.wait_until_recovered()
    assert site.primary is pg2
    assert postmaster_pid(pg2) != old_pid
    site.assert_never_two_primaries()
