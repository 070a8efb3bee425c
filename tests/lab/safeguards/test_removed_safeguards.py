"""Configuration management removes or overwrites what setup installed (rule 30)."""

import pytest

from tests.lab.harness.clusters.booted import RECOVERY_S
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.operators.safeguards import (
    GATE,
    assert_one_primary_for,
    has_marker,
    is_armed,
    primary_unharmed,
)

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.timeout(900)]

NOTICED_WITHIN_S = 30
UNITS = "/etc/systemd/system"
DROP_IN = f"{UNITS}/postgresql*.service.d/zz-failoverd-start-gate.conf"
WATCHER = f"$(basename {UNITS}/failoverd-watcher-*.service)"
PURGE = f"find {UNITS} -name '*failoverd*' ! -type d -delete && systemctl daemon-reload"
NO_GATE, NO_WATCHER = "does not run the start gate", "watcher's unit"
DAMAGES = {
    "drop-in removed without a reload": (f"rm {DROP_IN}", NO_GATE),
    "drop-in emptied": (f"truncate -s 0 {DROP_IN} && systemctl daemon-reload", NO_GATE),
    "drop-in masked": (f"ln -sf /dev/null {DROP_IN} && systemctl daemon-reload", NO_GATE),
    "script removed": (f"rm {GATE}", "start gate's script"),
    "script overwritten": (f"echo '#!/bin/sh' >/tmp/x && install /tmp/x {GATE}", "gate's script"),
    "state removed": ("rm -r ~postgres/.failoverd/gate", "state directory"),
    "watcher disabled": (f"systemctl disable {WATCHER}", NO_WATCHER),
    "watcher masked": (f"ln -sf /dev/null {UNITS}/{WATCHER}", NO_WATCHER),
    "watcher stopped": (f"systemctl stop {WATCHER}", NO_WATCHER),
    "sudo rule removed": ("rm /etc/sudoers.d/failoverd_setup", "sudo rule"),
    "sudo rule emptied": ("truncate -s 0 /etc/sudoers.d/failoverd_setup", "sudo rule"),
    "key removed": ("sed -i /failoverd-host/d ~postgres/.ssh/authorized_keys", "SSH key"),
    "host program removed": ("rm /usr/local/libexec/failoverd-host", "its program"),
}


def reported(cluster, node):
    """Return what `status` says about the node's safeguards."""
    problems = cluster.status()["verdict"]["problems"]
    return " ".join(
        p["sentence"] for p in problems if (p["kind"], p["subject"]) == ("safeguard", node.name)
    )


def run_printed_fix(cluster):
    lines = cluster.monitor.failoverd_output("status").splitlines()
    (fix,) = (line.partition(": failoverd ")[2] for line in lines if "--start-gate" in line)
    cluster.monitor.failoverd(*fix.split(), "--yes", timeout_s=300)


def wait_until_well(cluster):
    cluster.wait_until(
        lambda: cluster.status()["verdict"]["level"] == "well", RECOVERY_S, "all is well"
    )


@pytest.mark.campaign
def test_primary_whose_units_were_purged_does_not_return_as_a_second_primary(lab):
    cluster = InstalledCluster.build(lab, defaults=True)
    old = cluster.primary
    old.run(["sh", "-ec", PURGE])
    cluster.wait_until(
        lambda: NO_GATE in reported(cluster, old), NOTICED_WITHIN_S, "status names the gate"
    )
    assert cluster.status()["coverage"]["host_loss"]["action"] == "wait"
    old.run(["sync"])
    cluster.power_off(old)
    cluster.wait_until(
        lambda: cluster.status()["state"] == "blocked", RECOVERY_S, "the failover is blocked"
    )
    cluster.power_on(old)
    cluster.wait_for_writes()
    assert_one_primary_for(cluster, 3)
    assert cluster.promotions() == []


@pytest.mark.campaign
@pytest.mark.parametrize(("first", "kind"), [(0, DebianServer), (1, PgdgServer)])
def test_status_names_each_missing_part_and_a_command_that_restores_it(lab, first, kind):
    """Each kind of unit gets every other damage, and so some to its drop-in and to its watcher."""
    cluster = InstalledCluster.build(lab, kind=kind)
    wait_until_well(cluster)
    with primary_unharmed(cluster):
        for name in list(DAMAGES)[first::2]:
            command, words = DAMAGES[name]
            for server in cluster.servers:
                server.run(["sh", "-ec", command])
            cluster.wait_until(
                lambda words=words: all(
                    words in reported(cluster, node) for node in cluster.servers
                ),
                NOTICED_WITHIN_S,
                f"status reports: {name}",
            )
            run_printed_fix(cluster)
            wait_until_well(cluster)
            assert is_armed(cluster)


@pytest.mark.campaign
def test_gate_that_is_removed_while_the_daemon_is_away_disarms_the_switch(lab):
    cluster = InstalledCluster.build(lab)
    old, (standby,) = cluster.primary, cluster.standbys
    cluster.power_off(cluster.monitor)
    old.run(["sh", "-ec", f"rm {DROP_IN} && sync"])
    cluster.wait_until(
        lambda: not has_marker(standby), NOTICED_WITHIN_S, "the watcher releases the lease"
    )
    cluster.power_off(old)
    cluster.power_on(cluster.monitor)
    cluster.wait_until(
        lambda: cluster.status().get("state") == "blocked", RECOVERY_S, "the failover is blocked"
    )
    cluster.power_on(old)
    cluster.wait_for_writes()
    assert cluster.promotions() == []


@pytest.mark.campaign
def test_reboot_of_a_standby_reports_no_missing_safeguard(lab):
    cluster = InstalledCluster.build(lab)
    (standby,) = cluster.standbys
    cluster.shut_down(standby)
    cluster.power_on(standby)

    def is_well():
        assert not reported(cluster, standby)
        return cluster.status()["verdict"]["level"] == "well"

    cluster.wait_until(is_well, RECOVERY_S, "all is well")
