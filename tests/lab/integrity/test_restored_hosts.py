"""No commit is lost silently after a host was restored from an image (rule 23)."""

import shlex

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.lab import MONITOR_ADDRESS

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(600)]


def lock_out(primary, address: str) -> None:
    """Refuse replication connections from the address, until the primary is restored."""
    hba = primary.path("/etc/postgresql/15/main/pg_hba.conf")
    hba.write_text(f"host replication all {address}/32 reject\n{hba.read_text()}")
    primary.sql("select pg_reload_conf(), pg_sleep(0.5)")
    primary.sql(
        "select pg_terminate_backend(pid) from pg_stat_replication"
        f" where host(client_addr) = $${address}$$"
    )


def commit(cluster, count: int = 60) -> None:
    """Wait for more acknowledged commits, which takes several polls."""
    wanted = len(cluster.ledger.commits) + count
    cluster.wait_until(
        lambda: len(cluster.ledger.commits) >= wanted, RECOVERY_S, "the application commits"
    )


def restore(cluster, host, image) -> None:
    cluster.power_off(host)
    host.restore_disks(image)


def follow_advice(cluster) -> str:
    """Run the command that `status` recommends, and return it."""
    command = cluster.wait_until(
        lambda: (cluster.status().get("blocked") or {}).get("command"), RECOVERY_S, "it advises"
    )
    words = shlex.split(command.replace('"..."', '"the commits are given up"'))
    cluster.monitor.failoverd(*words[1:], "--yes")
    return command


def report_of_takeover(cluster, standby):
    cluster.wait_until(
        lambda: cluster.primary is standby, RECOVERY_S, "the application writes to the standby"
    )
    return cluster.wait_until(
        lambda: cluster.status()["last_incident"], RECOVERY_S, "there is a report"
    )


def assert_loss_is_not_verified(cluster, standby) -> None:
    report = report_of_takeover(cluster, standby)
    assert cluster.lost_commits(cluster.ledger)
    assert (report["loss_proven"], report["synchronous_only"]) == (False, False)
    assert "not verified" in cluster.monitor.failoverd_output("report")
    assert report["loss_unverified"]
    assert 'failoverd_wal_lost_exact{cluster="main"} 0' in cluster.monitor.fetch("/metrics")[1]


def wait_until_blocked_by_restore(cluster) -> None:
    def is_blocked() -> bool:
        return "restore from an image" in (cluster.status().get("blocked") or {}).get("why", "")

    cluster.wait_until(
        lambda: cluster.promotions() or is_blocked(), RECOVERY_S, "the failover is blocked"
    )
    cluster.assert_holds(lambda: True, 8, "no standby is promoted")


@pytest.mark.campaign
@pytest.mark.parametrize("keeper", [True, False], ids=["keeper", "async"])
def test_restored_standby_is_promoted_only_on_an_operators_command(lab, tmp_path, keeper):
    cluster = InstalledCluster.build(lab, keeper=keeper)
    old, (standby,) = cluster.primary, cluster.standbys
    standby.save_disks(tmp_path / "image")
    lock_out(old, MONITOR_ADDRESS)
    commit(cluster)
    restore(cluster, standby, tmp_path / "image")
    cluster.power_off(old)
    cluster.power_on(standby)
    wait_until_blocked_by_restore(cluster)
    assert ("--overrule-synchronous" in follow_advice(cluster)) == keeper
    assert not report_of_takeover(cluster, standby)["loss_proven"]
    assert cluster.lost_commits(cluster.ledger)


@pytest.mark.campaign
def test_standby_that_was_restored_while_the_daemon_was_stopped_proves_nothing(lab, tmp_path):
    cluster = InstalledCluster.build(lab, keeper=True)
    old, (standby,) = cluster.primary, cluster.standbys
    cluster.monitor.systemctl("stop", "failoverd")
    lock_out(old, MONITOR_ADDRESS)  # The keeper would save the commits without the daemon.
    commit(cluster, 10)
    standby.save_disks(tmp_path / "image")
    commit(cluster)
    cluster.power_off(old, standby)
    standby.restore_disks(tmp_path / "image")
    cluster.power_on(standby)
    cluster.monitor.systemctl("start", "failoverd")
    assert "confirm-fenced" in follow_advice(cluster)  # The daemon's stop disarmed the switch.
    assert_loss_is_not_verified(cluster, standby)


