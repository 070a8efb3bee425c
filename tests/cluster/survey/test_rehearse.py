"""Rehearsals (harmless trial runs) predict the result of a real login, write or server start."""

import contextlib
import http.server
import os
import shutil
import threading
import time
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.config.grants import replication_grants
from failoverd.config.models import Replication
from failoverd.core.facts.reserved_names import TRIAL_LOGIN_NAME
from failoverd.core.facts.values import Instant
from failoverd.core.readiness.rehearsal_results import LoginOutcome, LoginPurpose
from failoverd.demo import postgres
from failoverd.demo.postgres import PostgresFailed
from failoverd.survey.rehearse import rehearse
from failoverd.survey.replication_certificates import TlsFile, certificate_arguments
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.support.certificates import issue, written

pytestmark = pytest.mark.long

PASSWORD = 'it\'s \\ a: "$(word)"'
ROLES = "host replication,postgres copier,streamer 127.0.0.1/32 scram-sha-256\n"
HAS_ROLES = "select count(*) from pg_roles where rolname = 'streamer';"
OK, REFUSED = LoginOutcome.OK, LoginOutcome.REFUSED


@pytest.fixture(scope="module", params=servers.each_major())
def cluster(installations, request):
    with servers.cluster(installations(request.param), "pg2", "pg3", log_connections="on") as trio:
        postgres.sql(trio.pg1, replication_grants("copier", password=PASSWORD))
        postgres.sql(
            trio.pg1,
            "set password_encryption = 'scram-sha-256';"
            f" create role streamer login replication password {sql_literal(PASSWORD)};",
        )
        for server in (trio.pg1, *trio.standbys.values()):
            hba = server.data_dir / "pg_hba.conf"
            hba.write_text(ROLES + hba.read_text())
            postgres.pg_ctl(server, "reload")
            servers.wait_until(lambda s=server: postgres.sql(s, HAS_ROLES) == "1", "the roles")
        yield trio


async def rehearsal_of(cluster, name, role=None):
    context = effect_context(cluster.pg1, *cluster.standbys.values())
    node = replace(context.nodes[name], replication=role)
    until = Instant(servers.monotonic() + 60)
    rehearsal = await rehearse(node, context.nodes, servers.monotonic, until)
    assert rehearsal is not None
    return rehearsal


def outcomes(rehearsal):
    return {(login.purpose, login.server): login.outcome for login in rehearsal.logins}


def assert_clean(rehearsal):
    assert (rehearsal.write_obstacle, rehearsal.start_problems) == (None, ())
    assert rehearsal.start_tried
    assert set(outcomes(rehearsal).values()) == {OK}, rehearsal


@contextlib.contextmanager
def appended(file: Path, text: str):
    before = file.read_text()
    file.write_text(f"{before}\n{text}\n")
    try:
        yield
    finally:
        file.write_text(before)


def with_conninfo(cluster, name, options):
    conninfo = sql_literal(
        f"host=127.0.0.1 port={cluster.pg1.port} {options}".replace("\\", "\\\\")
    )
    return appended(cluster[name].data_dir / "postgresql.auto.conf", f"primary_conninfo={conninfo}")


def private_file(server, name, text):
    file = server.data_dir / name
    file.write_text(text)
    file.chmod(0o600)
    os.chown(file, server.data_dir.stat().st_uid, -1)
    return file


def role_of(tmp_path, user="copier", password=PASSWORD):
    file = tmp_path / "password"
    file.write_text(password)
    file.chmod(0o600)
    return Replication(user=user, password_file=file, sslmode="prefer")


async def test_healthy_standby_rehearses_cleanly_without_a_trace(cluster, tmp_path):
    pg2, pg3 = cluster["pg2"], cluster["pg3"]
    auto_conf = pg2.data_dir / "postgresql.auto.conf"

    def traces():
        status = auto_conf.stat()
        receiver = postgres.sql(pg2, "select pid from pg_stat_wal_receiver;")
        return status.st_ino, status.st_ctime_ns, sorted(pg2.data_dir.iterdir()), receiver

    postgres.sql(pg3, "alter system set log_replication_commands = on; select pg_reload_conf();")
    before = traces()
    rehearsal = await rehearsal_of(cluster, "pg2", role_of(tmp_path))
    assert_clean(rehearsal)
    assert len(rehearsal.logins) == 6
    assert traces() == before
    log = pg3.log.read_text()
    assert f"user=copier application_name={TRIAL_LOGIN_NAME}" in log
    commands = {line.split()[-1] for line in log.splitlines() if "replication command:" in line}
    assert commands == {"IDENTIFY_SYSTEM"}


