"""Verification of the server's certificate, and login with a client certificate."""

import subprocess

import pytest

from failoverd.config.load import load
from failoverd.config.policy import certificate_files
from failoverd.core.facts.cluster import Outcome
from failoverd.daemon.connections import nodes_of
from failoverd.demo import postgres
from failoverd.probe.server import SqlProbe
from failoverd.transport.postgres import connect
from tests.cluster.harness.servers import chown_to_server_user, monotonic, wait_until
from tests.support.certificates import issue, written
from tests.support.config_errors import told
from tests.support.config_files import SHORT, write
from tests.support.descriptors import open_descriptors
from tests.support.waiting import until

pytestmark = pytest.mark.long

AUTHORITY, OTHER_AUTHORITY = issue("authority"), issue("other")


def private(file):
    file.chmod(0o600)
    return file


@pytest.fixture
def server(primary, tmp_path):
    """A server with TLS, whose certificate does not name the address that we connect to."""
    data = primary.data_dir
    chown_to_server_user(
        private(written(data, "server", issue("pg1", AUTHORITY, address="192.0.2.11")))
    )
    written(data, "authority", AUTHORITY)
    written(tmp_path, "authority", AUTHORITY)
    written(tmp_path, "other", OTHER_AUTHORITY)
    (data / "pg_hba.conf").write_text(
        "local all all trust\n"
        "hostssl all anyone 127.0.0.1/32 trust\n"
        "hostssl all monitor 127.0.0.1/32 cert\n"
    )
    postgres.sql(
        primary,
        "create role anyone login; create role monitor login;"
        " alter system set ssl_key_file = 'server.pem';"
        " alter system set ssl_ca_file = 'authority.crt';"
        " alter system set ssl = on; select pg_reload_conf();",
    )
    wait_until(lambda: libpq_connects(primary, "user=anyone sslmode=require"), "TLS is on")
    return primary


