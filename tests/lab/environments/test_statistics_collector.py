"""Up to version 14, every read of statistics takes 10 s on a server that has no collector."""

import pytest

from tests.lab.harness.clusters.installations import nothing_fails
from tests.lab.harness.clusters.quick import QuickCluster, wait_until_it_would_work
from tests.lab.harness.hosts.majors import host_of

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(600)]


def test_server_without_a_statistics_collector_is_checked_and_seen_to_archive(lab):
    pg1, pg2 = (lab.database_host(f"pg{n}", f"192.0.2.1{n}", host_of(14)) for n in (1, 2))
    for server in (pg1, pg2):  # The collector needs the name localhost.
        server.run(["sh", "-c", ": >/etc/hosts"])
    pg1.initdb_primary({"archive_mode": "on", "archive_command": "true"})
    pg2.clone_from(pg1, slot=pg2.name)
    assert pg1.sql("show track_counts") == pg2.sql("show track_counts") == "off"
    lab.monitor.write_config([pg1, pg2])
    daemon = lab.monitor.start_daemon()
    wait_until_it_would_work(lab)
    cluster = QuickCluster(lab, pg1, pg2, daemon, lab.app.start_ledger([pg1, pg2], rate=20))
    nothing_fails(cluster)

    pg1.kill9_all()
    cluster.wait_until_failed_over()
    cluster.wait_until(lambda: "pg2 archives WAL" in daemon.log_text, 30, "archiving is verified")
