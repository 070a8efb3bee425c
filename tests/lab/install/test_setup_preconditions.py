"""`failoverd setup` checks first and changes second, on hosts that are locked down."""

import pytest

from tests.lab.harness.hosts.server import DATA_DIR, HOME
from tests.lab.harness.operators.newcomer import FreshHost, Newcomer

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]

SETUP = "failoverd setup pg1 pg2 --yes --applications direct"
ROLES = "select count(*) from pg_roles where rolname like 'failoverd%'"


def alter(host, setting):
    host.sql(f"alter system {setting}; select pg_reload_conf()")


def add_to_sshd(host, lines):
    file = host.ssh / "sshd_config"
    file.write_text(lines + file.read_text())
    host.run(["sh", "-c", "kill -HUP $(cat /run/sshd.pid)"])


def assert_refused(user, *problems):
    pg1, pg2 = user.lab.servers
    before = [(host.data / "pg_hba.conf").read_text() for host in (pg1, pg2)]
    refused = user.types(SETUP)
    assert refused.returncode == 1, refused
    for problem in problems:
        assert problem in refused.stderr, refused.stderr
    assert "To be changed" not in refused.stdout
    assert pg1.sql(ROLES) == "0"
    assert user.types("ls -A /etc/failoverd").stdout == ""
    assert [(host.data / "pg_hba.conf").read_text() for host in (pg1, pg2)] == before


@pytest.mark.campaign
def test_obstacles_are_reported_before_any_change_and_hardened_sshd_is_accepted(lab):
    user = Newcomer(lab, hosts=FreshHost)
    pg1, pg2 = lab.servers
    alter(pg1, "set default_transaction_read_only = on")
    pg1.run(["install", "-d", "-m", "700", "/opt/failoverd"])
    pg1.run(["touch", f"{HOME}/.failoverd"])
    pg2.run(["mount", "-t", "tmpfs", "-o", "noexec,mode=755", "tmpfs", "/opt"])
    pg2.run(["mount", "--bind", f"{DATA_DIR}/pg_hba.conf", f"{DATA_DIR}/pg_hba.conf"])
    pg2.run(["chmod", "400", f"{DATA_DIR}/postgresql.auto.conf"])
    pg2.run(["install", "-d", f"{HOME}/.ssh"])
    assert_refused(
        user,
        "On pg1: PostgreSQL rejects the statements",
        "On pg1: postgres cannot enter /opt/failoverd",
        f"On pg1: {HOME}/.failoverd is not a directory",
        "On pg2: /opt is mounted with noexec",
        f"On pg2: {DATA_DIR}/pg_hba.conf is a mount point",
        f"On pg2: {DATA_DIR}/postgresql.auto.conf is read-only",
        f"On pg2: postgres cannot write to {HOME}/.ssh",
    )

    alter(pg1, "reset default_transaction_read_only")
    pg1.run(["sh", "-ec", f"rm {HOME}/.failoverd; chmod 755 /opt/failoverd"])
    pg2.run(["umount", "/opt", f"{DATA_DIR}/pg_hba.conf"])
    pg2.run(["chmod", "600", f"{DATA_DIR}/postgresql.auto.conf"])
    pg2.run(["mount", "-t", "tmpfs", "-o", "size=4k,mode=755", "tmpfs", "/opt"])
    pg2.run(["sh", "-c", "echo >/opt/filler"])
    assert_refused(user, "file system of /opt is full")

    pg2.run(["umount", "/opt"])
    # Only root manages keys, and only for connections from failoverd. Ed25519 is not allowed.
    user.types("ssh-keygen -q -t ecdsa -N '' -f /root/.ssh/id_ecdsa")
    for host in (pg1, pg2):
        host.let_in("root", user.types("cat /root/.ssh/id_ecdsa.pub").stdout)
        with (host.ssh / "sshd_config").open("a") as file:
            file.write(f"Match User postgres Address {lab.monitor.address}\n")
            file.write("AuthorizedKeysFile /etc/ssh/keys/%u\n")
        add_to_sshd(host, "PubkeyAcceptedAlgorithms -ssh-ed25519\n")
    # This server now greets every session with a warning.
    pg1.sql("update pg_database set datcollversion = '1' where datname = 'postgres'")
    user.sees(lambda: user.types("ssh pg1 : && ssh pg2 :").returncode == 0, "sshd is back")
    done = user.types(SETUP)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "ecdsa-sha2-nistp384" in (pg2.ssh / "keys/postgres").read_text()

    # A program that its user can no longer run is not "already set up".
    pg1.run(["chmod", "700", "/opt/failoverd/failoverd-host"])
    assert user.types(SETUP).returncode == 0
    undone = user.types("failoverd setup --undo --yes")
    assert undone.returncode == 0, undone
    assert (pg2.ssh / "keys/postgres").read_text() == ""
