"""Cut the power at each step of a command or procedure. Every file must stay whole.

Afterwards the primary must serve again by itself, and the same command must finish its job.
"""

import contextlib
import shutil
import time

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.faults.kill_points import NEVER_TOO_SOON
from tests.lab.harness.faults.power_cuts import (
    PowerCuts,
    add_users_own_lines,
    assert_files_are_whole,
    assert_settings_are_kept,
)
from tests.lab.harness.hosts.powered import DebianServer
from tests.lab.harness.operators.add_and_remove import our_files, slots
from tests.support.waiting import NotYetError

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(7200)]


def without_failoverd(lab):
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    add_users_own_lines(cluster)
    cluster.prepare_login()
    cluster.start_clients()
    return cluster


@pytest.fixture
def cluster(lab):
    cluster = without_failoverd(lab)
    cluster.repeat_setup()
    cluster.reconfigure({"failover": NEVER_TOO_SOON, "rejoin_delay": "3s"})
    cluster.wait_until_protected()
    return cluster


def finish(cluster, *words, after_boot, or_says=None):
    """Repeat a command through all cuts, and then cut the power once more.

    After a cut in its very last step, the command may find nothing to do, and say `or_says`.
    """
    print(*words)  # noqa: T201
    cuts = PowerCuts(cluster)
    status, output = cuts.repeat(*words, "--yes", after_boot=after_boot)
    assert status == 0 or (or_says and or_says in output), output
    assert cuts.points
    cluster.power_off(*cluster.hosts, keep_metadata=True)
    cluster.power_on(*cluster.hosts)
    after_boot()
    assert_unharmed(cluster)


def assert_unharmed(cluster, since=0):
    assert_files_are_whole(cluster)
    assert_settings_are_kept(cluster)
    cluster.assert_never_two_primaries()
    assert cluster.lost_commits(cluster.ledger, since) == ()


def test_setup_and_undo_finish(lab):
    cluster = without_failoverd(lab)
    recover = cluster.wait_until_recovered
    finish(cluster, "setup", "--applications", "direct", "pg1", "pg2", after_boot=recover)
    cluster.wait_until_protected()

    finish(cluster, "setup", "--undo", after_boot=recover, or_says="nothing to undo")
    assert [our_files(server) for server in cluster.servers] == [[], []]
    assert not (cluster.monitor.etc / "id_ed25519").exists()
    assert cluster.monitor.show("ActiveState") == "inactive"


def test_remove_add_and_set_finish(cluster):
    (pg1, pg2), unfinished = cluster.servers, cluster.monitor.etc / "unfinished.json"

    def serve():
        cluster.wait_for_writes()
        cluster.wait_until(
            lambda: cluster.status()["state"] == "watching",
            RECOVERY_S,
            "the daemon monitors the primary",
        )

    finish(cluster, "remove", "pg2", after_boot=serve)
    assert list(cluster.status()["nodes"]) == ["pg1"]
    assert ("pg2" in slots(pg1), our_files(pg2), pg2.postmaster) == (False, [], None)
    assert not unfinished.exists()

    shutil.rmtree(pg2.data)
    pg2.sync()
    finish(cluster, "add", "pg2", after_boot=serve)
    cluster.wait_until_protected()
    assert not unfinished.exists()

    finish(cluster, "set", "temp_buffers=9MB", after_boot=cluster.wait_until_protected)
    assert [server.sql("show temp_buffers") for server in cluster.servers] == ["9MB", "9MB"]


def has_rejoined(cluster, node):
    def is_standby():
        with contextlib.suppress(NotYetError):
            status = cluster.status()
            seen = status["nodes"][node.name]
            is_settled = seen["job"] == "ok" and seen["receiver"] == "streaming"
            return status["primary"] not in (None, node.name) and is_settled
        return False

    return is_standby


def failover(cuts):
    old = cuts.cluster.primary
    cuts.arm()
    cuts.cluster.kill_postmasters(old)
    return has_rejoined(cuts.cluster, old)


def rewind(cuts):
    cluster, old = cuts.cluster, cuts.cluster.primary
    cluster.isolate(old)
    old.sql("select pg_logical_emit_message(true, 'diverged', '')")
    cluster.power_off(old)
    cluster.heal()
    cluster.wait_until(lambda: cluster.primary is not old, RECOVERY_S, "the standby has taken over")
    cluster.power_on(old)
    return has_rejoined(cluster, old)


def rebuild(cuts):
    return cuts.start("rebuild", cuts.cluster.standbys[0].name, "--yes")


@pytest.mark.parametrize("begin", [failover, rewind, rebuild])
def test_cluster_recovers_by_itself(cluster, begin):
    """Repeat a procedure, and cut it and its recovery, until they reach no further point.

    `begin` starts the procedure, and returns the condition that marks its end.
    """
    cuts, was_cut = PowerCuts(cluster, once_per_host=False), True

    def is_settled():
        return any(has_rejoined(cluster, server)() for server in cluster.servers)

    while was_cut:
        is_over = begin(cuts)
        since = time.time() if begin is rewind else 0  # A lost host takes its last commits along.
        was_cut = cuts.cuts_before(is_over, "the procedure has ended")
        is_recovering = was_cut
        while is_recovering:
            is_recovering = cuts.cuts_before(is_settled, "the cluster has recovered")
        cluster.wait_until_protected(180)
        cluster.wait_until(
            lambda: {node["job"] for node in cluster.status()["nodes"].values()} == {"ok"},
            RECOVERY_S,
            "no work is left",
        )
        assert_unharmed(cluster, since)
        print("recovered")  # noqa: T201
    assert cuts.points
