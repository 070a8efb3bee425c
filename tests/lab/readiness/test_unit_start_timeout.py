"""`check` reports a systemd unit that would kill the server during a long crash recovery."""

from typing import ClassVar

import pytest

from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.hosts.systemd_host import POSTGRES, UNIT, SystemdHost
from tests.lab.harness.operators.check_command import becomes

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.systemd, pytest.mark.timeout(400)]

IMPATIENT = POSTGRES.replace("[Service]\n", "[Service]\nType=notify\nTimeoutStartSec=30s\n")


class ImpatientHost(SystemdHost):
    units: ClassVar = {f"lib/systemd/system/{UNIT}.service": IMPATIENT}


def test_start_timeout_is_reported_until_the_printed_fix_removes_it(lab):
    named = {"pg1": {"postgres": {"service": UNIT}}}
    cluster = QuickCluster.build(lab, synchronous=False, rate=20, kind=ImpatientHost, nodes=named)
    result = becomes(lab, "warn", "server_start", "pg1")
    assert f"{UNIT} has TimeoutStartSec=30s" in result["sentence"]
    cluster.pg1.run(["sh", "-ec", result["fix"]])
    becomes(lab, "pass", "server_start", "pg1")
