"""An application that finds the primary through DNS follows a real failover."""

import pytest

from tests.lab.harness.clusters.redirected import (
    Way,
    coming_by,
    wait_for_new_primary,
    wait_for_timeline,
    went_on,
)
from tests.lab.harness.hosts.host import UNPRIVILEGED
from tests.lab.harness.services.name_server import ADDRESS, SECRET, TARGET, NameServer

pytestmark = pytest.mark.lab


def by_name(lab, *, secret=SECRET, **sections):
    def prepare(lab):
        NameServer(lab)
        lab.monitor.private_file("tsig", secret + "\n")
        lab.app.run(["sh", "-c", f"echo nameserver {ADDRESS} >/etc/resolv.conf"])
        lab.app.run(["sh", "-c", "echo hosts: files dns >/etc/nsswitch.conf"])

    return coming_by(lab, Way("name", "primary.db.test"), [TARGET], prepare=prepare, **sections)


@pytest.mark.campaign
def test_application_using_dns_name_follows_failover(lab):
    cluster = by_name(lab)
    cluster.pg1.kill9_postmaster()
    wait_for_timeline(cluster.ledger, 2, cluster)
    wait_for_new_primary(cluster)
    went_on(cluster)
    report = lab.monitor.failoverd("report", "--full").stdout
    assert "[x] Applications were redirected: dns: primary.db.test resolves to 192.0.2.12" in report
    assert SECRET not in report + cluster.daemon.log_text
    resolved = lab.app.run(["getent", "ahostsv4", "primary.db.test"], user=UNPRIVILEGED).stdout
    assert resolved.startswith("192.0.2.12 ")
