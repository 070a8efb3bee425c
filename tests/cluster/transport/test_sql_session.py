"""SQL sessions on servers with unusual settings or behind a pooler."""

import asyncio
import subprocess
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.demo import postgres
from failoverd.host_program.status_query import STATUS, WHOLE_STATUS
from failoverd.probe.server import SqlProbe, server_facts
from failoverd.transport.postgres import SETTINGS, SqlAddress, SqlAnswer, connect
from tests.cluster.harness import servers
from tests.cluster.harness.pooler import PROGRAM, pgbouncer
from tests.cluster.harness.servers import monotonic
from tests.support.waiting import NotYetError, wait_until

pytestmark = pytest.mark.long

LATIN_1 = "de_DE.ISO-8859-1"


def address(port: int, user: str = "postgres") -> SqlAddress:
    return SqlAddress("127.0.0.1", port, user, "postgres", lambda: "x", "disable")


async def query_once(port: int, user: str = "postgres", statement: str = WHOLE_STATUS) -> SqlAnswer:
    probe, session = await connect(address(port, user), monotonic, 5)
    if session is None:
        return SqlAnswer(probe)
    answer = await session.row(statement, timeout_s=5)
    await session.close()
    return answer


async def refused(port: int, user: str) -> Look:
    probe, session = await connect(address(port, user), monotonic, 5)
    assert session is None
    return probe


def wait_for_setting(server, name: str, value: str) -> None:
    def is_applied() -> bool:
        try:
            return postgres.sql(server, f"show {name}").startswith(value)
        except postgres.PostgresFailed as error:  # A short statement_timeout can cancel SHOW.
            raise NotYetError(str(error)) from None

    wait_until(is_applied, 10, name)


async def test_user_defined_function_is_never_called(primary):
    postgres.sql(
        primary,
        "create role by_hand login; grant pg_monitor to by_hand;"
        "create function public.pg_is_in_recovery() returns bool language sql as 'select true';"
        "alter database postgres set search_path = public, pg_catalog;",
    )
    answer = await query_once(primary.port, "by_hand")
    assert answer.ok, answer.look
    assert not answer.row["in_recovery"]


@pytest.mark.parametrize(
    "setting",
    [
        "default_transaction_isolation = serializable",
        "standard_conforming_strings = off",
        "statement_timeout = 1",
        "intervalstyle = iso_8601",
        "jit_above_cost = 0",
    ],
)
@pytest.mark.campaign
async def test_server_wide_settings_do_not_break_the_status_query(primary, standby, setting):
    for server in (primary, standby):
        postgres.sql(server, f"alter system set {setting}; select pg_reload_conf();")
        name, _, value = setting.partition(" = ")
        wait_for_setting(server, name, value)
        answer = await query_once(server.port)
        assert answer.ok, answer.look


async def test_transaction_timeout_does_not_end_a_session(primary):
    if not postgres.sql(primary, "select current_setting('transaction_timeout', true)").strip():
        pytest.skip("transaction_timeout needs PostgreSQL 17")
    postgres.sql(primary, "create role timed login; alter role timed set transaction_timeout = 300")
    answer = await query_once(primary.port, "timed", "select pg_sleep(0.4)")
    assert answer.ok, answer.look


async def test_missing_connect_privilege_is_reported_as_misconfiguration(primary):
    postgres.sql(
        primary, "create role stranger login; revoke connect on database postgres from public;"
    )
    probe = await refused(primary.port, "stranger")
    assert (probe.outcome, probe.code) == (Outcome.MISCONFIGURED, "42501")


async def test_standby_address_has_no_prefix_length(primary, standby):
    assert standby
    facts = server_facts((await query_once(primary.port)).row, monotonic())
    assert [sender.client_address for sender in facts.senders] == ["127.0.0.1"]


@pytest.fixture
def in_latin_1(monkeypatch, installations, work_dir, running):
    """Provide a server with Latin-1 messages, as initdb sets up under de_DE.ISO-8859-1."""
    installed = [
        binaries
        for binaries in servers.binaries_by_major()
        if str(binaries.directory).startswith("/usr/lib")
    ]
    locales = work_dir / "locales"
    locales.mkdir()
    command = ["localedef", "-i", "de_DE", "-f", "ISO-8859-1", "--no-archive", locales / LATIN_1]
    if not installed or subprocess.run(command, check=False, capture_output=True).returncode:
        pytest.skip("no PostgreSQL with its translations here, or no localedef")
    subprocess.run(["chmod", "-R", "a+rX", locales], check=True)
    plain, installation = postgres.clean_environment, installations(installed[0])
    with monkeypatch.context() as patched:
        german = {"LOCPATH": str(locales), "LC_ALL": LATIN_1}
        patched.setattr(postgres, "clean_environment", lambda: {**plain(), **german})
        return running(servers.start_primary(installation, work_dir, lc_messages=LATIN_1))


