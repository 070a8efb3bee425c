"""Fencing a primary that systemd restarts automatically and starts at every boot."""

from collections.abc import Mapping
from typing import ClassVar

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.faults.last_candidate_lost import old_primary_takes_writes_again
from tests.lab.harness.hosts.systemd_host import POSTGRES, UNIT, SystemdHost

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

BY_UNIT = {"pg1": {"postgres": {"service": UNIT}}}
SLOW_TO_RESTART = POSTGRES.replace("RestartSec=100ms", "RestartSec=5s")


class PackagedUnitHost(SystemdHost):
    """A host whose unit is in /lib, as packages install it, so it can be masked."""


class LocalUnitHost(SystemdHost):
    """A host whose unit is in /etc/systemd/system, so systemd refuses to mask it."""

    units: ClassVar[Mapping[str, str]] = {f"etc/systemd/system/{UNIT}.service": POSTGRES}


class SlowToRestart(SystemdHost):
    """A host where systemd waits 5 s before it restarts the server."""

    units: ClassVar[Mapping[str, str]] = {f"lib/systemd/system/{UNIT}.service": SLOW_TO_RESTART}


class WithoutMask(SystemdHost):
    """A host where the server's owner may only start and stop the unit."""

    may = ("start", "stop")


def assert_kept_down(cluster, how):
    cluster.wait_until(
        lambda: "pg1 is kept stopped (" in cluster.daemon.log_text, 30, "pg1 is kept stopped"
    )
    log = cluster.daemon.log_text
    assert f"pg1 is kept stopped ({how})" in log
    # Keeping the service down must not delay the promotion.
    assert log.index("pg2 was promoted in") < log.index("pg1 is kept stopped (")
    assert cluster.pg1.postmaster is None
    assert cluster.pg1.show("ActiveState") in ("inactive", "failed")
    assert cluster.status()["nodes"]["pg1"]["job"] == "quarantined"


def assert_pg2_has_all_commits(cluster):
    cluster.ledger.wait_for(20)
    cluster.assert_nothing_lost(cluster.pg2, enough=20)
    assert not cluster.pg2.in_recovery


@pytest.mark.parametrize(
    ("kind", "how", "enabled"),
    [
        (PackagedUnitHost, f"{UNIT} is masked", "masked"),
        pytest.param(LocalUnitHost, f"{UNIT} is disabled", "disabled", marks=pytest.mark.campaign),
    ],
)
def test_always_restarting_unit_is_kept_down_across_reboot(lab, kind, how, enabled):
    cluster = QuickCluster.build(lab, rate=50, kind=kind, nodes=BY_UNIT, rejoin="manual")
    cluster.pg1.sigstop_all()
    cluster.wait_until_failed_over(40)
    assert_kept_down(cluster, how)
    assert cluster.pg1.run(["systemctl", "is-enabled", UNIT], check=False).stdout.strip() == enabled
    cluster.pg1.reboot(lab.network)
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["host"] == "ok", 20, "its host answers again"
    )
    assert cluster.pg1.postmaster is None
    assert cluster.pg1.show("ActiveState") == "inactive"
    # If an operator starts it anyway, it is read-only.
    cluster.pg1.run(["systemctl", "unmask", UNIT])
    cluster.pg1.start()
    assert cluster.pg1.in_recovery
    assert_pg2_has_all_commits(cluster)


@pytest.mark.campaign
def test_failover_completes_before_slow_systemd_restart(lab):
    cluster = QuickCluster.build(lab, rate=50, kind=SlowToRestart, nodes=BY_UNIT, rejoin="manual")
    cluster.pg1.kill9_all()
    cluster.wait_until_failed_over()
    assert_kept_down(cluster, f"{UNIT} is masked")
    assert_pg2_has_all_commits(cluster)


@pytest.mark.campaign
def test_guard_survives_reboot_if_unit_cannot_be_masked(lab):
    """PostgreSQL starts at boot, but only as a standby without an upstream."""
    cluster = QuickCluster.build(lab, rate=50, kind=WithoutMask, nodes=BY_UNIT, rejoin="manual")
    cluster.pg1.sigstop_all()
    cluster.wait_until_failed_over(40)
    assert_kept_down(
        cluster,
        "only its standby.signal keeps it from starting as a primary, because systemctl mask"
        " postgresql-lab: sudo: a password is required",
    )
    boot_id = cluster.pg1.run(["cat", "/proc/sys/kernel/random/boot_id"]).stdout
    cluster.pg1.reboot(lab.network)
    assert cluster.pg1.run(["cat", "/proc/sys/kernel/random/boot_id"]).stdout != boot_id
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["role"] == "standby", 30, "pg1 is up, read-only"
    )
    assert cluster.pg1.in_recovery
    cluster.wait_until(
        lambda: cluster.status()["nodes"]["pg1"]["guard"] == "ours", 30, "its guard is seen"
    )
    assert cluster.status()["state"] == "watching"
    assert_pg2_has_all_commits(cluster)


@pytest.mark.campaign
def test_old_primary_is_restarted_through_its_unit_if_no_candidate_remains(lab):
    cluster = QuickCluster.build(
        lab, rate=50, kind=SlowToRestart, nodes=BY_UNIT, rejoin="manual", dead_man=False
    )
    old_primary_takes_writes_again(lab, cluster, lambda: cluster.pg1.systemctl("stop", UNIT))
    assert "was restarted as the primary" in cluster.daemon.log_text
    assert cluster.pg1.postmaster is not None
    assert cluster.pg1.show("MainPID") == str(cluster.pg1.postmaster.pid)


@pytest.mark.campaign
def test_suggested_commands_fence_always_restarting_unit(lab):
    """The commands must write the guard first, or systemd restarts the server as a primary."""
    cluster = QuickCluster.build(
        lab, rate=50, kind=PackagedUnitHost, nodes=BY_UNIT, rejoin="manual", dead_man=False
    )
    lab.drop(lab.monitor, cluster.pg1, 22)
    cluster.pg1.sigstop_all()
    advice = lab.monitor.wait_for_state("blocked", 60)["blocked"]["advice"]
    commands = advice.partition("data directory: ")[2].partition(").")[0]
    assert commands.endswith(f"; sudo systemctl stop {UNIT}")
    cluster.pg1.run(["sh", "-c", commands], user="postgres")
    assert cluster.pg1.postmaster is None
    confirm_fenced = ("confirm-fenced", "pg1", "--reason", "I have typed it", "--yes", "--no-wait")
    cluster.wait_until(
        lambda: lab.monitor.failoverd(*confirm_fenced, check=False).returncode == 0,
        40,
        "confirm-fenced is accepted",
    )
    cluster.wait_until_failed_over(40)
    cluster.pg1.start()
    assert cluster.pg1.in_recovery
