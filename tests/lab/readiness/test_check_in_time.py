"""`failoverd check` finishes quickly even if hosts do not respond."""

import signal
import time

import pytest

from tests.lab.harness.hosts.host import signal_all

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


@pytest.mark.campaign
def test_unresponsive_hosts_delay_check_by_at_most_eight_seconds(lab):
    """One host drops all packets. The other accepts SSH connections but never replies."""
    pg1, pg2 = lab.pair(synchronous=False)
    lab.monitor.write_config(lab.servers)

    def check():
        began = time.monotonic()
        output = lab.monitor.failoverd("check", "--direct", check=False, timeout_s=120).stdout
        return time.monotonic() - began, output

    healthy_s, _ = check()
    signal_all(pg1, "sshd", signal.SIGSTOP)
    lab.drop(lab.monitor, pg2)
    silent_s, output = check()
    assert silent_s < healthy_s + 8, output
    assert output.count("FAIL  main/pg2:") == 1
    assert "ping 192.0.2.12" in output
