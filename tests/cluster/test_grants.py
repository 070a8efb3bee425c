"""The SQL printed by `failoverd grants`, on every installed major version."""

import pytest
from click.testing import CliRunner

from failoverd.cli.main import cli
from failoverd.clock import monotonic
from failoverd.config.grants import RESERVED_CONNECTIONS_SINCE, grants, replication_grants
from failoverd.core.facts.cluster import Outcome
from failoverd.core.readiness.server_checks import MANAGED, wanted_privileges
from failoverd.demo import postgres
from failoverd.effects.attempt import ROLE as IN_RECOVERY
from failoverd.effects.confirm_primary import DEFAULT_WRITE, LOCAL_WRITE, PRIMARY
from failoverd.effects.fence import STREAMS
from failoverd.effects.prepare_primary import CHECKPOINT, SLOTS
from failoverd.effects.promote import EXPIRES, GUARDED, READERS, TERMINATE
from failoverd.host_program.status_query import STATUS, WHOLE_STATUS
from failoverd.probe.server import server_facts
from failoverd.transport.postgres import SqlAddress, connect
from failoverd.transport.write_check import WRITE_CHECK
from tests.cluster.harness import servers

pytestmark = pytest.mark.long

ROLE = "watcher"
TIMEOUT_S = 20.0


@pytest.fixture(params=servers.each_major())
def binaries(request):
    return request.param


def address(server, role=ROLE):
    return SqlAddress("127.0.0.1", server.port, role, "postgres", lambda: None, "disable")


async def session_of(server, role=ROLE):
    probe, session = await connect(address(server, role), monotonic, TIMEOUT_S)
    assert session is not None, probe
    return session


async def test_monitoring_role_can_read_status_and_promote_but_has_no_admin_rights(
    binaries, installations, work_dir, running
):
    primary = running(servers.start_primary(installations(binaries), work_dir))
    postgres.sql(primary, grants(binaries.major, ROLE))
    session = await session_of(primary)
    answer = await session.row(WHOLE_STATUS, timeout_s=TIMEOUT_S)
    facts = server_facts(answer.row, answer.look.began_at)
    assert facts.version // 10000 == binaries.major
    assert facts.data_directory == str(primary.data_dir.resolve())
    assert facts.receiver_readable
    assert (await session.run(WRITE_CHECK, timeout_s=TIMEOUT_S)).ok
    await session.close()
    rights = postgres.sql(
        primary,
        f"select rolsuper, rolcreaterole, rolcreatedb, rolreplication,"
        f" has_function_privilege('{ROLE}', 'pg_promote(boolean, integer)', 'execute'),"
        f" has_function_privilege('{ROLE}', 'pg_reload_conf()', 'execute')"
        f" from pg_roles where rolname = '{ROLE}'",
    )
    assert rights.strip() == "f|f|f|f|t|f"


async def test_monitoring_role_can_run_every_failover_statement(
    binaries, installations, work_dir, running
):
    primary = running(servers.start_primary(installations(binaries), work_dir))
    postgres.sql(primary, grants(binaries.major, ROLE))
    standby = running(servers.start_standby(installations(binaries), work_dir, primary))
    session = await session_of(standby)
    status = (await session.row(STATUS, timeout_s=TIMEOUT_S)).row
    facts = server_facts(status, monotonic())
    assert facts.receiver_readable
    assert facts.receiver is not None
    assert facts.receiver.status == "streaming"
    sender = (await session.row(STREAMS, timeout_s=TIMEOUT_S)).row
    assert (sender["host"], sender["port"]) == ("127.0.0.1", primary.port)
    assert (await session.row(IN_RECOVERY, timeout_s=TIMEOUT_S)).row["in_recovery"]

    postgres.kill(primary)
    postgres.sql(standby, "alter system set primary_conninfo = '';")
    postgres.sql(standby, "select pg_reload_conf();")
    postgres.wait_for(
        lambda: postgres.sql(standby, "select count(*) from pg_stat_wal_receiver;") == "0",
        "the standby to be detached",
    )
    expires = (await session.row(EXPIRES, timeout_s=TIMEOUT_S)).row["at"]
    guard = (status["system_identifier"], "0/0", "", expires)
    promotion = await session.row(GUARDED, *guard, timeout_s=TIMEOUT_S)
    assert promotion.ok, promotion.look
    assert promotion.row["asked"]
    postgres.wait_for(lambda: not servers.in_recovery(standby), "the promotion")
    assert (await session.row(PRIMARY, timeout_s=TIMEOUT_S)).row["timeline"] == 2
    for write in (LOCAL_WRITE, DEFAULT_WRITE):
        assert (await session.run(write, timeout_s=TIMEOUT_S)).ok
    await session.close()


