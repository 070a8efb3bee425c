"""Restoring a disk image or a journal, or losing the journal, is safe."""

import shutil

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.operators.safeguards import (
    assert_one_primary_for,
    is_armed,
    is_gate_open,
    request_restart,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]


def remove_journal(directory):
    for file in directory.glob("journal*"):
        file.unlink()


def copy_journal(cluster, source, target):
    cluster.monitor.systemctl("stop", "failoverd")
    remove_journal(target)
    for file in source.glob("journal*"):
        shutil.copy2(file, target)
        shutil.chown(target / file.name, file.stat().st_uid, file.stat().st_gid)
    cluster.monitor.systemctl("start", "failoverd")


def switch_over(cluster):
    old = cluster.primary
    cluster.wait_until_protected()
    cluster.monitor.failoverd("switchover", "--yes", timeout_s=120)
    cluster.wait_until_protected()
    assert cluster.primary is not old


def test_old_primary_restored_from_an_image_taken_during_a_pause_takes_no_writes(lab, tmp_path):
    cluster = InstalledCluster.build(lab, settings={"rejoin_delay": "0s"})
    old = cluster.primary
    cluster.monitor.failoverd("pause")
    cluster.wait_until(lambda: is_gate_open(old), RECOVERY_S, "the gate is open")
    old.systemctl("stop", old.service)
    cluster.power_off(old)
    old.save_disks(tmp_path / "image")
    cluster.power_on(old)
    cluster.wait_until_recovered()
    cluster.monitor.failoverd("resume")
    switch_over(cluster)

    cluster.power_off(old)
    old.restore_disks(tmp_path / "image")
    cluster.power_on(old)
    assert_one_primary_for(cluster, 40)


def test_journal_restored_from_before_a_switchover_still_protects_the_primary(lab, tmp_path):
    cluster = InstalledCluster.build(lab, settings={"rejoin_delay": "0s"})
    state, backup = cluster.monitor.path(STATE_DIR), tmp_path / "backup"
    backup.mkdir()
    copy_journal(cluster, state, backup)
    switch_over(cluster)
    primary, promotions = cluster.primary, len(cluster.promotions())

    copy_journal(cluster, backup, state)
    cluster.wait_until(
        lambda: cluster.status()["primary"] == primary.name,
        RECOVERY_S,
        "the daemon finds the primary",
    )
    cluster.wait_until(
        lambda: is_armed(cluster) and cluster.status()["dead_man"]["node"] == primary.name,
        25,
        "the switch is armed",
    )
    request_restart(cluster, primary)
    cluster.wait_for_writes(45)
    cluster.assert_never_two_primaries()
    assert (cluster.primary, len(cluster.promotions())) == (primary, promotions)


def test_cluster_returns_from_a_power_cut_that_destroys_the_journal(lab):
    cluster = InstalledCluster.build(lab)
    cluster.power_off(*cluster.hosts)
    remove_journal(cluster.monitor.path(STATE_DIR))
    cluster.power_on(*cluster.hosts)
    cluster.wait_until_recovered(60)
    cluster.assert_never_two_primaries()
