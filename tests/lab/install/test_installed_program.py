"""Failovers work with an SSH key that is restricted to running the host program."""

import pytest

from tests.lab.harness.clusters.with_rejoin import planned, wait_until_all_stream
from tests.lab.harness.hosts.server import HOME

pytestmark = pytest.mark.lab
FILE = f"{HOME}/failoverd-host"


def hardened(lab):
    """Install the host program and restrict the key to it, as the manual describes.

    The program goes in the home directory because /usr is read-only on lab hosts.
    """
    lab.monitor.write_config(lab.servers)
    for server in lab.servers:
        text = lab.monitor.failoverd("host-program", server.name).stdout
        file = server.home / "failoverd-host"
        file.write_text(text)
        file.chmod(0o755)
        keys = server.home / ".ssh/authorized_keys"
        keys.write_text(f'restrict,command="{FILE}" {lab.monitor.public_key}')


@pytest.mark.campaign
def test_restricted_key_suffices_for_failover_and_rejoin(lab):
    servers = lab.pair(synchronous=False)
    hardened(lab)
    cluster = planned(lab, servers=servers)
    for command in (["id"], ["sh"], ["cat", "/etc/passwd"]):
        refused = lab.monitor.ssh(cluster.pg1, *command)
        assert refused.returncode == 126
        assert refused.stdout == "reason=refused: not a failoverd request\n"
        assert "failoverd: refused: " in refused.stderr
    cluster.pg1.kill9_postmaster()
    cluster.wait_until_failed_over()
    wait_until_all_stream(cluster)
    assert cluster.pg1.in_recovery
    cluster.ledger.wait_for(100)
    cluster.assert_nothing_lost(cluster.pg2, enough=100)
