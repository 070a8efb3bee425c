"""The safeguards work in units that the operator has changed, and after an upgrade."""

from __future__ import annotations

import shutil
from typing import ClassVar

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PGDG_UNIT, DebianServer, PgdgServer
from tests.lab.harness.hosts.server import DATA_DIR, SOCKET_DIR
from tests.lab.harness.operators.safeguards import (
    assert_one_primary_for,
    primary_unharmed,
)
from tests.support.releases import BEFORE_LEASE, package_before
from tests.systemd.machine import COMMAND

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(500)]

SANDBOX = f"""\
[Service]
ProtectSystem=strict
ReadWritePaths={DATA_DIR} {SOCKET_DIR} /var/log/postgresql
"""


class SandboxedServer(PgdgServer):
    units: ClassVar = {"lib/systemd/system/postgresql-15.service": PGDG_UNIT + SANDBOX}


class OverriddenServer(PgdgServer):
    """Has the drop-in of `systemctl edit`, which resets the commands that precede the start."""

    def _install(self) -> None:
        super()._install()
        drop_in = self.path(f"/etc/systemd/system/{self.service}.service.d/override.conf")
        drop_in.parent.mkdir()
        drop_in.write_text("[Service]\nExecStartPre=\nExecStartPre=/bin/true\n")


def assert_replaced_primary_stays_fenced(cluster):
    """Replace the primary while its host is off, then boot it while only the gate can stop it."""
    old = cluster.primary
    cluster.power_off(old)
    cluster.wait_until_recovered()
    cluster.power_off(cluster.monitor)
    cluster.power_on(old)
    assert_one_primary_for(cluster, 20)
    # Without this, a unit that never tried to start would pass too.
    refusal = "failoverd-start-gate: not starting"
    cluster.wait_until(lambda: refusal in old.unit_log(), 60, "the gate refuses the start")
    cluster.assert_never_two_primaries()


@pytest.mark.parametrize("kind", [SandboxedServer, OverriddenServer], ids=["sandbox", "override"])
def test_gate_of_a_customized_unit_admits_the_primary_and_holds_a_replaced_one(lab, kind):
    cluster = InstalledCluster.build(lab, kind=kind)
    primary = cluster.primary
    assert "failoverd-start-gate" in primary.show("ExecStartPre")
    primary.systemctl("restart", primary.service)
    cluster.wait_until_protected()
    assert (cluster.primary, cluster.promotions()) == (primary, [])
    assert_replaced_primary_stays_fenced(cluster)


def build_with_earlier_scripts(lab):
    """Set a cluster up with the last release before the lease, then upgrade only the daemon."""
    cluster = InstalledCluster(lab, 1, DebianServer)
    cluster.create_cluster()
    shutil.copytree(package_before(BEFORE_LEASE), cluster.monitor.path("/opt/earlier"))
    cluster.monitor.path("/opt/earlier").chmod(0o755)
    command = cluster.monitor.path("/usr/local/bin/failoverd")
    command.write_text(COMMAND.replace("=/opt/failoverd:", "=/opt/earlier:"))
    cluster.run_setup()
    cluster.start_clients()
    cluster.wait_until_protected()
    with primary_unharmed(cluster, then_s=10):
        command.write_text(COMMAND)
        cluster.monitor.systemctl("restart", "failoverd")
        cluster.wait_until_protected()
    return cluster


def test_scripts_of_an_earlier_release_still_fence_an_isolated_primary(lab):
    cluster = build_with_earlier_scripts(lab)
    cluster.isolate(cluster.primary)
    cluster.wait_until_recovered(30)
    assert_one_primary_for(cluster, 5)