NOT_NEEDED = (
    "alter system set primary_conninfo = ''",
    "alter system set synchronous_standby_names = ''",
    "select pg_reload_conf()",
    "create table public.mine ()",
    "create role another",
    "select pg_read_file('postgresql.conf')",
    "select * from public.secret",
    "select pg_create_physical_replication_slot('mine')",
    "select pg_terminate_backend(pid) from pg_stat_activity"
    " where usename = 'postgres' and backend_type = 'client backend'",
    "alter system set synchronous_commit = off",
)


async def test_monitoring_role_can_terminate_queries_list_slots_and_checkpoint(
    binaries, installations, work_dir, running
):
    primary = running(servers.start_primary(installations(binaries), work_dir))
    postgres.sql(primary, grants(binaries.major, ROLE) + "create role app login;")
    session, app = await session_of(primary), await session_of(primary, "app")
    pid = (await app.row("select pg_backend_pid() as pid", timeout_s=TIMEOUT_S)).row["pid"]
    ended = await session.row(TERMINATE, [pid], timeout_s=TIMEOUT_S)
    assert ended.row["done"], ended.look
    assert (await session.row(READERS, timeout_s=TIMEOUT_S)).ok
    allowed = "pg_checkpoint" in wanted_privileges(binaries.major, managed=True)
    assert (await session.run(CHECKPOINT, timeout_s=TIMEOUT_S)).ok is allowed
    assert (await session.row(SLOTS, timeout_s=TIMEOUT_S)).ok
    await session.close()
    app.terminate()


async def test_managed_role_can_set_only_synchronous_standby_names(
    binaries, installations, work_dir, running
):
    primary = running(servers.start_primary(installations(binaries), work_dir))
    postgres.sql(primary, grants(binaries.major, ROLE, managed=True))
    session = await session_of(primary)
    allowed = MANAGED in wanted_privileges(binaries.major, managed=True)
    for statement in (
        """alter system set synchronous_standby_names = 'ANY 1 ("pg2")'""",
        "alter system set synchronous_standby_names = ''",
        "select pg_reload_conf()",
    ):
        assert (await session.run(statement, timeout_s=TIMEOUT_S)).ok is allowed, statement
    assert not (await session.run("alter system set port = 1", timeout_s=TIMEOUT_S)).ok
    await session.close()


async def assert_all_denied(primary, statements):
    """Check that each statement is denied and that a superuser's session survives them."""
    postgres.sql(primary, "create table secret (); revoke create on schema public from public;")
    other = await session_of(primary, postgres.SUPERUSER)
    session = await session_of(primary)
    for statement in statements:
        answer = await session.run(statement, timeout_s=TIMEOUT_S)
        assert "42501" in answer.look.detail, (statement, answer.look)
    assert (await other.run("select", timeout_s=TIMEOUT_S)).ok
    await session.close()
    await other.close()


async def test_monitoring_role_is_denied_unneeded_statements(installation, work_dir, running):
    primary = running(servers.start_primary(installation, work_dir))
    postgres.sql(primary, grants(installation.binaries.major, ROLE))
    await assert_all_denied(primary, NOT_NEEDED)


NOT_FOR_REPLICATION = (
    "alter system set primary_conninfo = ''",
    "select pg_reload_conf()",
    "create table public.mine ()",
    "create role another",
    "select * from public.secret",
    "select pg_promote()",
    "select pg_read_file('postgresql.conf')",
    "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'postgres'",
)


async def test_replication_role_is_denied_unneeded_statements(
    binaries, installations, work_dir, running
):
    """The rejoin tests show that these grants are sufficient."""
    primary = running(servers.start_primary(installations(binaries), work_dir))
    postgres.sql(primary, replication_grants(ROLE))
    await assert_all_denied(primary, NOT_FOR_REPLICATION)