async def test_rehearsal_creates_no_file_in_the_directory_of_a_stopped_standby(cluster):
    pg2 = cluster["pg2"]
    nodes = effect_context(cluster.pg1, pg2).nodes
    postgres.stop(pg2)
    try:
        changed_at = pg2.data_dir.stat().st_mtime_ns
        await rehearse(nodes["pg2"], nodes, servers.monotonic, Instant(servers.monotonic() + 60))
        assert pg2.data_dir.stat().st_mtime_ns == changed_at
    finally:
        postgres.start(pg2)
    streams = "select status from pg_stat_wal_receiver;"
    servers.wait_until(lambda: postgres.sql(pg2, streams) == "streaming", "pg2 streams")


async def test_password_file_that_names_only_the_primary_fails_for_other_nodes(cluster):
    escaped = PASSWORD.replace("\\", "\\\\").replace(":", "\\:")
    line = f"127.0.0.1:{cluster.pg1.port}:replication:streamer:{escaped}\n"
    private_file(cluster["pg3"], "relative.pgpass", line)
    with with_conninfo(cluster, "pg3", "user=streamer passfile=relative.pgpass"):
        rehearsal = await rehearsal_of(cluster, "pg3")
    assert outcomes(rehearsal) == {
        (LoginPurpose.RECONNECT, "pg1"): OK,
        (LoginPurpose.FOLLOW, "pg2"): REFUSED,
    }
    assert "no password supplied" in rehearsal.logins[1].error


async def test_wrong_password_and_missing_privileges_are_told_apart(cluster, tmp_path):
    rehearsal = await rehearsal_of(cluster, "pg1", role_of(tmp_path, password="outdated word"))
    assert set(outcomes(rehearsal).values()) == {REFUSED}
    assert rehearsal.logins[0].error == 'password authentication failed for user "copier"'
    assert "outdated word" not in repr(rehearsal)
    rehearsal = await rehearsal_of(cluster, "pg1", role_of(tmp_path, user="streamer"))
    assert outcomes(rehearsal)[LoginPurpose.STREAM_AS_ROLE, "pg2"] is OK
    assert outcomes(rehearsal)[LoginPurpose.REWIND, "pg2"] is LoginOutcome.NO_PRIVILEGE


async def test_login_uses_the_environment_of_the_running_server(cluster):
    pg3 = cluster["pg3"]
    postgres.stop(pg3)
    servers.start(replace(pg3, become=(*pg3.become, "env", f"PGPASSWORD={PASSWORD}")))
    with with_conninfo(cluster, "pg3", "user=streamer target_session_attrs=read-write"):
        assert set(outcomes(await rehearsal_of(cluster, "pg3")).values()) == {OK}
    postgres.stop(pg3)
    servers.start(pg3)


@pytest.mark.campaign
async def test_login_uses_the_client_certificate_with_its_passphrase(cluster):
    pg2, pg3 = cluster["pg2"], cluster["pg3"]
    servers.install_certificate(pg2)
    servers.install_certificate(pg3, "a passphrase")
    hba = pg2.data_dir / "pg_hba.conf"
    rules = hba.read_text()
    hba.write_text(f"hostssl replication all 127.0.0.1/32 trust clientcert=verify-ca\n{rules}")
    authority = private_file(pg2, "ca.crt", (pg3.data_dir / "server.crt").read_text())
    own = "user=postgres sslmode=require sslcert=server.crt sslkey=server.key"
    with appended(pg2.data_dir / "postgresql.conf", f"ssl = on\nssl_ca_file = '{authority}'"):
        postgres.stop(pg2)
        servers.start(pg2)
        for passphrase, outcome in (("a passphrase", OK), ("another", REFUSED)):
            with with_conninfo(cluster, "pg3", f"{own} sslpassword='{passphrase}'"):
                rehearsal = await rehearsal_of(cluster, "pg3")
            assert outcomes(rehearsal)[LoginPurpose.FOLLOW, "pg2"] is outcome, rehearsal
        assert (await rehearsal_of(cluster, "pg2")).start_problems == ()
        (pg2.data_dir / "server.key").chmod(0o644)
        (problem,) = (await rehearsal_of(cluster, "pg2")).start_problems
        assert "has group or world access" in problem
    hba.write_text(rules)
    postgres.stop(pg2)
    servers.start(pg2)


