"""A backend that the kernel kills for lack of memory leaves no node down."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.operators.safeguards import postmaster_pid

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

SPARE_MB = 150
RUNAWAY_QUERY = "select length(repeat('x', 900000000))"
KILLED = "was terminated by signal 9"


def run_out_of_memory(cluster, server):
    """Have the kernel kill a backend, and wait until the same postmaster serves again."""
    postmaster, kills = postmaster_pid(server), server.server_log_text.count(KILLED)
    server.limit_memory(SPARE_MB)
    server.run(["psql", "-X", "-c", RUNAWAY_QUERY], user="postgres", check=False)
    cluster.wait_until(
        lambda: server.server_log_text.count(KILLED) > kills, 30, "a backend is killed"
    )
    server.limit_memory(None)
    cluster.wait_until(lambda: server.sql("select 1"), RECOVERY_S, f"{server.name} has recovered")
    assert postmaster_pid(server) == postmaster
    # systemd notices the kill only with cgroup v2, so on other machines only this line can fail.
    assert server.show("OOMPolicy") == "continue"


@pytest.mark.parametrize("kind", [DebianServer, PgdgServer], ids=["debian", "pgdg"])
def test_standby_and_primary_recover_in_place_with_and_without_a_candidate(lab, kind):
    cluster = InstalledCluster.build(lab, kind=kind)
    pg1, pg2 = cluster.servers
    for server in (pg2, pg1):
        run_out_of_memory(cluster, server)
        cluster.wait_until_protected()

    cluster.power_off(pg2)
    cluster.wait_until(
        lambda: not cluster.status()["dead_man"]["armed"], RECOVERY_S, "pg1 has no candidate"
    )
    run_out_of_memory(cluster, pg1)
    cluster.power_on(pg2)
    cluster.wait_until_protected()
    assert cluster.promotions() == []
    cluster.assert_nothing_lost()
