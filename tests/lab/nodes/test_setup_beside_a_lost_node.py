"""`setup` does what is possible while a node is away, and rebuilds a host that was replaced."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.replacement import replace_with_empty_host
from tests.lab.unattended.shutdowns import wait_until_booted
from tests.lab.ways_out.situations import REPLACE_SECRETS
from tests.lab.ways_out.terminal import paste

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(900)]


def assert_skips(monitor, node):
    result = monitor.failoverd("setup", "--yes", check=False, timeout_s=300)
    output = result.stdout + result.stderr
    assert f"{node} is skipped" in output, output
    assert result.returncode == 1, output
    return output


@pytest.mark.parametrize(("lost", "survivor"), [("pg1", "pg2"), ("pg2", "pg1")])
def test_advice_of_status_makes_the_new_host_a_standby(lab, lost, survivor):
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor, old = cluster.monitor, next(s for s in cluster.servers if s.name == lost)
    cluster.power_off(old)
    cluster.wait_until(lambda: cluster.primary.name == survivor, RECOVERY_S, "the other one serves")
    cluster.wait_until(lambda: not cluster.status()["nodes"][lost]["up"], 60, "the loss is seen")
    cluster.wait_until(lambda: cluster.status()["state"] == "watching", 60, "the failover is over")
    assert_skips(monitor, lost)
    replace_with_empty_host(cluster, old)
    cluster.wait_until(lambda: cluster.status()["nodes"][lost]["changed"], RECOVERY_S, "it is seen")
    assert f"failoverd accept {lost}" in assert_skips(monitor, lost)
    assert cluster.status()["nodes"][lost]["changed"], "`--yes` has trusted the new host key"

    (step,) = cluster.status()["repair_steps"]
    status, output = paste(monitor, step["command"], 300)

    assert status == 0, output
    assert output.count("The host key is") == 1
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()


def test_setup_can_log_in_once_the_new_host_key_is_accepted(lab):
    cluster = InstalledCluster.build(lab)
    old = cluster.standbys[0]
    cluster.power_off(old)
    new = replace_with_empty_host(cluster, old)
    cluster.wait_until(lambda: cluster.status()["nodes"][new.name]["changed"], RECOVERY_S, "seen")

    cluster.monitor.failoverd("accept", new.name, "--yes", timeout_s=90)
    cluster.monitor.failoverd("setup", "--yes", timeout_s=300)

    cluster.wait_until_protected()


def test_reboot_of_the_primary_beside_a_changed_host_key_needs_no_operator(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    primary, standby = cluster.servers
    key = "/etc/ssh/ssh_host_ed25519_key"
    standby.run(["sh", "-ec", f"rm {key} {key}.pub; ssh-keygen -q -t ed25519 -N '' -f {key}; sync"])
    cluster.reboot(standby)
    cluster.wait_until(lambda: cluster.status()["nodes"]["pg2"]["changed"], RECOVERY_S, "seen")
    cluster.wait_until(
        lambda: not cluster.status()["nodes"]["pg2"]["maintenance"], 60, "it is back"
    )

    cluster.reboot(primary)

    cluster.wait_for_writes(60)
    assert not cluster.promotions()
    cluster.assert_nothing_lost()


def test_setup_repairs_a_standby_although_it_cannot_log_in_to_the_primary(lab):
    cluster = InstalledCluster.build(lab)
    primary, standby = cluster.servers
    keys = standby.home / ".ssh/authorized_keys"
    installed = keys.read_text()
    keys.write_text("")
    cluster.monitor.run(["sed", "-i", f"/^{primary.address} /d", "/root/.ssh/known_hosts"])

    result = cluster.monitor.failoverd("setup", "--yes", check=False, timeout_s=300)

    assert (result.returncode, keys.read_text()) == (1, installed)
    assert "cannot log in to pg1" in result.stderr


def test_setup_moves_aside_a_stopped_default_cluster_on_the_new_host(lab):
    cluster = InstalledCluster.build(lab)
    old = cluster.standbys[0]
    cluster.power_off(old)
    new = replace_with_empty_host(cluster, old)
    new.run(["sh", "-c", "pg_createcluster 15 main -- -N >/dev/null 2>&1 </dev/null"])
    cluster.wait_until(lambda: cluster.status()["nodes"][new.name]["changed"], RECOVERY_S, "seen")

    (command,) = commands(cluster)
    status, output = paste(cluster.monitor, command, 300)

    assert status == 0, output
    assert "Move the default cluster" in output
    assert "keeper" not in output
    cluster.wait_until_protected()


def forget_the_replication_password(lab):
    """Replace the password's file, and reboot failoverd's host before setup has applied it."""
    cluster = InstalledCluster.build(lab, keeper=True)
    monitor = cluster.monitor
    monitor.run(["sh", "-c", "echo rotated0123456789abcdef >/etc/failoverd/replication; sync"])
    cluster.reboot(monitor)
    wait_until_booted(cluster, monitor)
    cluster.wait_until(lambda: commands(cluster) == ["failoverd setup"], 60, "setup is advised")
    cluster.wait_until(lambda: cluster.status()["dead_man"]["armed"], 120, "the switch is armed")
    return cluster


def commands(cluster, field="repair_steps"):
    return [step["command"] for step in cluster.status()[field]]


def test_reboot_does_not_hand_over_while_the_keeper_is_locked_out(lab):
    cluster = forget_the_replication_password(lab)
    primary = cluster.primary
    cluster.shut_down(primary)
    cluster.wait_until(lambda: cluster.status()["blocked"], 60, "the failover is declined")
    cluster.power_on(primary)

    cluster.wait_for_writes(60)
    assert not cluster.promotions()
    cluster.monitor.failoverd("setup", "--yes", timeout_s=300)
    cluster.wait_until_protected()
    cluster.assert_nothing_lost()


def test_setup_finishes_a_rotation_although_commits_hang(lab):
    cluster = forget_the_replication_password(lab)
    old = cluster.primary
    cluster.power_off(old)
    cluster.wait_until(
        lambda: cluster.promotions() and commands(cluster, "next_steps") == ["failoverd setup"],
        90,
        "commits hang, and setup is advised",
    )

    assert_skips(cluster.monitor, old.name)
    cluster.wait_for_writes(60)
    cluster.power_on(old)
    cluster.wait_until_protected(180)
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


def test_setup_starts_a_standby_that_was_down_during_a_rotation(lab):
    cluster = InstalledCluster.build(lab)
    standby, monitor = cluster.standbys[0], cluster.monitor
    standby.systemctl("stop", standby.service)
    monitor.run(["sh", "-ec", REPLACE_SECRETS])
    cluster.reboot(monitor)  # The daemon now has no secret that any host accepts.
    wait_until_booted(cluster, monitor)
    cluster.wait_until(lambda: cluster.status()["state"] != "starting", 60, "it has probed")

    monitor.failoverd("setup", "--yes", timeout_s=300)

    cluster.wait_until_protected()
    assert len((standby.home / ".ssh/authorized_keys").read_text().splitlines()) == 1


def test_node_that_is_reverted_to_its_time_as_primary_rejoins(lab):
    cluster = InstalledCluster.build(lab, settings={"rejoin_delay": "5s"})
    pg1, pg2 = cluster.servers
    image = lab.directory / "image"
    pg1.save_disks(image)
    cluster.wait_until_protected()
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until_protected()
    cluster.power_off(pg1)
    pg1.restore_disks(image)
    cluster.power_on(pg1)
    cluster.wait_until(lambda: cluster.status()["nodes"]["pg1"]["guard"] == "ours", 60, "a guard")

    cluster.wait_until_protected(120)
    assert cluster.primary is pg2
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


def test_setup_revokes_a_key_again_that_a_revert_has_brought_back(lab):
    cluster = InstalledCluster.build(lab)
    standby, monitor = cluster.standbys[0], cluster.monitor
    standby.save_disks(image := lab.directory / "image")
    cluster.wait_until_protected()
    monitor.run(["sh", "-ec", REPLACE_SECRETS])
    monitor.failoverd("setup", "--yes", timeout_s=300)
    cluster.power_off(standby)
    standby.restore_disks(image)
    cluster.power_on(standby)
    wait_until_booted(cluster, standby)

    monitor.failoverd("setup", "--yes", timeout_s=300)

    cluster.wait_until_protected()
    assert len((standby.home / ".ssh/authorized_keys").read_text().splitlines()) == 1
    assert "Changed" not in monitor.failoverd("setup", "--yes", timeout_s=300).stdout