START_FAULTS = [
    ("postgresql.conf", "shared_preload_libraries = 'absent'", "absent"),
    ("postgresql.conf", "ssl = on\nssl_cert_file = 'absent.crt'", "absent.crt"),
    ("postgresql.conf", "work_mem = 'much'", "work_mem"),
    ("postgresql.conf", "wal_level = minimal", "wal_level"),
    ("postgresql.conf", "max_connections = 40", "less than the primary's 50"),
    ("postgresql.conf", "unix_socket_directories = '/absent'", "socket in /absent"),
    ("postgresql.conf", "logging_collector = on\nlog_directory = '/absent/log'", "/absent/log"),
    (
        "postgresql.conf",
        "listen_addresses = '192.0.2.200'",
        "none of the addresses in listen_addresses",
    ),
    ("pg_hba.conf", "host all all nonsense", "pg_hba.conf cannot be loaded (line"),
]


@pytest.mark.parametrize(
    ("file", "text", "problem"),
    [START_FAULTS[0], *(pytest.param(*case, marks=pytest.mark.long) for case in START_FAULTS[1:])],
)
@pytest.mark.sampled(4)
async def test_predicted_start_failure_really_happens(cluster, file, text, problem):
    pg2 = cluster["pg2"]
    postmaster = postgres.postmaster_pid(pg2)
    with appended(pg2.data_dir / file, text):
        problems = (await rehearsal_of(cluster, "pg2")).start_problems
        assert postgres.postmaster_pid(pg2) == postmaster
        postgres.stop(pg2)
        # pg_ctl 18 may exit with 0 even if the start fails.
        with contextlib.suppress(PostgresFailed):
            servers.start(pg2)
        assert postgres.postmaster_pid(pg2) is None
    servers.start(pg2)
    assert len(problems) == 1, problems
    assert problem in problems[0]


async def test_valid_changes_and_preloaded_libraries_are_no_start_problem(cluster):
    pg2 = cluster["pg2"]
    changes = "shared_preload_libraries = 'pg_stat_statements'\nmax_connections = 60"
    with (
        appended(pg2.data_dir / "postgresql.conf", changes),
        appended(pg2.data_dir / "pg_hba.conf", "hostssl all all 127.0.0.1/32 trust"),
    ):
        assert_clean(await rehearsal_of(cluster, "pg2"))


async def test_shared_memory_beyond_the_hosts_is_a_start_problem(cluster):
    if cluster.pg1.binaries.major < 15:
        pytest.skip("older versions cannot compute the size without allocating it")
    changes = "shared_buffers = '4TB'\nhuge_pages = on"
    with appended(cluster["pg2"].data_dir / "postgresql.conf", changes):
        (problem,) = (await rehearsal_of(cluster, "pg2")).start_problems
    assert "MB" in problem


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        ("test ! -f /tmp/%f && cp %p /tmp/%f", ""),
        ('test ! -f /absent/%f && cp "%p" "/absent/%f"', "the directory /absent is missing"),
        ("gzip < %p | absent-uploader --key=''a;secret'' %f", "the program absent-uploader is"),
        ("/etc/passwd %p", "the program /etc/passwd is missing or not executable"),
        ("cp %p backup:/absent/%f 2>&1 || true", ""),
    ],
)
@pytest.mark.campaign
async def test_standbys_archive_command_is_tested_without_running_it(cluster, command, problem):
    settings = f"archive_mode = on\narchive_command = '{command}'"
    with appended(cluster["pg2"].data_dir / "postgresql.conf", settings):
        found = (await rehearsal_of(cluster, "pg2")).archive_problem
    assert found.startswith(problem)
    assert bool(found) == bool(problem)