@pytest.mark.campaign
def test_restored_journal_and_keeper_prove_nothing(lab, tmp_path):
    cluster = InstalledCluster.build(lab, keeper=True)
    old, (standby,) = cluster.primary, cluster.standbys
    cluster.monitor.save_disks(tmp_path / "image")
    commit(cluster, 10)
    lock_out(old, standby.address)
    commit(cluster)
    cluster.power_off(old, cluster.monitor)
    cluster.monitor.restore_disks(tmp_path / "image")
    cluster.power_on(cluster.monitor)
    assert_loss_is_not_verified(cluster, standby)


@pytest.mark.campaign
def test_journal_from_before_a_failover_does_not_bring_back_the_replaced_primary(lab, tmp_path):
    cluster = InstalledCluster.build(lab, keeper=True, settings={"rejoin_delay": "0s"})
    old, (standby,) = cluster.primary, cluster.standbys
    cluster.monitor.save_disks(tmp_path / "image")
    cluster.power_off(old)
    report_of_takeover(cluster, standby)
    commit(cluster)
    cluster.power_off(standby, cluster.monitor)
    cluster.monitor.restore_disks(tmp_path / "image")
    cluster.power_on(old, standby)
    standby.wait_for_systemd()
    cluster.power_on(cluster.monitor)
    cluster.wait_until(
        lambda: "adopt pg2" in cluster.monitor.failoverd_output("status"),
        RECOVERY_S,
        "it names pg2",
    )
    assert cluster.monitor.failoverd("unfence", old.name, "--yes", check=False).returncode == 1
    adopt = ["adopt", standby.name, "--yes"]
    cluster.wait_until(
        lambda: not cluster.monitor.failoverd(*adopt, check=False).returncode,
        RECOVERY_S,
        "it is adopted",
    )
    cluster.wait_until_recovered()
    cluster.assert_never_two_primaries()
    cluster.assert_nothing_lost()


@pytest.mark.campaign
def test_salvage_from_a_restored_primary_proves_nothing(lab, tmp_path):
    cluster = InstalledCluster.build(lab)
    old, (standby,) = cluster.primary, cluster.standbys
    old.save_disks(tmp_path / "image")
    commit(cluster, 10)
    lock_out(old, standby.address)
    commit(cluster)
    cluster.monitor.systemctl("stop", "failoverd")
    restore(cluster, old, tmp_path / "image")
    cluster.power_on(old)
    cluster.monitor.systemctl("start", "failoverd")
    wait_until_blocked_by_restore(cluster)
    follow_advice(cluster)
    assert not report_of_takeover(cluster, standby)["loss_proven"]
    assert cluster.lost_commits(cluster.ledger)


@pytest.mark.campaign
def test_loss_is_not_measured_on_the_restored_disk_of_the_old_primary(lab, tmp_path):
    cluster = InstalledCluster.build(lab)
    old, (standby,) = cluster.primary, cluster.standbys
    lock_out(old, standby.address)
    old.save_disks(tmp_path / "image")
    commit(cluster)
    cluster.power_off(old)
    cluster.wait_until(
        lambda: cluster.promotions() or cluster.status().get("blocked"),
        RECOVERY_S,
        "failoverd decides",
    )
    if not cluster.promotions():
        follow_advice(cluster)
    report_of_takeover(cluster, standby)
    old.restore_disks(tmp_path / "image")
    cluster.power_on(old)
    cluster.wait_until(
        lambda: "but now ends at" in cluster.monitor.failoverd_output("report"),
        RECOVERY_S,
        "it is read",
    )
    assert not cluster.status()["last_incident"]["loss_proven"]


@pytest.mark.campaign
def test_failover_after_a_restart_of_the_daemon_proves_that_nothing_is_lost(lab):
    cluster = InstalledCluster.build(lab, keeper=True)
    old, (standby,) = cluster.primary, cluster.standbys
    cluster.monitor.systemctl("restart", "failoverd")
    cluster.wait_until_protected()
    commit(cluster)
    cluster.power_off(old)
    report = report_of_takeover(cluster, standby)
    assert (report["lost_bytes"], report["loss_proven"]) == (0, True)
    cluster.assert_nothing_lost()
