"""`failoverd check` detects a dedicated replication network and suggests the configuration.

Failovers with that configuration are tested by `network=one-for-replication` in installations.py.
"""

import json

import pytest

from tests.lab.harness.clusters.installations import replicate_by_own_network
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.hosts.monitor import CLUSTER

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(300)]


def test_check_suggests_replication_host_addresses(lab):
    servers = lab.pair(synchronous=False)
    for host in servers:
        replicate_by_own_network(host)
    servers[1].wait_until_streaming()
    planned(lab, servers=servers, rate=50)

    def findings():
        result = lab.monitor.failoverd("check", "--json", check=False, timeout_s=100)
        checks = json.loads(result.stdout)["clusters"][CLUSTER]["checks"]
        return [check for check in checks if "replication_host" in str(check)]

    (check,) = lab.monitor.wait_until(findings, 60, "`check` reports the problem")
    wanted = "{pg1: {replication_host: 198.51.100.11}, pg2: {replication_host: 198.51.100.12}}"
    assert check["verdict"] == "warn"
    assert wanted in str(check)