@pytest.mark.campaign
@pytest.mark.skipif(not shutil.which("barman-cloud-wal-archive"), reason="it needs Barman")
@pytest.mark.parametrize("status", [200, 403])
async def test_standbys_barman_command_is_tested_without_an_upload(cluster, status):
    requests = []

    class Bucket(http.server.BaseHTTPRequestHandler):
        def do_HEAD(self):
            requests.append(self.command)
            self.send_response(status)
            self.end_headers()

        do_PUT = do_HEAD  # noqa: N815 - the name is the library's

    with http.server.HTTPServer(("127.0.0.1", 0), Bucket) as bucket:
        threading.Thread(target=bucket.serve_forever, daemon=True).start()
        command = (
            "env AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b"
            f" no_proxy=127.0.0.1 barman-cloud-wal-archive --endpoint-url"
            f" http://127.0.0.1:{bucket.server_port} s3://wal main %p"
        )
        settings = f"archive_mode = on\narchive_command = '{command}'"
        with appended(cluster["pg2"].data_dir / "postgresql.conf", settings):
            problem = (await rehearsal_of(cluster, "pg2")).archive_problem
        bucket.shutdown()
    assert set(requests) == {"HEAD"}
    assert bool(problem) == (status != 200)


async def test_dormant_settings_and_missing_files_are_reported(cluster):
    dormant = "recovery_target_name = 'before'\nrestore_command = 'absent-fetcher %f %p'"
    with appended(cluster.pg1.data_dir / "postgresql.conf", dormant):
        rehearsal = await rehearsal_of(cluster, "pg1")
    assert rehearsal.role.next_settings["recovery_target_name"] == "before"
    assert (rehearsal.restore_command_ends, rehearsal.role.signal_files) == (127, ())
    assert rehearsal.role.unusable_directories == ()

    directory = cluster["pg2"].data_dir / "pg_twophase"
    directory.chmod(0o500)
    role = (await rehearsal_of(cluster, "pg2")).role
    directory.chmod(0o700)
    assert (role.signal_files, role.unusable_directories) == (("standby.signal",), ("pg_twophase",))


async def test_unwritable_temporary_directory_and_volatile_socket_directory_are_reported(cluster):
    temporary = cluster["pg2"].data_dir / "base/pgsql_tmp"
    temporary.mkdir(exist_ok=True)
    temporary.chmod(0o500)
    sockets = "unix_socket_directories = '/var/run/postgresql, /run/shop-sockets'"
    with appended(cluster["pg2"].data_dir / "postgresql.auto.conf", sockets):
        role = (await rehearsal_of(cluster, "pg2")).role
    temporary.rmdir()
    assert role.unusable_directories == ("base/pgsql_tmp",)
    assert role.volatile_directories == ("/run/shop-sockets",)


async def test_expiry_of_a_standbys_and_the_roles_certificates_is_read(cluster, tmp_path):
    pg2 = cluster["pg2"]

    def certificate(name, *days):
        pairs = (issue(name, days_left=days_left) for days_left in days)
        return private_file(
            pg2, name, "".join(written(tmp_path, name, p).read_text() for p in pairs)
        )

    own, authorities = certificate("own.pem", 3, 40), certificate("a ca.pem", 5, 60)
    role = role_of(tmp_path).model_copy(update={"sslcert": str(certificate("role.pem", 9))})
    options = f"user=postgres sslcert=own.pem sslrootcert='{authorities}'"
    with with_conninfo(cluster, "pg2", options):
        rehearsal = await rehearsal_of(cluster, "pg2", role)
    days = {c.file: round((c.ends_at - time.time()) / 86400) for c in rehearsal.certificates}
    assert days == {str(own): 3, str(authorities): 60, role.sslcert: 9}

    node = effect_context(cluster.pg1, pg2).nodes["pg2"]
    files = certificate_arguments([TlsFile("own.pem", has_authorities=False)])
    answer = await node.host.call("login", {**node.arguments, **files}, timeout_s=10)
    key_line = own.read_text().partition("PRIVATE KEY-----\n")[2].splitlines()[1]
    assert answer.field("certificates_0")
    assert key_line not in str(answer.fields)
