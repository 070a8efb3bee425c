"""A new user gets a working cluster from the README alone, or by hand from `check`'s fixes."""

import re

import pytest

from tests.lab.harness.clusters.quick import would_work
from tests.lab.harness.hosts.server import DATA_DIR
from tests.lab.harness.hosts.service_monitor import ServiceMonitor
from tests.lab.harness.operators.add_and_remove import Growing
from tests.lab.harness.operators.newcomer import Newcomer, fixes, written
from tests.support.written import blocks

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]

DIRECT, GO_ON = "1", "y"
EXPECTED_WARNINGS = {"start_gate", "login_shell"}
"""The checks that are expected to warn.

The hosts have no systemd unit that could run the start gate, and logins are slow on a busy machine.
"""
TURNS = 6


def warned(output: str) -> set[str]:
    return {line.split(": ")[1] for line in output.splitlines() if line[:4] in ("warn", "FAIL")}


@pytest.mark.systemd
def test_readme_leads_from_one_server_to_an_explained_failover(lab):
    operator = Growing(lab, ServiceMonitor)
    outputs = {}
    for block in blocks("lab"):
        if block.how == "answers":
            done = operator.answers(block.text, DIRECT, GO_ON)
        else:
            done = operator.types(block.text, operator.host(block.how) if block.how else None)
        outputs[block.text.split()[1]] = done.stdout
        written(lab.directory, f"{block.where.replace(':', '-')}.txt", done.stdout + done.stderr)
        assert done.returncode == 0, f"{block.where}\n{done.stdout}{done.stderr}"
        printed = " ".join(done.stdout.split())
        assert [line for line in block.shown if not re.search(line, printed)] == [], done.stdout
        if block.how == "answers":
            operator.sees(lambda: would_work(lab), "a failover would work")
        elif block.how:
            operator.sees(
                lambda: (s := lab.monitor.status())["primary"] == "pg2" and not s["incident"],
                "pg2 is the primary",
            )
    assert warned(outputs["setup"]) <= EXPECTED_WARNINGS
    assert "already set up" not in outputs["setup"]
    assert outputs["setup"].count("Continue?") == 1
    assert outputs["report"].startswith("# Incident 1 of")
    assert "pg1 crashed, pg2 took over" in outputs["report"]
    assert "no data was lost" in outputs["report"]
    assert "DIFFERS" not in outputs["explain"]
    assert operator.host("pg2").timeline == 2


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
    synchronous: unmanaged
    fencing: {ladder: [stop]}
    accept_differences: [warning:start_gate]
END
failoverd grants --version 15 --password-file /etc/failoverd/password |
  ssh root@192.0.2.11 su - postgres -c psql
for n in 1 2; do
  failoverd host-program pg$n | ssh root@192.0.2.1$n 'cat > failoverd-host'
  ssh root@192.0.2.1$n install -D -m 0755 failoverd-host /opt/failoverd/failoverd-host
done
"""

BIND = """
select format('alter system set primary_conninfo = %L',
              current_setting('primary_conninfo') || ' sslmode=require channel_binding=require')
"""


def until_green(operator: Newcomer, text: str) -> str:
    """Run the check and paste its fixes until it passes, and return its last output."""
    applied = set()
    for turn in range(TURNS):
        done = operator.types(text)
        written(operator.lab.directory, f"check-{turn}.txt", done.stdout + done.stderr)
        to_paste = [*fixes(done.stdout, "FAIL"), *fixes(done.stdout, "warn")]
        new = [fix for fix in to_paste if fix.host and fix not in applied]
        if done.returncode == 0 and not new:
            assert turn > 0, f"nothing was missing:\n{done.stdout}"
            return done.stdout
        assert new, f"the check fails without a new fix:\n{done.stdout}{done.stderr}"
        for fix in new:
            pasted = operator.types(fix.words, operator.host(fix.host), fix.user)
            assert pasted.returncode == 0, f"{fix}\n{pasted.stdout}{pasted.stderr}"
        applied.update(new)
    raise AssertionError(f"not green after {TURNS} turns:\n{done.stdout}")


@pytest.mark.campaign
def test_fixes_from_check_complete_a_handwritten_configuration(lab):
    operator = Newcomer(lab)
    for host in map(operator.host, ("pg1", "pg2")):
        create = "openssl req -x509 -nodes -subj /CN=x -keyout server.key -out server.crt"
        host.run(["sh", "-ec", f"cd {DATA_DIR}; umask 077; {create}"], user="postgres")
        host.sql("alter system set ssl = on")
        if host.in_recovery:
            host.sql(host.sql(BIND))
        host.sql("select pg_reload_conf()")
    by_hand = operator.types(BY_HAND)
    assert by_hand.returncode == 0, by_hand.stderr
    output = until_green(operator, "failoverd check")
    assert warned(output) <= {*EXPECTED_WARNINGS, "not_covered", "primary_conninfo"}
    operator.host("pg1").sql("alter system set ssl = off")
    operator.host("pg1").sql("select pg_reload_conf()")
    assert "cannot prove its identity" in operator.types("failoverd check").stdout
