"""`failoverd setup` takes unmonitored servers to a passing check with one command."""

import re

import pytest

from tests.lab.harness.checks.terminal_output import assert_plans
from tests.lab.harness.hosts.debian import DebianHost
from tests.lab.harness.hosts.systemd_host import SystemdHost
from tests.lab.harness.operators.newcomer import FreshHost, Newcomer, written
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.campaign, pytest.mark.timeout(400)]


class FreshDebian(FreshHost, DebianHost):
    """A host with its configuration in /etc, and the unit postgresql@15-main."""

    may = ()


class FreshUnit(FreshHost, SystemdHost):
    """A host whose unit runs as postgres, like PGDG's."""

    may = ()


SETUP = block("install.md", "failoverd setup", __file__)
DIRECT, YES = "1", "y"
CONFIG = "/etc/failoverd/config.yaml"
GATE_FILES = (
    "find /usr/local /opt /etc/systemd/system /var/lib/postgresql"
    " -name '*failoverd-start-gate*' -o -path '*/.failoverd/gate'"
)


def lines_of(output):
    """Return the lines, without the warning that depends on the machine's load and its fix."""
    return re.sub(r"(?m)^warn .*: login_shell: .*\n(?: +fix: .*\n)?", "", output).splitlines()


def warnings(output):
    """Return the checks that warn or fail."""
    return {line.split(": ")[1] for line in lines_of(output) if line[:4] in ("warn", "FAIL")}


def gate_files(host):
    return host.run(["sh", "-c", GATE_FILES], check=False).stdout.split()


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [(FreshHost, {"start_gate"}), (FreshDebian, set()), (FreshUnit, {"unit_restart"})],
)
def test_setup_leads_to_a_passing_check_and_undo_removes_everything(lab, hosts, expected):
    operator = Newcomer(lab, hosts=hosts)
    pg1 = operator.host("pg1")
    if hosts is FreshDebian:  # The unit gets the gate even though it did not start this server.
        operator.types("systemctl stop postgresql@15-main", pg1)
        start = "pg_ctlcluster --skip-systemctl-redirect 15 main start >/dev/null 2>&1 </dev/null"
        assert operator.types(start, pg1).returncode == 0
    done = operator.answers(SETUP, DIRECT, YES)
    written(lab.directory, "setup.txt", done.stdout)
    assert done.returncode == 0, done.stdout
    assert warnings(done.stdout) == expected, done.stdout
    assert len(lines_of(done.stdout)) <= 50, done.stdout
    assert_plans(done.stdout, 10)
    assert "A bare `pg_ctl start` bypasses the gate" in done.stdout
    assert ("/15/main || exit" in done.stdout) is (hosts is FreshHost)
    assert "failover:" not in operator.types(f"cat {CONFIG}").stdout
    keys = pg1.run(["cat", "/var/lib/postgresql/.ssh/authorized_keys"]).stdout
    key = re.match(r'restrict,from="192\.0\.2\.1",command="([^"]+)"', keys)
    assert key, keys
    program = pg1.run(["cat", key[1]]).stdout
    assert ("PINNED_debian_cluster=15/main" in program) is (hosts is FreshDebian)
    assert len(gate_files(pg1)) == (2 if hosts is FreshHost else 3)
    again = operator.answers(SETUP)
    assert again.returncode == 0, again.stdout
    assert "Everything is already set up." in again.stdout
    assert "To be changed" not in again.stdout
    undone = operator.answers("failoverd setup --undo", YES)
    assert undone.returncode == 0, undone.stdout
    assert "kept" not in undone.stdout
    assert_plans(undone.stdout, 10)
    assert gate_files(pg1) == []
    assert pg1.sql("select count(*) from pg_roles where rolname like 'failoverd%'") == "0"
    assert pg1.sql("show wal_keep_size") == "0"
    assert "failoverd" not in (pg1.data / "pg_hba.conf").read_text()


