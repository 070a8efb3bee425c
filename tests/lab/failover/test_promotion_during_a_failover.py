"""An administrator promotes a standby while failoverd is failing over, on the default settings."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.debian import ETC
from tests.lab.ways_out.aim import DaemonSteps

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.systemd, pytest.mark.timeout(900)]


@pytest.fixture
def cluster(lab):
    lab.allow_two_primaries("the standby is promoted by hand")
    return InstalledCluster.build(lab, defaults=True)


def lose_primary_ahead_of_its_standby(cluster) -> None:
    pg1, pg2 = cluster.servers
    cluster.lab.part(pg1, pg2)  # The keeper alone acknowledges the last commits.
    cluster.ledger.wait_for(10)
    cluster.power_off(pg1)


def pg_ctl(server, action: str) -> None:
    options = ["-o", f"-c config_file={ETC}/postgresql.conf", "-l", server.server_log]
    command = [f"{server.bin_dir}/pg_ctl", "-D", server.data_dir, *options, action]
    server.run(command, user="postgres")


def assert_left_to_the_operator(cluster) -> None:
    def is_offered() -> bool:
        steps = cluster.status().get("next_steps", [])
        return any(step["command"] == "failoverd adopt pg2" and step["risk"] for step in steps)

    cluster.wait_until(is_offered, RECOVERY_S, "status offers pg2 with its loss")
    assert cluster.status()["primary"] == "pg1"
    assert any(client.lost_on(cluster.servers[1]) for client in cluster.clients)


def test_frozen_standby_that_is_promoted_without_the_keepers_commits_is_not_adopted(cluster):
    pg2 = cluster.servers[1]
    is_frozen = f"grep -q failoverd_frozen {pg2.data_dir}/postgresql.auto.conf"
    promote = f"{pg2.bin_dir}/pg_ctl -D {pg2.data_dir} promote"
    script = f"until {is_frozen}; do sleep 0.02; done; {promote}"
    promoter = pg2.spawn(["sh", "-c", script], user="postgres")
    lose_primary_ahead_of_its_standby(cluster)
    promoter.communicate(timeout=RECOVERY_S)
    cluster.wait_until(
        lambda: not pg2.sql("show primary_slot_name").startswith("failoverd_frozen"),
        RECOVERY_S,
        "pg2 is thawed",
    )
    assert_left_to_the_operator(cluster)


def test_node_that_was_promoted_and_stopped_unseen_is_not_adopted_when_it_starts(cluster):
    monitor, pg2, steps = cluster.monitor, cluster.servers[1], DaemonSteps(cluster.monitor)
    lose_primary_ahead_of_its_standby(cluster)
    cluster.wait_until(
        lambda: any(step.startswith("fencing") for step in steps.so_far()),
        RECOVERY_S,
        "the fence begins",
        interval_s=0.005,
    )
    cluster.power_off(monitor)
    pg_ctl(pg2, "promote")
    pg_ctl(pg2, "stop")
    cluster.power_on(monitor)
    cluster.wait_until(lambda: cluster.status().get("next_steps"), RECOVERY_S, "status has steps")
    pg_ctl(pg2, "start")
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg2"]["role"] == "primary", RECOVERY_S, "pg2 is seen"
    )
    assert_left_to_the_operator(cluster)
