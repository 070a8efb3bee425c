"""Failovers work with an SSH key that is restricted to running the host program."""

from __future__ import annotations

import pytest

from tests.lab.harness.planned import planned, wait_until_all_stream
from tests.lab.harness.server import HOME
from tests.support.releases import package_before

pytestmark = pytest.mark.lab
FILE = f"{HOME}/failoverd-host"


def hardened(lab, package=None):
    """Install the host program and restrict the key to it, as docs/install.md describes.

    The program goes in the home directory because /usr is read-only on lab hosts. If `package` is
    given, that release of failoverd generates the program.
    """
    lab.monitor.write_config(lab.servers)
    for server in lab.servers:
        text = lab.monitor.failoverd("host-program", server.name, package=package).stdout
        file = server.home / "failoverd-host"
        file.write_text(text)
        file.chmod(0o755)
        keys = server.home / ".ssh/authorized_keys"
        keys.write_text(f'restrict,command="{FILE}" {lab.monitor.public_key}')


@pytest.mark.campaign
def test_the_program_of_the_release_before_goes_on_working_and_check_names_it(lab):
    servers = lab.pair(synchronous=False)
    hardened(lab, package_before())
    w = planned(lab, servers=servers)
    told = lab.monitor.failoverd("check", check=False).stdout
    assert "failoverd host-program pg1 > failoverd-host.pg1" in told
    w.pg1.kill9_postmaster()
    w.wait_until_failed_over()
    wait_until_all_stream(w)
    w.ledger.wait_for(100)
    assert w.ledger.check(w.pg2, enough=100).lost == ()


@pytest.mark.campaign
def test_a_failover_and_the_way_back_need_no_more_than_that_program(lab):
    servers = lab.pair(synchronous=False)
    hardened(lab)
    w = planned(lab, servers=servers)
    for words in (["id"], ["sh"], ["cat", "/etc/passwd"]):
        refused = lab.monitor.ssh(w.pg1, *words)
        assert refused.returncode == 126
        assert refused.stdout == "reason=refused: not a failoverd request\n"
        assert "failoverd: refused: " in refused.stderr
    w.pg1.kill9_postmaster()
    w.wait_until_failed_over()
    wait_until_all_stream(w)
    assert w.pg1.in_recovery
    w.ledger.wait_for(100)
    assert w.ledger.check(w.pg2, enough=100).lost == ()
