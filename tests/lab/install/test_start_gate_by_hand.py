"""The commands in the manual install, override and remove the gate on a Debian host."""

import pytest

from tests.lab.harness.hosts.debian import DebianHost, wait_until_up
from tests.lab.harness.operators.newcomer import FreshHost, Newcomer
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]

UNIT = "postgresql@15-main"
WATCHER = "failoverd-watcher-postgresql-15-main"


class FreshDebian(FreshHost, DebianHost):
    pass


def in_lab(script):
    """Move the gate's script to /opt, because the lab's /usr is read-only."""
    return script.replace("/usr/local/libexec", "/opt/libexec")


def commands(words):
    return in_lab(block("manual-setup.md", words, __file__))


def test_closed_gate_holds_a_start_until_it_is_overridden_or_removed(lab):
    operator = Newcomer(lab, hosts=FreshDebian)
    pg1 = operator.host("pg1")

    def as_root(script, text=""):
        return pg1.run(["sh", "-ec", f"cd /tmp\n{script}"], input=text, timeout_s=100).stdout

    printed = operator.types(f"cd /tmp\n{commands('start-gate >')}cat failoverd-start-gate")
    as_root("cat > failoverd-start-gate", printed.stdout)
    as_root(commands("--register"))
    folder = f"/etc/systemd/system/{UNIT}.service.d"
    as_root(
        f"mkdir {folder}; cat > {folder}/zz-failoverd-start-gate.conf", commands("ExecStartPre")
    )
    as_root(f"cat > /etc/systemd/system/{WATCHER}.service", commands("--watch"))
    as_root(commands("enable --now"))
    as_root(f"{commands('|| exit')}")
    as_root("cd /var/lib/postgresql/.failoverd/gate/*/var/lib/postgresql/15/main; touch closed")

    as_root(f"systemctl restart --no-block {UNIT}")
    request = "find /var/lib/postgresql/.failoverd/gate -name request"
    operator.sees(lambda: as_root(request), "the gate holds the start")
    assert pg1.show("SubState", UNIT) == "start-pre"
    as_root(in_lab(block("repairs.md", "--override", __file__)).removeprefix("sudo "))
    wait_until_up(pg1)

    assert pg1.show("ActiveState", WATCHER) == "active"

    as_root(commands("rm -r"))
    as_root(f"systemctl restart {UNIT}")
    wait_until_up(pg1)
