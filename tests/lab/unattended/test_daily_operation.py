"""The start gate, the dead-man switch and restarts do not get in the way of ordinary work."""

import re

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.lab import Lab
from tests.lab.harness.operators.safeguards import is_gate_open

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(400)]

POLLS_S = 12
"""Long enough for failoverd to probe each host, and to act if it were going to."""


@pytest.fixture(scope="module", params=[DebianServer, PgdgServer], ids=["debian", "pgdg"])
def shared_cluster(request, tmp_path_factory):
    with Lab.start(tmp_path_factory.mktemp("lab")) as lab:
        yield InstalledCluster.build(lab, kind=request.param)


@pytest.fixture
def lab(shared_cluster):
    return shared_cluster.lab


@pytest.fixture
def cluster(shared_cluster, lab):
    """Share one cluster between the tests. None of them may cause a failover."""
    shared_cluster.power_on(*shared_cluster.hosts)
    shared_cluster.wait_until_protected()
    return shared_cluster


def wait_for_gate(cluster, server, *, closed):
    cluster.wait_until(
        lambda: is_gate_open(server) != closed, 30, f"the gate of {server.name} has closed={closed}"
    )


def test_held_start_logs_an_override_command_that_works(cluster):
    primary = cluster.primary
    cluster.power_off(*cluster.hosts)  # A standby would vouch for the primary.
    cluster.power_on(primary)
    primary.wait_for_systemd()

    def logged_command():
        journal = primary.run(["journalctl", "--no-pager", "-b", "-o", "cat"]).stdout
        return re.search(r"run: (.*--override.*)", journal)

    command = cluster.wait_until(logged_command, 30, "the gate logs its override command")[1]
    assert primary.postmaster is None
    primary.run(["sh", "-c", command])
    cluster.wait_until_recovered()
    cluster.power_on(*cluster.hosts)
    cluster.wait_until_protected()
    assert (cluster.primary, cluster.promotions()) == (primary, [])


def test_paused_primary_restarts_and_boots_without_the_daemon(cluster):
    primary = cluster.primary
    cluster.monitor.failoverd("pause")
    wait_for_gate(cluster, primary, closed=False)
    cluster.power_off(cluster.monitor)
    primary.systemctl("restart", primary.service)
    cluster.wait_until_recovered(15)
    cluster.power_off(primary)
    cluster.power_on(primary)
    cluster.wait_until_recovered(15)
    cluster.power_on(cluster.monitor)
    cluster.wait_until(
        lambda: cluster.status()["state"] == "paused", RECOVERY_S, "the daemon is back"
    )
    cluster.monitor.failoverd("resume")
    wait_for_gate(cluster, primary, closed=True)
    cluster.wait_until_protected()
    assert (cluster.primary, cluster.promotions()) == (primary, [])


def test_systemctl_restart_of_the_primary_causes_no_failover(cluster):
    primary = cluster.primary
    for _ in range(3):
        before = primary.postmaster.pid
        primary.systemctl("restart", primary.service)
        cluster.wait_until_protected()
        assert primary.postmaster.pid != before
        assert primary.show("ActiveState") == "active"
    assert (cluster.primary, cluster.promotions()) == (primary, [])


def test_deliberate_stop_of_a_standby_is_not_undone(cluster):
    (standby,) = cluster.standbys
    standby.systemctl("stop", standby.service)
    cluster.assert_holds(lambda: standby.postmaster is None, POLLS_S, "the standby is stopped")
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.assert_holds(lambda: standby.postmaster is None, POLLS_S, "the standby is stopped")
    cluster.wait_for_writes(5)
    standby.systemctl("start", standby.service)
    cluster.wait_until_protected()


def test_three_failed_starts_end_in_giving_up_with_the_servers_log(cluster):
    (standby,) = cluster.standbys
    settings = standby.data / "postgresql.auto.conf"
    working = settings.read_text()
    settings.write_text(f"{working}shared_preload_libraries = 'no_such_library'\n")
    cluster.kill_postmasters(standby)

    def events(words):
        return [record["event"] for record in cluster.log_records() if words in record["event"]]

    (gave_up,) = cluster.wait_until(
        lambda: events("so failoverd has stopped trying"), RECOVERY_S, "failoverd gives up"
    )
    # PGDG's unit sends an error this early only to the journal, which postgres may not read.
    has_log_file = isinstance(standby, DebianServer)
    assert ("no_such_library" if has_log_file else f"journalctl -u {standby.service}") in gave_up
    journal = standby.run(["journalctl", "--no-pager", "-o", "cat", "-u", standby.service]).stdout
    assert journal.count(f"Failed to start {standby.service}") == 3
    settings.write_text(working)
    cluster.assert_holds(lambda: standby.postmaster is None, POLLS_S, "the standby stays down")
    cluster.monitor.failoverd("ack")
    cluster.wait_until_protected()
