"""The safeguards work in units that the operator has changed, and after an upgrade."""

from typing import ClassVar

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import PGDG_UNIT, PgdgServer
from tests.lab.harness.hosts.server import DATA_DIR, SOCKET_DIR
from tests.lab.harness.operators.safeguards import (
    assert_one_primary_for,
)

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