def test_script_with_both_roles_creates_both(installation, work_dir, running):
    primary = running(servers.start_primary(installation, work_dir))
    arguments = [
        "grants",
        "--version",
        str(installation.binaries.major),
        "--replication",
        "replicator",
    ]
    printed = CliRunner().invoke(cli, arguments)
    assert printed.exit_code == 0, printed.output
    postgres.sql(primary, printed.output)
    roles = "select rolname || rolreplication from pg_roles where rolcanlogin and not rolsuper"
    assert set(postgres.sql(primary, roles).split()) == {"failoverdfalse", "replicatortrue"}
    refused = CliRunner().invoke(cli, ["grants", "--replication", "two\nlines"])
    assert refused.exit_code == 2
    assert "--replication: a role name must be one non-empty line of text" in refused.output


@pytest.mark.parametrize("user", ["failoverd", "a$$'b$x$"])
def test_replication_role_can_be_added_after_the_monitoring_role(primary, installation, user):
    arguments = ["grants", "--version", str(installation.binaries.major), "--user", user]
    postgres.sql(primary, CliRunner().invoke(cli, arguments).output)
    postgres.sql(primary, f'alter role "{user}" password $p$secret$p$')
    postgres.sql(primary, CliRunner().invoke(cli, [*arguments, "--replication", "later"]).output)
    roles = "select rolname, rolreplication, rolpassword > '' from pg_authid where oid > 16000"
    assert set(postgres.sql(primary, roles).split()) == {f"{user}|f|t", "later|t|"}


async def test_user_functions_cannot_shadow_builtin_functions(installation, work_dir, running):
    primary = running(servers.start_primary(installation, work_dir))
    postgres.sql(primary, grants(installation.binaries.major, ROLE))
    # With this search_path, functions in public take precedence over built-in ones.
    postgres.sql(
        primary,
        "create function public.now() returns text language sql as $$ select 'stolen' $$;"
        "create function public.trap() returns text language sql as $$ select 'stolen' $$;"
        "alter database postgres set search_path = public, pg_catalog;",
    )
    session = await session_of(primary)
    path = await session.row("select current_setting('search_path') as path", timeout_s=TIMEOUT_S)
    assert path.row["path"] == "pg_catalog, pg_temp"
    stolen = await session.row("select now()::text as now", timeout_s=TIMEOUT_S)
    assert stolen.row["now"] != "stolen"
    assert not (await session.row("select trap()", timeout_s=TIMEOUT_S)).ok
    await session.close()


async def test_monitoring_role_uses_reserved_connections_on_a_full_server(
    binaries, installations, work_dir, running
):
    if binaries.major < RESERVED_CONNECTIONS_SINCE:
        pytest.skip("reserved_connections came with PostgreSQL 16")
    installation = installations(binaries)
    settings = {"max_connections": "8", "reserved_connections": "2"}
    primary = running(servers.start_primary(installation, work_dir, **settings))
    postgres.sql(primary, grants(binaries.major, ROLE))
    postgres.sql(primary, "create role app login;")
    taken = [await session_of(primary, "app") for _ in range(3)]
    refused, no_session = await connect(address(primary, "app"), monotonic, TIMEOUT_S)
    assert no_session is None
    assert refused.outcome is Outcome.TOO_MANY_CONNECTIONS, refused
    watching = await session_of(primary)
    assert (await watching.row(STATUS, timeout_s=TIMEOUT_S)).ok
    for session in (*taken, watching):
        await session.close()


def test_role_name_is_quoted_and_may_not_contain_a_newline(installation, work_dir, running):
    primary = running(servers.start_primary(installation, work_dir))
    odd = 'Wat"cher; --'
    postgres.sql(primary, grants(installation.binaries.major, odd))
    assert postgres.sql(primary, "select rolname from pg_roles where rolname ~ 'Wat';") == odd
    with pytest.raises(ValueError, match="one non-empty line of text"):
        grants(17, "watcher\nDROP TABLE accounts")


def test_failed_script_changes_nothing(installation, work_dir, running):
    primary = running(servers.start_primary(installation, work_dir))
    postgres.sql(primary, f"create role {ROLE};")
    with pytest.raises(postgres.PostgresFailed, match="already exists"):
        postgres.sql(primary, grants(installation.binaries.major, ROLE))
    assert postgres.sql(primary, f"select rolcanlogin from pg_roles where rolname='{ROLE}';") == "f"


@pytest.mark.parametrize("major", [12, 20])
def test_unsupported_version_is_refused(major):
    with pytest.raises(ValueError, match="13 to 19"):
        grants(major, ROLE)
