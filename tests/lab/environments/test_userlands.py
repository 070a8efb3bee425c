"""A full pass on each userland: setup, a crash with salvage, a rejoin and a switchover."""

import json

import pytest

from tests.lab.harness.faults.nat import PUBLIC_NETWORK, public_address, put_behind_nat
from tests.lab.harness.faults.standby_lag import fill, hold_back
from tests.lab.harness.hosts.majors import OF_THE_LAB
from tests.lab.harness.hosts.pgdg import PGDG_BIN, PGDG_DATA, UNIT, PgdgHost
from tests.lab.harness.hosts.server import quoted
from tests.lab.harness.hosts.userlands import FULL_SYNCS, USERLANDS, Userland
from tests.lab.harness.network import NETWORK
from tests.lab.harness.operators.newcomer import FreshHost, Newcomer
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

ROWS = "select count(*) from filling"
STREAMING = "select count(*) from pg_stat_replication where state = 'streaming'"
LOGIN_HABITS = ("no-sudo", "strict-umask", "noisy-login")
"""These userlands do not interfere with each other, so they share one pass."""


class FreshPgdg(FreshHost, PgdgHost):
    may = ()


def fresh(userland):
    major = int(userland.requires.get("major", OF_THE_LAB))
    return type("Fresh", (FreshHost, userland.host(major)), {})


def sees(user, condition, what):
    """Wait for a condition that is expensive to check."""
    wait_until(condition, 90, what, evidence=user.lab.evidence, interval_s=1)


def verdicts(user):
    result = user.types("failoverd check --json")
    checks = json.loads(result.stdout)["clusters"]["main"]["checks"]
    return {(check["check"], check["node"]): check["verdict"] for check in checks}


def start_daemon(user):
    """Start it with asynchronous replication, so that only the salvage can save the last WAL."""
    file = user.lab.monitor.etc / "config.yaml"
    text = file.read_text().replace("synchronous: managed", "synchronous: unmanaged")
    text = text.replace("    failover: {", "    failover: {cooldown: 0s, ")
    file.write_text(f"{text}    rejoin_delay: 0s\n")
    user.types("failoverd run >/var/lib/failoverd/log 2>&1 </dev/null &")
    user.lab.add_evidence(lambda: user.types("tail -n 30 /var/lib/failoverd/log").stdout)
    user.lab.add_evidence(lambda: user.types("failoverd status; failoverd check").stdout)
    sees(user, lambda: "All is well" in user.types("failoverd status").stdout, "all is well")


def full_pass(user):
    pg1, pg2 = user.lab.servers
    options = "--yes --applications direct --no-auto-recovery --no-keeper"
    done = user.types(f"failoverd setup pg1 pg2 {options}")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "were not listed" not in done.stdout
    start_daemon(user)
    checks = verdicts(user)
    assert checks["host_utilities", "pg1"] == checks["host_utilities", "pg2"] == "pass"

    # This is more than a segment, so the WAL is sent in several pieces.
    hold_back(pg1, pg2)
    fill(pg1, 40)
    committed = pg1.sql(ROWS)
    assert pg2.sql("select to_regclass('filling')") == ""
    pg1.kill9_all()
    sees(user, lambda: not pg2.in_recovery, "pg2 is promoted")
    assert pg2.sql(ROWS) == committed

    sees(user, lambda: pg2.sql(STREAMING) == "1", "pg1 has rejoined")
    sees(user, lambda: "All is well" in user.types("failoverd status").stdout, "all is well again")
    sees(user, lambda: user.types("failoverd switchover --yes").returncode == 0, "switched over")
    sees(user, lambda: pg1.sql(STREAMING) == "1", "pg2 follows pg1")
    assert (pg1.in_recovery, pg2.in_recovery, pg1.sql(ROWS)) == (False, True, committed)
    sees(user, lambda: "fail" not in verdicts(user).values(), "no check fails")


@pytest.mark.campaign
def test_full_pass_on_postgresql_13_with_pgdg_layout_behind_nat(lab):
    user = Newcomer(lab, hosts=FreshPgdg)
    pg1, pg2 = lab.servers
    put_behind_nat([lab.monitor, pg1, pg2])
    for host in lab.servers:
        rules = host.data / "pg_hba.conf"
        rules.write_text(rules.read_text().replace(NETWORK, PUBLIC_NETWORK))
        host.reload()
    conninfo = pg2.sql("show primary_conninfo").replace(pg1.address, public_address(pg1))
    pg2.sql(f"alter system set primary_conninfo = {quoted(conninfo)}; select pg_reload_conf()")
    pg1.wait_for_sql("select host(client_addr) from pg_stat_replication", public_address(pg2))
    user.types("sed -i 's/192.0.2./198.51.100./' /root/.ssh/config /root/.ssh/known_hosts")

    full_pass(user)

    for host in lab.servers:
        assert host.sql("show server_version").startswith("13.")
        assert host.show("MainPID") == str(host.postmaster.pid)
        program = host.run(["cat", "/usr/local/libexec/failoverd-host"]).stdout.splitlines()
        pinned = {"bin_dir": PGDG_BIN, "data_dir": PGDG_DATA, "service": UNIT}
        assert {f"PINNED_{name}={value}" for name, value in pinned.items()} <= set(program)
    assert pg1.sql("select usename, client_addr from pg_stat_replication").endswith(
        public_address(pg2)
    )


@pytest.mark.campaign
@pytest.mark.parametrize("userland", sorted(USERLANDS.keys() - {"debian", "pgdg", *LOGIN_HABITS}))
def test_full_pass_on_userland(lab, userland):
    user = Newcomer(lab, hosts=fresh(USERLANDS[userland]))
    full_pass(user)
    if userland == "bash-4":
        for host in lab.servers:
            assert host.run(["sh", "-c", "echo $BASH_VERSION"]).stdout.startswith("4.4.")
            assert "postgres" not in host.run(["cat", FULL_SYNCS]).stdout


@pytest.mark.campaign
def test_full_pass_without_sudo_and_with_a_strict_umask_and_a_noisy_login(lab):
    script = "\n".join(USERLANDS[name].script for name in LOGIN_HABITS)
    full_pass(Newcomer(lab, hosts=fresh(Userland(script))))


@pytest.mark.campaign
def test_refused_key_does_not_get_the_monitor_locked_out_by_sshd(lab):
    user = Newcomer(lab, hosts=fresh(USERLANDS["sudo-rs"]))
    pg2 = user.host("pg2")
    assert "PerSourcePenalties crash" in pg2.run(["/usr/sbin/sshd", "-T"]).stdout
    assert user.types("failoverd setup pg1 pg2 --yes --applications direct").returncode == 0
    (pg2.home / ".ssh/authorized_keys").write_text("")
    user.types("failoverd run >/var/lib/failoverd/log 2>&1 </dev/null &")

    def log():
        return pg2.run(["cat", "/var/log/sshd.log"]).stdout

    sees(user, lambda: log().count("authenticating user postgres") >= 5, "five logins were refused")
    assert "drop connection" not in log()
    assert "SSH login failed" in user.types("failoverd check").stdout
    assert user.types("ssh pg2 true").returncode == 0
