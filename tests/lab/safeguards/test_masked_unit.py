"""failoverd does not restart a server whose unit an operator has masked."""

import pytest

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.operators.safeguards import postmaster_pid

pytestmark = [pytest.mark.lab, pytest.mark.systemd, pytest.mark.campaign, pytest.mark.timeout(600)]


def test_crashed_standby_stays_down_while_its_unit_is_masked_until_the_next_boot(lab):
    """Without a start gate, failoverd would bypass the unit with pg_ctlcluster."""
    cluster = InstalledCluster.build(lab, setup_options=["--no-start-gate"])
    _, pg2 = cluster.servers
    pg2.systemctl("mask", "--runtime", pg2.service)
    cluster.kill_postmasters(pg2)
    cluster.wait_until(
        lambda: f"{pg2.service} is masked" in cluster.monitor.log_text, 30, "it is refused"
    )
    assert postmaster_pid(pg2) is None
