"""The application's login and query, against real servers and through a real PgBouncer."""

import subprocess

import pytest

from failoverd.config.load import load
from failoverd.core.readiness.end_to_end import Reach
from failoverd.demo import postgres
from failoverd.survey.application import application_of, login_errors, verify_application
from tests.cluster.harness import pooler
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import chown_to_server_user, wait_until
from tests.support.certificates import issue, written
from tests.support.config_files import SHORT, write

pytestmark = pytest.mark.long


def configured(tmp_path, connection, query="select 1"):
    section = f'{{connection: "user=postgres dbname=postgres {connection}", query: "{query}"}}'
    file = write(tmp_path, f"{SHORT}    application: {section}\n")
    return application_of(load(file, check_files=False).clusters["main"])


async def test_connection_string_must_lead_to_the_primary(primary, standby, tmp_path):
    context = effect_context(primary, standby)
    both = f"host=127.0.0.1,127.0.0.1 port={standby.port},{primary.port}"
    (closed,) = postgres.free_ports(1)
    for connection, reach, text in (
        (both, Reach.FAILED, f"reaches a standby, not {primary.name}"),
        (
            f"{both} target_session_attrs=read-write",
            Reach.VERIFIED,
            "and the application's query works",
        ),
        (f"host=127.0.0.1,127.0.0.1 port={closed},{primary.port}", Reach.VERIFIED, "reaches"),
        (f"host=127.0.0.1 port={closed}", Reach.FAILED, "refused"),
    ):
        result = await verify_application(configured(tmp_path, connection), primary.name, context)
        assert (result.reach, text in result.detail) == (reach, True), result


async def test_query_cannot_write_and_leaves_nothing_in_a_pooled_session(primary, work_dir):
    if not pooler.PROGRAM.exists():
        pytest.skip("no PgBouncer here")
    databases = f"[databases]\npostgres = host=127.0.0.1 port={primary.port} user=postgres"
    context = effect_context(primary)
    with pooler.pgbouncer(work_dir, databases, "pool_mode = transaction") as port:
        for query, text in (
            ("create table written ()", "read-only transaction"),
            ("commit; create table written ()", "multiple commands"),
            ("select set_config('search_path', 'leaked', false)", "the application's query works"),
        ):
            application = configured(work_dir, f"host=127.0.0.1 port={port}", query)
            assert text in (await verify_application(application, primary.name, context)).detail
        psql = [primary.binaries.directory / "psql", "-XAt", "-h", "127.0.0.1", "-p", str(port)]
        settings = "select current_setting('search_path'), current_setting('statement_timeout')"
        output = subprocess.check_output([*psql, "-U", "postgres", "-c", settings])  # noqa: ASYNC221
    assert output == b'"$user", public|0\n'
    assert postgres.sql(primary, "select to_regclass('written') is null") == "t"


async def test_candidate_needs_a_certificate_for_the_applications_host_name(primary, tmp_path):
    authority = issue("authority")
    key = written(primary.data_dir, "server", issue("db.test", authority, address="192.0.2.11"))
    key.chmod(0o600)
    chown_to_server_user(key)
    written(tmp_path, "authority", authority)
    postgres.sql(
        primary,
        "alter system set ssl_key_file = 'server.pem'; alter system set ssl = on;"
        " select pg_reload_conf();",
    )
    wait_until(lambda: postgres.sql(primary, "show ssl") == "on", "TLS is on")
    tls, context = (
        f"sslmode=verify-full sslrootcert={tmp_path}/authority.crt",
        effect_context(primary),
    )
    errors = [
        await login_errors(configured(tmp_path, f"host={name} {tls}"), [primary.name], context)
        for name in ("db.test", "other.test")
    ]
    assert errors[0] == {primary.name: ""}
    assert "not valid for 'other.test'" in errors[1][primary.name]
