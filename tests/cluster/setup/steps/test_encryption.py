"""Setup's steps turn on TLS and make a standby verify its upstream, on real servers."""

import subprocess
from dataclasses import replace

import pytest

from failoverd.config.conninfo import parse_conninfo
from failoverd.config.grants import has_password
from failoverd.config.models import Cluster
from failoverd.demo import postgres
from failoverd.demo.postgres import sql
from failoverd.effects.conninfo import EARLIER_PASSFILE, PASSFILE, passfile_line, setting
from failoverd.setup.execution.run_steps import what_is_left
from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.inspection import look_at
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.planning.encryption import conversion_obstacles, tls_steps
from failoverd.setup.planning.plan import password_verifier
from failoverd.setup.planning.standby_login import conninfo_steps
from failoverd.setup.settings.set_settings import (
    Change,
    ChangeRefusedError,
    Server,
    preview,
    why_locked_out,
)
from failoverd.setup.steps import steps
from tests.cluster.harness import servers

pytestmark = pytest.mark.long

ROLE, ROLE_PASSWORD, OWN_PASSWORD = "failoverd_replication", "the role's", "a \\ own: s3cret"
CLUSTER = Cluster.model_validate({"nodes": {"pg1": {"host": "a"}, "pg2": {"host": "b"}}})
STREAMS = """select usename || ' ' || ssl from pg_stat_replication join pg_stat_ssl using (pid)
    where state = 'streaming'"""


def inspected(*running):
    host = look_at(Shell(""), [ROLE])
    by_port = {server.port: server for server in host.servers}
    host = replace(host, managers=())  # Other tests start them.
    return [Member(server.name, host, by_port[server.port]) for server in running]


def carry_out(plan):
    for step in what_is_left(plan, {step.node: Shell("") for step in plan}):
        for script in (step.precondition, step.act):
            if (result := Shell("").run(script)).status:
                return result.complaint
    return ""


def planned(primary, standby):
    members = inspected(primary, standby)
    logins = conninfo_steps(CLUSTER, *members, ROLE_PASSWORD, encrypts=True)
    return [*tls_steps(members), *logins]


def stream_as_own_role(primary, standby, method, options):
    rules = f"local all all trust\nhost replication own 127.0.0.1/32 {method}\n"
    rules += f"host replication,postgres {ROLE} 127.0.0.1/32 scram-sha-256\n"
    (primary.data_dir / "pg_hba.conf").write_text(rules)
    sql(
        primary,
        f"""set password_encryption = 'scram-sha-256';
        create role own login replication password $${OWN_PASSWORD}$$;
        create role {ROLE} login replication password $${ROLE_PASSWORD}$$;
        select pg_reload_conf()""",
    )
    conninfo = f"host=127.0.0.1 port={primary.port} user=own application_name=pg2 {options}"
    with (standby.data_dir / "postgresql.auto.conf").open("a") as file:
        file.write(setting("primary_conninfo", conninfo) + "\n")
    sql(standby, "select pg_reload_conf()")
    servers.wait_until(lambda: sql(primary, STREAMS) == "own false", "it streams as its own role")


INLINE = r"password='a \\ own: s3cret'"


@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.parametrize(
    ("method", "options", "role"),
    [
        ("scram-sha-256", INLINE, "own"),
        ("scram-sha-256", f"passfile={EARLIER_PASSFILE}", "own"),
        ("password", INLINE, ROLE),
    ],
)
@pytest.mark.campaign
def test_standby_verifies_and_keeps_its_role_if_that_can(
    installations, binaries, method, options, role
):
    with servers.cluster(installations(binaries), "pg2", **servers.RETRIES_SOON) as cluster:
        primary, standby = cluster.pg1, cluster["pg2"]
        earlier = standby.data_dir / EARLIER_PASSFILE
        earlier.write_text(passfile_line(OWN_PASSWORD) + "\n")
        earlier.chmod(0o600)
        if standby.become:
            servers.chown_to_server_user(earlier)
        stream_as_own_role(primary, standby, method, options)

        plan = planned(primary, standby)
        assert not any(word in step.to_paste for step in plan for word in ("s3cret", "PRIVATE"))
        assert carry_out(plan) == ""

        servers.wait_until(lambda: sql(primary, STREAMS) == f"{role} true", "it streams over TLS")
        in_use = parse_conninfo(sql(standby, "show primary_conninfo"))
        assert (in_use["channel_binding"], in_use["passfile"]) == ("require", PASSFILE)
        assert "s3cret" not in (standby.data_dir / "postgresql.auto.conf").read_text()
        assert not earlier.exists()
        plan = planned(primary, standby)
        assert what_is_left(plan, {step.node: Shell("") for step in plan}) == []


