"""Replacing secrets as docs/security.md says leaves a working cluster."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]

NEW = "rotated0123456789abcdef"
STREAMS = (
    "select pid from pg_stat_replication where application_name = 'pg2' and state = 'streaming'"
)
KEYS = "/var/lib/postgresql/.ssh/authorized_keys"


def built_with_own_role(lab, **options):
    """Return a cluster whose standby has rejoined, and so uses the role that setup created."""
    cluster = InstalledCluster.build(lab, **options)
    for node in ("pg2", "pg1"):
        cluster.monitor.failoverd("switchover", "--yes", "--to", node, timeout_s=120)
        cluster.wait_until_protected()
    assert "user=failoverd_replication" in cluster.servers[1].sql("show primary_conninfo")
    return cluster


def assert_standby_reconnects(cluster, timeout_s):
    pg1 = cluster.servers[0]
    old = pg1.sql(STREAMS)
    pg1.sql(f"select pg_terminate_backend({old})")  # as after any network hiccup
    cluster.wait_until(lambda: pg1.sql(STREAMS) not in ("", old), timeout_s, "pg2 has reconnected")


def test_rotated_replication_password_keeps_the_standby(lab):
    cluster = built_with_own_role(lab)
    cluster.primary.sql(f"alter role failoverd_replication password '{NEW}'")
    (cluster.monitor.etc / "replication").write_text(f"{NEW}\n")
    assert_standby_reconnects(cluster, 40)
    assert "Stored the new replication password on pg2" in cluster.monitor.log_text
    assert NEW not in cluster.monitor.log_text + cluster.servers[1].server_log_text

    # A pause leaves the file alone, so `check` has to name it.
    cluster.monitor.failoverd("pause")
    cluster.primary.sql(f"alter role failoverd_replication password '{NEW}2'")
    (cluster.monitor.etc / "replication").write_text(f"{NEW}2\n")
    output = cluster.monitor.failoverd_output("check")
    assert "fix: failoverd setup " in output.partition("main/pg2: replication_login")[2]
    cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=120)
    assert_standby_reconnects(cluster, 15)


def test_setup_applies_all_replaced_secrets(lab):
    cluster = built_with_own_role(lab, keeper=True, setup_options=["--health-port", "8008"])
    (pg1, pg2), monitor = cluster.servers, cluster.monitor
    old_keys = pg1.run(["grep", "failoverd-host", KEYS]).stdout
    pg1.sql("alter role failoverd_health password 'forgotten'")
    cluster.wait_until(
        lambda: "pg2: responder" in monitor.failoverd_output("check"), 40, "it is named"
    )

    with cluster.commits_flowing("the rotation", longest_wait_s=5):
        monitor.systemctl("stop", "failoverd")
        for name in ("password", "replication", "health"):
            (monitor.etc / name).write_text(f"{NEW}{name}\n")
        monitor.run(["rm", "/etc/failoverd/id_ed25519"])
        output = monitor.failoverd("setup", "--yes", timeout_s=200).stdout
    assert "revokes the earlier SSH key" in output
    assert "gone for good" not in output
    assert "pg2: responder" not in output
    assert old_keys not in pg1.run(["cat", KEYS]).stdout
    cluster.wait_until_protected()
    cluster.wait_until(lambda: cluster.status()["verdict"]["level"] == "well", 60, "all is well")
    assert_standby_reconnects(cluster, 15)

    cluster.wait_until_protected()
    cluster.power_off(pg1)
    cluster.wait_until_recovered()
    assert cluster.primary is pg2
    cluster.assert_nothing_lost()
