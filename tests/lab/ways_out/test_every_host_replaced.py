"""The README's first cluster, set up with Enter, loses each of its hosts in turn and no commit."""

import time

import pytest

from tests.lab.harness.clients.pgbench import IS_BALANCED, CountedPgbench, wait_for_pgbench
from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.hosts.package import PackagedCluster, debian_package, install
from tests.lab.harness.operators.replacement import (
    replace_with_empty_host,
    replace_with_empty_monitor,
)
from tests.lab.ways_out.terminal import paste
from tests.lab.ways_out.verdict import longest_outage_s

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(1500)]

FIRST_SETUP = "failoverd setup pg1 pg2"
BACK_WITHIN_S = 30


def run_setup(cluster, command, *, takes_defaults):
    status, output = paste(cluster.monitor, command, 400, takes_defaults=takes_defaults)
    print(f"# {command}\n{output}")  # noqa: T201
    assert status == 0, output


def wait_until_all_is_well(cluster):
    cluster.wait_until_protected()
    promise = f"its host were lost, {cluster.standbys[0].name} would take over"

    def is_well():
        output = cluster.monitor.failoverd_output("status")
        return "All is well" in output and promise in output

    cluster.wait_until(is_well, RECOVERY_S, "all is well, and a lost host is covered")


def replace(cluster, old):
    """Follow "Replacing a lost monitor" in docs/setup.md, or "A reinstalled node" in nodes.md."""
    if old is cluster.monitor:
        install(replace_with_empty_monitor(cluster), debian_package())
        run_setup(cluster, FIRST_SETUP, takes_defaults=True)
    else:
        replace_with_empty_host(cluster, old)
        run_setup(cluster, "failoverd setup", takes_defaults=False)  # It asks about the host key.


def test_no_commit_is_lost_while_each_host_in_turn_is_replaced_by_an_empty_one(lab):
    cluster = PackagedCluster.before_setup(lab)
    run_setup(cluster, FIRST_SETUP, takes_defaults=True)
    cluster.start_clients()
    pgbench = CountedPgbench(cluster)
    began = time.time()
    wait_until_all_is_well(cluster)
    assert cluster.status()["keeper"]["state"] == "streaming"

    # The primary is last, so that its failover depends on both of the new hosts.
    for old in (cluster.standbys[0], cluster.monitor, cluster.primary):
        wait_for_pgbench(cluster)
        cluster.power_off(old)
        cluster.wait_for_writes()
        wait_for_pgbench(cluster)
        cluster.assert_nothing_lost()

        replace(cluster, old)
        wait_until_all_is_well(cluster)

    wait_for_pgbench(cluster)
    seconds = [int(commit.at - began) for commit in cluster.ledger.commits_since(began)]
    outage_s = longest_outage_s(seconds, int(time.time() - began))
    print(f"{cluster.ledger.count} commits, and at most {outage_s} s without them")  # noqa: T201
    pgbench.assert_nothing_lost(cluster.primary)
    cluster.assert_nothing_lost(enough=1000)
    assert cluster.primary.sql(IS_BALANCED) == "t"
    assert outage_s <= BACK_WITHIN_S
