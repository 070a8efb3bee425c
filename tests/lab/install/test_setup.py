"""`failoverd setup`: from servers that nobody watches to a green check, by one command."""

from __future__ import annotations

import re

import pytest

from tests.lab.harness.debian import DebianHost
from tests.lab.harness.newcomer import FreshHost, Newcomer, written
from tests.support.written import block

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]


class FreshDebian(FreshHost, DebianHost):
    """Its configuration is in /etc, its unit postgresql@15-main."""

    may = ()


SETUP = block("install.md", "failoverd setup", __file__)
DIRECT, GO_ON = "1", "y"


def complaints(said):
    return {line.split(": ")[1] for line in said.splitlines() if line[:4] in ("warn", "FAIL")}


@pytest.mark.parametrize(
    "hosts", [FreshHost, pytest.param(FreshDebian, marks=pytest.mark.campaign)]
)
def test_one_command_and_two_answers_lead_to_a_green_check_and_one_takes_it_back(lab, hosts):
    someone = Newcomer(lab, hosts=hosts)
    done = someone.answers(SETUP, DIRECT, GO_ON)
    written(lab.directory, "setup.txt", done.stdout)
    assert done.returncode == 0, done.stdout
    assert complaints(done.stdout) <= {"not_covered", "login_shell"}
    keys = someone.host("pg1").run(["cat", "/var/lib/postgresql/.ssh/authorized_keys"]).stdout
    key = re.match(r'restrict,from="192\.0\.2\.1",command="([^"]+)"', keys)
    assert key, keys
    program = someone.host("pg1").run(["cat", key[1]]).stdout
    assert ("PINNED_debian_cluster=15/main" in program) is (hosts is FreshDebian)
    again = someone.answers(SETUP)
    assert again.returncode == 0, again.stdout
    assert "Everything is as it should be." in again.stdout
    assert "To be changed" not in again.stdout
    gone = someone.answers("failoverd setup --undo", GO_ON)
    assert gone.returncode == 0, gone.stdout
    assert "kept" not in gone.stdout
    roles = "select count(*) from pg_roles where rolname like 'failoverd%'"
    assert someone.host("pg1").sql(roles) == "0"
    assert someone.host("pg1").sql("show wal_keep_size") == "0"
    assert "failoverd" not in (someone.host("pg1").data / "pg_hba.conf").read_text()


@pytest.mark.campaign
def test_what_is_in_the_way_is_said_and_nothing_is_changed(lab):
    """A mistake that stands in pg_hba.conf, a host that nobody reaches, several servers."""
    someone = Newcomer(lab)
    pg1 = someone.host("pg1")
    rules = pg1.data / "pg_hba.conf"
    before = rules.read_text()
    rules.write_text(f"{before}\nhots all all all trust\n")
    wrong = someone.types(f"{SETUP.strip()} --yes")
    assert wrong.returncode == 1
    assert "has a mistake, so PostgreSQL takes up no change of it: line" in wrong.stderr
    rules.write_text(before)
    lab.part(lab.monitor, someone.host("pg2"))
    cut_off = someone.types(f"{SETUP.strip()} --yes")
    assert cut_off.returncode == 1
    assert "can't log in to pg2: " in cut_off.stderr
    assert pg1.sql("select count(*) from pg_roles where rolname like 'failoverd%'") == "0"
    assert rules.read_text() == before
    assert someone.types("ls -A /etc/failoverd").stdout == ""
