"""`failoverd setup` shows the daemon's own error if the service fails."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

DROP_IN = "/etc/systemd/system/failoverd.service.d/lab.conf"
SECOND_DAEMON = """
cp /etc/failoverd/config.yaml /root/second.yaml
echo 'daemon: {state_dir: /root/second, control_socket: /root/second.sock}' >>/root/second.yaml
systemd-run --unit=second --service-type=notify failoverd run --config /root/second.yaml
"""


def set_up(cluster, *unit_settings):
    """Run setup with these settings in the daemon's unit, which then logs to the journal."""
    cluster.monitor.path(DROP_IN).write_text("\n".join(["[Service]", *unit_settings, ""]))
    words = ["setup", "--yes", "--applications", "direct", "pg1", "pg2"]
    return cluster.monitor.failoverd(*words, check=False, timeout_s=300)


def assert_shows(result, error):
    assert result.returncode == 1, result.stdout + result.stderr
    assert result.stderr.partition("failoverd.service has failed:\n")[2].count(error) == 1, (
        result.stderr
    )


def test_setup_shows_why_the_daemon_failed_and_succeeds_once_that_is_fixed(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    cluster.prepare_login()

    # The daemon exits for good before it is ready.
    result = set_up(cluster, "InaccessiblePaths=/etc/failoverd/known_hosts")
    assert_shows(result, "/etc/failoverd/known_hosts cannot be read: Permission denied")

    # It exits after it is ready, at its first probe.
    cluster.monitor.run(["sh", "-ec", SECOND_DAEMON])
    status = ["failoverd", "-c", "/root/second.yaml", "status"]
    cluster.wait_until(
        lambda: "streaming" in cluster.monitor.run(status, check=False).stdout,
        RECOVERY_S,
        "it has probed",
    )
    assert_shows(set_up(cluster), "another failoverd on this host already manages main")
    cluster.monitor.systemctl("stop", "second")

    # systemd keeps restarting it.
    journal = cluster.monitor.path("/var/lib/failoverd/journal.sqlite3")
    journal.write_bytes(b"x" * journal.stat().st_size)
    assert_shows(set_up(cluster), "journal.sqlite3 is corrupt")
    for file in journal.parent.glob("journal.sqlite3*"):
        file.unlink()

    result = set_up(cluster)
    assert result.returncode == 0, result.stdout + result.stderr
    assert cluster.monitor.show("ActiveState") == "active"
