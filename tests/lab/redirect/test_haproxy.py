"""An application that connects through HAProxy follows real failovers."""

import pytest

from tests.lab.harness.clusters.redirected import (
    Way,
    all_lead_to,
    coming_by,
    wait_for_new_primary,
    wait_for_timeline,
    went_on,
)
from tests.lab.harness.services.balancer import ADDRESS, AGENT_PORTS, Balancer, target

pytestmark = pytest.mark.lab

PROXY = Way("proxy", ADDRESS)


def through_haproxy(lab, *, agent=False, **sections):
    balancers = []

    def prepare(lab):
        balancers.append(Balancer(lab, agent=agent))
        balancers[0].start()

    ports = {"agent": {"listen": "192.0.2.1", "ports": AGENT_PORTS}} if agent else {}
    return coming_by(lab, PROXY, [target(**ports)], prepare=prepare, **sections), balancers[0]


FAULTS = {
    "killed": lambda host: host.kill9_postmaster(),
    "hung": lambda host: host.sigstop_all(),
}


@pytest.mark.parametrize("fault", ["killed", pytest.param("hung", marks=pytest.mark.campaign)])
def test_application_behind_haproxy_follows_failover(lab, fault):
    cluster, _ = through_haproxy(lab)
    FAULTS[fault](cluster.pg1)
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    went_on(cluster)
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "[x] Applications were redirected: haproxy: backend postgres routes to pg2" in report
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary", target="haproxy") == 1
    closed = "haproxy: postgres/pg1 is in maintenance"
    assert (closed in cluster.daemon.log_text) == (fault == "hung")


@pytest.mark.campaign
def test_haproxy_down_during_failover_is_redirected_when_it_returns(lab):
    cluster, haproxy = through_haproxy(lab, limits={"redirect": "3s"})
    haproxy.kill()
    cluster.pg1.kill9_postmaster()
    wait_for_new_primary(cluster)
    assert "haproxy does not point at it yet. Retrying." in cluster.daemon.log_text
    assert lab.monitor.metric("failoverd_redirect_leads_to_primary", target="haproxy") == 0
    assert "haproxy: cannot connect" in cluster.daemon.log_text
    haproxy.start()
    wait_for_timeline(cluster.ledger, 2, cluster, 40)
    went_on(cluster)


@pytest.mark.campaign
def test_restarted_haproxy_is_pointed_at_primary_again(lab):
    cluster, haproxy = through_haproxy(lab)
    haproxy.kill()
    haproxy.start()
    cluster.ledger.wait_for(100, 45)
    assert (
        "haproxy no longer points at pg1: backend postgres routes to no server"
        in cluster.daemon.log_text
    )
    assert cluster.failovers_begun() == 0


@pytest.mark.campaign
def test_haproxy_keeps_routing_while_daemon_is_down(lab):
    cluster, _ = through_haproxy(lab, agent=True)
    cluster.daemon.kill()
    cluster.ledger.wait_for(300)
    cluster.restart()
    lab.monitor.wait_ready()
    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 15, "haproxy points at pg1")
    cluster.pg1.kill9_postmaster()
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    went_on(cluster)


@pytest.mark.campaign
def test_briefly_hung_primary_is_not_left_in_maintenance(lab):
    """HAProxy may block the primary during a fence attempt that then finds it alive."""
    cluster, _ = through_haproxy(lab)
    cluster.pg1.sigstop_all()
    cluster.wait_until(lambda: cluster.status()["state"] == "suspect", 10, "it is suspected")
    cluster.pg1.sigcont_all()
    cluster.ledger.wait_for(300)
    cluster.wait_until(lambda: all_lead_to(lab, "pg1"), 15, "haproxy points at pg1")
    assert cluster.pg2.in_recovery