def libpq_connects(server, options):
    conninfo = f"host=127.0.0.1 port={server.port} dbname=postgres {options}"
    command = [server.binaries.directory / "psql", "-Xw", conninfo, "-c", "select"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def config_file(tmp_path, sql, port=5432):
    text = SHORT.replace("192.0.2.11}", f"127.0.0.1, postgres: {{port: {port}}}}}")
    text = text.replace("ssh: {key_file: /key, known_hosts: /known}", "transport: local")
    password = tmp_path / "password"
    password.write_text("unused")
    return write(tmp_path, f"{text}    sql: {{password_file: {private(password)}, {sql}}}\n")


def address_of(server, tmp_path, sql):
    cluster = load(config_file(tmp_path, sql, server.port)).clusters["main"]
    return nodes_of("main", cluster)["pg1"].address


async def outcome_of(address, like=None):
    before = open_descriptors()
    look, session = await connect(address, monotonic, 10.0, like)
    if session is not None:
        await session.close()
    # A rejected TLS connection closes in the background, so the event loop must not end yet.
    await until(lambda: open_descriptors() <= before, "the connection's socket is closed")
    return look.outcome


def client_certificate(tmp_path, pair):
    key = private(written(tmp_path, "client", pair))
    return f"user: monitor, sslcert: {tmp_path}/client.crt, sslkey: {key}"


async def test_sslrootcert_is_verified_as_by_libpq(server, tmp_path):
    for mode, ca_name, connects in (
        ("require", "authority", True),
        ("require", "other", False),
        ("verify-ca", "authority", True),
        ("verify-ca", "other", False),
        ("verify-full", "authority", False),
    ):
        ca_file = tmp_path / f"{ca_name}.crt"
        sql = f"user: anyone, sslmode: {mode}, sslrootcert: {ca_file}"
        expected = Outcome.OK if connects else Outcome.MISCONFIGURED
        assert await outcome_of(address_of(server, tmp_path, sql)) is expected, sql
        options = f"user=anyone sslmode={mode} sslrootcert={ca_file}"
        assert libpq_connects(server, options) is connects, options
    unverified = address_of(server, tmp_path, "user: anyone, sslmode: require")
    assert await outcome_of(unverified) is Outcome.OK


async def test_client_certificate_logs_in_and_server_is_still_verified(server, tmp_path):
    assert await outcome_of(address_of(server, tmp_path, "user: monitor")) is Outcome.MISCONFIGURED
    login = client_certificate(tmp_path, issue("monitor", AUTHORITY))
    for sql, expected in (
        ("sslmode: prefer", Outcome.OK),
        ("sslmode: require", Outcome.OK),
        (f"sslmode: verify-ca, sslrootcert: {tmp_path}/authority.crt", Outcome.OK),
        (f"sslmode: require, sslrootcert: {tmp_path}/other.crt", Outcome.MISCONFIGURED),
        (f"sslmode: verify-full, sslrootcert: {tmp_path}/authority.crt", Outcome.MISCONFIGURED),
    ):
        assert await outcome_of(address_of(server, tmp_path, f"{login}, {sql}")) is expected, sql


@pytest.mark.campaign
async def test_rejected_client_certificate_is_never_mistaken_for_a_failing_server(server, tmp_path):
    for pair in (
        issue("monitor", AUTHORITY, days_left=-1),
        issue("monitor", OTHER_AUTHORITY),
        issue("another role", AUTHORITY),
    ):
        address = address_of(server, tmp_path, client_certificate(tmp_path, pair))
        assert {await outcome_of(address) for _ in range(20)} == {Outcome.MISCONFIGURED}


async def test_renewed_client_certificate_applies_to_the_next_connection(server, tmp_path):
    login = client_certificate(tmp_path, issue("monitor", AUTHORITY))
    address = address_of(server, tmp_path, login)
    _, first = await connect(address, monotonic, 10.0)
    renewed = issue("monitor", AUTHORITY)
    written(tmp_path, "client", renewed)
    _, second = await connect(address, monotonic, 10.0, first)
    query = "select client_serial from pg_stat_ssl where pid = pg_backend_pid()"
    answer = await second.row(query, timeout_s=10)
    await first.close()
    await second.close()
    assert int(answer.row["client_serial"]) == renewed[0].serial_number


async def test_probe_ends_its_test_connections_cleanly(server, tmp_path):
    probe = SqlProbe(
        address_of(server, tmp_path, "user: anyone, sslmode: prefer"), monotonic, lambda: None
    )
    for _ in range(4):
        assert (await probe.round(10, write_check=False, fresh_due=True)).fresh.ok
    await probe.close()
    sessions = "select count(*) from pg_stat_activity where usename = 'anyone'"
    wait_until(lambda: postgres.sql(server, sessions) == "0", "the backends have exited")
    assert postgres.sql(server, "select sum(sessions_abandoned) from pg_stat_database") == "0"


def test_expiry_of_the_client_certificate_is_monitored(tmp_path):
    login = client_certificate(tmp_path, issue("monitor", AUTHORITY))
    configuration = load(config_file(tmp_path, login))
    (file,) = certificate_files(configuration.daemon, configuration.clusters["main"])
    assert (file.path, file.is_needed) == (tmp_path / "client.crt", True)


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("sslcert: DIR/client.crt", "sql.sslcert: this key requires sslkey"),
        ("sslkey: DIR/client.pem", "sql.sslkey: this key requires sslcert"),
        ("sslcert: DIR/client.crt, sslkey: DIR/client.pem, sslmode: disable", "has no effect"),
        ("sslcert: DIR/missing, sslkey: DIR/client.pem", "missing cannot be read"),
        ("sslcert: DIR/client.crt, sslkey: DIR/client.crt", "is accessible to other users"),
        ("sslcert: DIR/other.crt, sslkey: DIR/client.pem", "cannot be loaded with sslkey"),
    ],
)
def test_unusable_client_certificate_is_a_configuration_error(tmp_path, sql, expected):
    client_certificate(tmp_path, issue("monitor", AUTHORITY))
    written(tmp_path, "other", OTHER_AUTHORITY)
    (message,) = told(config_file(tmp_path, sql.replace("DIR", str(tmp_path))))
    assert expected in message