@pytest.mark.parametrize("user", ["müller", "nobody"])
@pytest.mark.sampled(2)
async def test_login_error_in_latin_1_is_reported_as_misconfiguration(in_latin_1, user):
    probe = await refused(in_latin_1.port, user)
    assert probe.outcome is Outcome.MISCONFIGURED, probe
    assert probe.code.startswith("28")


@pytest.mark.skipif(not PROGRAM.exists(), reason="no PgBouncer here")
async def test_session_settings_are_applied_after_connecting_through_a_pooler(primary, work_dir):
    """PgBouncer rejects most settings in the startup packet."""
    databases = f"[databases]\n* = host=127.0.0.1 port={primary.port} user=postgres"
    with pgbouncer(work_dir, databases, "pool_mode = session") as port:
        for name, value in SETTINGS.items():
            answer = await query_once(port, statement=f"select current_setting('{name}') as it")
            assert answer.ok, answer.look
            assert answer.row["it"].startswith(value), name


@pytest.mark.skipif(not PROGRAM.exists(), reason="no PgBouncer here")
async def test_repeated_statement_works_through_a_transaction_pooler(primary, work_dir):
    """The pooler may run each statement on a different backend, or share one between clients."""
    databases = f"[databases]\n* = host=127.0.0.1 port={primary.port} user=postgres"
    with pgbouncer(work_dir, databases, "pool_mode = transaction") as port:
        sessions = [(await connect(address(port), monotonic, 5))[1] for _ in range(3)]
        for _ in range(3):
            for session in sessions:
                answer = await session.again(STATUS, timeout_s=5)
                assert answer.ok, answer.look
        for session in sessions:
            await session.close()


async def test_repeated_statement_is_prepared_once(primary):
    _, session = await connect(address(primary.port), monotonic, 5)
    for _ in range(3):
        assert (await session.again(STATUS, timeout_s=5)).ok
    query = "select generic_plans::int as times from pg_prepared_statements"
    assert (await session.row(query, timeout_s=5)).row["times"] == 3
    await session.close()


async def test_reconnect_follows_the_server_when_tls_is_turned_on_and_off(primary):
    given = replace(address(primary.port), sslmode="prefer")
    rules = primary.data_dir / "pg_hba.conf"
    original = rules.read_text()
    servers.install_certificate(primary)

    async def reconnect(before):
        _, session = await connect(given, monotonic, 5, like=before)
        assert session is not None
        return session

    sessions = [await reconnect(None)]
    for tls in (True, False):
        ssl = "on" if tls else "off"
        rules.write_text(original.replace("host ", "hostssl ") if tls else original)
        postgres.sql(primary, f"alter system set ssl = {ssl}; select pg_reload_conf();")
        wait_until(lambda: postgres.sql(primary, "show ssl").strip() == ssl, 10, ssl)  # noqa: B023
        for _ in range(2):
            sessions.append(await reconnect(sessions[-1]))
    assert [session.tls is not None for session in sessions] == [False, True, True, False, False]
    assert sessions[1].tls is sessions[2].tls
    for session in sessions:
        await session.close()


async def test_prepared_statements_of_two_clients_on_one_backend_do_not_collide(primary):
    """Both clients use the same backend here, as they may behind a pooler."""
    _, session = await connect(address(primary.port), monotonic, 5)
    other = session.borrowed()
    assert (await session.again("select 1 as it", timeout_s=5)).row["it"] == 1
    await session.run("deallocate all", timeout_s=5)
    assert (await other.again("select 2 as it", timeout_s=5)).row["it"] == 2
    assert (await session.again("select 1 as it", timeout_s=5)).row["it"] == 1
    await session.close()


async def test_changed_setting_is_reported_as_pending_restart_until_it_is_set_back(primary):
    probe = SqlProbe(address(primary.port), monotonic, lambda: None)

    async def until_pending(names):
        async with asyncio.timeout(20):
            while True:
                polled = await probe.round(5, write_check=False, fresh_due=False)
                if polled.server is not None and polled.server.pending_restart == names:
                    return

    try:
        await until_pending(())
        postgres.sql(
            primary, "alter system set max_files_per_process = 777; select pg_reload_conf()"
        )
        await until_pending(("max_files_per_process",))
        postgres.sql(
            primary, "alter system set max_files_per_process = 1000; select pg_reload_conf()"
        )
        await until_pending(())
    finally:
        await probe.close()
