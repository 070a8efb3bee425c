"""Of several daemons without etcd, exactly one acts."""

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.several_daemons import another

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]


def leads(monitor):
    return monitor.status()["leadership"]["leads"]


def test_later_daemons_observe_until_the_first_is_gone_and_then_one_takes_over(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    later = [another(lab, number) for number in (2, 3)]
    for monitor in later:
        monitor.write_config(lab.servers)
        monitor.start_daemon()
        monitor.wait_until(lambda monitor=monitor: not leads(monitor), 60, "it only observes")
    assert "Another failoverd" in later[0].failoverd("status", check=False).stdout
    refusal = later[0].failoverd("failover", "--yes", check=False)
    assert "already manages this cluster" in refusal.stderr

    cluster.daemon.stop()
    cluster.daemon = lab.monitor.start_daemon()
    lab.monitor.wait_for_state("watching", 60)
    assert [leads(monitor) for monitor in (lab.monitor, *later)] == [True, False, False]

    lab.link_down(lab.monitor)  # Its sessions stay open on the servers.
    (successor,) = cluster.wait_until(
        lambda: list(filter(leads, later)), 120, "a later daemon takes over"
    )
    cluster.daemon.stop()
    lab.link_up(lab.monitor)
    lab.monitor.start_daemon()
    lab.monitor.wait_until(lambda: not leads(lab.monitor), 60, "the replaced daemon only observes")

    successor.wait_until(lambda: not successor.status()["outlook"]["obstacles"], 30, "it is ready")
    cluster.pg1.kill9_postmaster()
    successor.wait_until(lambda: successor.status()["primary"] == "pg2", 60, "pg2 takes over")
    assert list(filter(leads, (lab.monitor, *later))) == [successor]


def test_replacement_of_a_lost_monitor_does_not_wait_for_its_leftover_sessions(lab):
    cluster = QuickCluster.build(lab, synchronous=False, rate=20)
    replacement = another(lab, 2)
    replacement.write_config(lab.servers)
    lab.link_down(lab.monitor)
    replacement.start_daemon()
    replacement.wait_for_state("watching", 35)
    assert leads(replacement)
    cluster.daemon.kill()
