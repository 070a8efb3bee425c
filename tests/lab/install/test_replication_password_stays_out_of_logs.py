"""`pg_basebackup -R` puts the password into primary_conninfo. A failover must not spread it."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

PART_OF_PASSWORD = "s word"  # The password's apostrophe is escaped in several ways.


def test_failover_copies_the_password_neither_to_a_server_log_nor_to_the_journal(lab):
    cluster = InstalledCluster.build(lab)
    assert not any(PART_OF_PASSWORD in server.server_log_text for server in cluster.servers)

    cluster.kill_postmasters(cluster.primary)
    cluster.wait_until(lambda: cluster.primary.name != "pg1", 60, "a standby takes over")
    cluster.wait_until_recovered()

    places = [
        f"{server.name}: {line}"
        for server in cluster.servers
        for line in server.server_log_text.splitlines()
        if PART_OF_PASSWORD in line
    ]
    search = ["grep", "-rlF", PART_OF_PASSWORD, "/var/lib/failoverd"]
    places += cluster.monitor.run(search, check=False).stdout.split()
    assert not places, "\n".join(places)