def test_existing_installation_gets_the_gate_and_keeps_its_settings(lab):
    operator = Newcomer(lab, hosts=FreshUnit)
    pg1 = operator.host("pg1")
    first = operator.answers(f"{SETUP.strip()} --no-start-gate --no-auto-recovery", DIRECT, YES)
    assert {"start_gate", "not_covered"} <= warnings(first.stdout), first.stdout
    assert (first.returncode, gate_files(pg1)) == (0, []), first.stdout
    before = operator.types(f"sed -i '1i # ours' {CONFIG}; cat {CONFIG}").stdout
    program = "$(find /usr/local /opt -name failoverd-host)"
    operator.types(f"sed -i 's/^DIGEST=.*/DIGEST=old/' {program}", pg1)
    assert "host_program" in warnings(operator.types("failoverd check").stdout)

    upgrade = operator.types("failoverd setup --yes")
    assert warnings(upgrade.stdout) == {"not_covered", "unit_restart"}, upgrade
    assert operator.types(f"cat {CONFIG}").stdout == before
    assert len(gate_files(pg1)) == 3

    accepted = operator.types("failoverd setup --yes --auto-recovery")
    assert warnings(accepted.stdout) == {"unit_restart"}, accepted
    after = operator.types(f"cat {CONFIG}").stdout
    assert (after.startswith("# ours"), "ladder" in after) == (True, False)

    # An interrupted setup can leave the gate of an earlier release beside a new host program.
    gate = operator.types("find /usr/local /opt -name failoverd-start-gate", pg1).stdout.strip()
    earlier = f"cp -p {gate} /root/gate; sed -i '$a # earlier' {gate}"
    watcher = f"failoverd-watcher-{pg1.service.replace('@', '-')}"
    has_script = f"ls -l /proc/$(systemctl show -P MainPID {watcher})/fd | grep -q {gate}"
    restart = f"systemctl restart {watcher}; until {has_script}; do sleep 0.1; done"
    replace = f"cp -p /root/gate {gate}.new; mv {gate}.new {gate}"
    for on_disk_or_running in (earlier, f"{earlier}; {restart}; {replace}"):
        operator.types(on_disk_or_running, pg1)
        assert "are from another release" in operator.types("failoverd check").stdout
        repaired = operator.types("failoverd setup --yes --start-gate")
        assert warnings(repaired.stdout) == {"unit_restart"}, repaired
    operator.types(replace, pg1)  # The setup of another cluster on this host does the same.
    assert "already set up" in operator.types("failoverd setup --yes --start-gate").stdout

    # A drop-in that ignores the gate's exit status no longer protects anything.
    drop_in = f"/etc/systemd/system/{pg1.service}.service.d/zz-failoverd-start-gate.conf"
    operator.types(f"sed -i 's/Pre=/Pre=-/' {drop_in}; systemctl daemon-reload", pg1)
    operator.types(f"sed -i /accept_differences/d {CONFIG}")
    assert "FAIL  main/pg1: start_gate" in operator.types("failoverd check").stdout
    undone = operator.types("failoverd setup --undo --yes")
    assert "has changed since setup created it, so it was kept." in undone.stdout
    assert len(gate_files(pg1)) == 2
    assert operator.types(f"systemctl restart {pg1.service}", pg1).returncode == 0


def test_hba_error_or_unreachable_host_stops_setup_before_any_change(lab):
    operator = Newcomer(lab)
    pg1 = operator.host("pg1")
    rules = pg1.data / "pg_hba.conf"
    before = rules.read_text()
    rules.write_text(f"{before}\nhots all all all trust\n")
    invalid = operator.types(f"{SETUP.strip()} --yes")
    assert invalid.returncode == 1
    assert "has an error, so PostgreSQL cannot reload it: line" in invalid.stderr
    rules.write_text(before)
    lab.part(lab.monitor, operator.host("pg2"))
    unreachable = operator.types(f"{SETUP.strip()} --yes")
    assert unreachable.returncode == 1
    assert "cannot log in to pg2: " in unreachable.stderr
    assert pg1.sql("select count(*) from pg_roles where rolname like 'failoverd%'") == "0"
    assert rules.read_text() == before
    assert operator.types("ls -A /etc/failoverd").stdout == ""