@pytest.mark.campaign
def test_existing_certificate_is_used_and_an_unusable_key_leaves_ssl_off(primary):
    servers.install_certificate(primary)
    key, certificate = primary.data_dir / "server.key", primary.data_dir / "server.crt"
    before = certificate.read_bytes()
    key.chmod(0o644)
    assert "ssl stays off" in carry_out(list(tls_steps(inspected(primary))))
    postgres.stop(primary)
    servers.start(primary)

    key.chmod(0o600)
    assert carry_out(list(tls_steps(inspected(primary)))) == ""
    assert (sql(primary, "show ssl"), certificate.read_bytes()) == ("on", before)


@pytest.mark.campaign
def test_missing_certificate_of_the_distribution_is_replaced_by_an_own_one(primary):
    with (primary.data_dir / "postgresql.conf").open("a") as file:
        file.write("ssl_cert_file = '/nonexistent/cert.pem'\nssl_key_file = '/nonexistent/key'\n")
    postgres.stop(primary)
    servers.start(primary)
    assert carry_out(list(tls_steps(inspected(primary)))) == ""
    assert sql(primary, "show ssl_cert_file") == "server.crt"


@pytest.mark.campaign
def test_obstacles_are_an_absent_node_dormant_rules_and_an_ed25519_certificate(primary):
    def obstacles():
        return " ".join(conversion_obstacles(CLUSTER, inspected(primary)))

    assert obstacles() == "pg2 was not reached."
    files = ["-keyout", primary.data_dir / "server.key", "-out", primary.data_dir / "server.crt"]
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=x", "-newkey", "ed25519", *files]
    subprocess.run(command, check=True, capture_output=True)
    assert "needs a signature by RSA or ECDSA" in obstacles()
    with (primary.data_dir / "pg_hba.conf").open("a") as file:
        file.write("hostnossl all all 192.0.2.0/24 trust\n")
    assert "hostssl or hostnossl" in obstacles()
    assert not list(tls_steps(inspected(primary)))


def test_md5_hash_of_the_known_password_is_replaced_by_scram(primary):
    create = f"create role {ROLE} password $${ROLE_PASSWORD}$$"
    sql(primary, f"set password_encryption = md5; {create}")
    (member,) = inspected(primary)
    with pytest.raises(SetupError, match="its password differs"):
        password_verifier(member, ROLE, "another", "replication")
    secret = password_verifier(member, ROLE, ROLE_PASSWORD, "replication")
    assert carry_out([steps.replication_role(member, ROLE, secret)]) == ""
    stored = sql(primary, f"select rolpassword from pg_authid where rolname = '{ROLE}'")
    assert stored.startswith("SCRAM")
    assert has_password(stored, ROLE_PASSWORD)


@pytest.mark.campaign
def test_set_refuses_what_would_lock_failoverd_out(primary):
    assert carry_out(list(tls_steps(inspected(primary)))) == ""
    key, certificate = primary.data_dir / "ed.key", primary.data_dir / "ed.crt"
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=x", "-newkey", "ed25519"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    if primary.become:
        servers.chown_to_server_user(key)
    system = {
        "system_identifier": sql(primary, "select system_identifier from pg_control_system()")
    }
    server = Server(
        "pg1", Shell(""), {**servers.host_client(primary).arguments, **system, "become": ""}
    )

    def objection(sslmode="channel-binding", **values):
        changes = [Change(name, value) for name, value in values.items()]
        return why_locked_out(preview(server, changes, is_up=True), {sslmode})

    assert "need ssl = on" in objection(ssl="false")
    assert "need ssl = on" in objection("verify-full", ssl=None)
    assert objection("prefer", ssl="off") == ""
    assert "RSA or ECDSA" in objection(ssl_cert_file="ed.crt", ssl_key_file="ed.key")
    assert objection(ssl_cert_file="./server.crt") == ""
    with pytest.raises(ChangeRefusedError, match="would not start"):
        objection(ssl_key_file="ed.key")
