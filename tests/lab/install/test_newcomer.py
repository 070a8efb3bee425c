"""Who is given nothing but the README sets it up, and sees a failover; or does it all by hand."""

from __future__ import annotations

import re

import pytest

from tests.lab.harness.cluster import would_work
from tests.lab.harness.newcomer import Newcomer, fixes, written
from tests.lab.harness.service_monitor import ServiceMonitor
from tests.support.written import blocks

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]

DIRECT, GO_ON = "1", "y"
LEFT_TO_CHOOSE = "not_covered"
"""What an operator decides: a rung that works without the host."""
OF_A_BUSY_MACHINE = "login_shell"
TURNS = 6


def warned(said: str) -> set[str]:
    return {line.split(": ")[1] for line in said.splitlines() if line[:4] in ("warn", "FAIL")}


@pytest.mark.systemd
def test_the_readme_leads_from_two_fresh_hosts_to_a_failover_that_is_explained(lab):
    someone = Newcomer(lab, ServiceMonitor)
    said = {}
    for block in blocks("lab"):
        if block.how == "answers":
            done = someone.answers(block.text, DIRECT, GO_ON)
        else:
            done = someone.types(block.text, someone.host(block.how) if block.how else None)
        said[block.text.split()[1]] = done.stdout
        written(lab.directory, f"{block.where.replace(':', '-')}.txt", done.stdout + done.stderr)
        assert done.returncode == 0, f"{block.where}\n{done.stdout}{done.stderr}"
        printed = " ".join(done.stdout.split())
        assert [line for line in block.shown if not re.search(line, printed)] == [], done.stdout
        if block.how == "answers":
            someone.sees(lambda: would_work(lab), "a failover would work")
        elif block.how:
            someone.sees(
                lambda: (s := lab.monitor.status())["primary"] == "pg2" and not s["incident"],
                "pg2 is the primary",
            )
    assert warned(said["setup"]) <= {LEFT_TO_CHOOSE, OF_A_BUSY_MACHINE}
    assert "pg1 crashed, pg2 took over" in said["report"]
    assert "no data was lost" in said["report"]
    assert "DIFFERS" not in said["explain"]
    assert someone.host("pg2").timeline == 2


BY_HAND = """
cd /etc/failoverd
ssh-keygen -q -t ed25519 -N '' -C failoverd -f id_ed25519
ssh-keyscan -t ed25519 192.0.2.11 192.0.2.12 > known_hosts
(umask 077; openssl rand -hex 16 > password)
cat > config.yaml <<'END'
clusters:
  main:
    nodes:
      pg1: {host: 192.0.2.11}
      pg2: {host: 192.0.2.12}
    postgres:
      bin_dir: /usr/lib/postgresql/15/bin
      data_dir: /var/lib/postgresql/15/main
    sql: {user: failoverd, password_file: /etc/failoverd/password}
    ssh:
      user: postgres
      key_file: /etc/failoverd/id_ed25519
      known_hosts: /etc/failoverd/known_hosts
END
failoverd grants --version 15 --password-file /etc/failoverd/password |
  ssh root@192.0.2.11 su - postgres -c psql
"""


def until_green(someone: Newcomer, text: str) -> str:
    """Check, paste what it says where it says so, and check again; what it said in the end."""
    told = set()
    for turn in range(TURNS):
        done = someone.types(text)
        written(someone.lab.directory, f"check-{turn}.txt", done.stdout + done.stderr)
        to_paste = [*fixes(done.stdout, "FAIL"), *fixes(done.stdout, "warn")]
        new = [fix for fix in to_paste if fix.host and fix not in told]
        if done.returncode == 0 and not new:
            assert turn > 0, f"nothing was missing:\n{done.stdout}"
            return done.stdout
        assert new, f"it fails, and nothing new is to be pasted:\n{done.stdout}{done.stderr}"
        for fix in new:
            pasted = someone.types(fix.words, someone.host(fix.host), fix.user)
            assert pasted.returncode == 0, f"{fix}\n{pasted.stdout}{pasted.stderr}"
        told.update(new)
    raise AssertionError(f"not green after {TURNS} turns:\n{done.stdout}")


@pytest.mark.campaign
def test_who_writes_the_configuration_by_hand_is_led_by_what_check_says(lab):
    someone = Newcomer(lab)
    assert someone.types(BY_HAND).returncode == 0
    said = until_green(someone, "failoverd check")
    assert warned(said) <= {LEFT_TO_CHOOSE, OF_A_BUSY_MACHINE, "primary_conninfo"}
