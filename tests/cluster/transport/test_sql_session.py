"""Sessions of ours on servers whose owner has set them up in another way than we would."""

from __future__ import annotations

import subprocess
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.demo import postgres
from failoverd.probe.server import STATUS, server_facts
from failoverd.transport.postgres import SETTINGS, SqlAddress, SqlAnswer, connect
from tests.cluster.harness import servers
from tests.cluster.harness.pooler import PROGRAM, pgbouncer
from tests.cluster.harness.servers import monotonic
from tests.support.waiting import wait_until

LATIN_1 = "de_DE.ISO-8859-1"


def address(port: int, user: str = "postgres") -> SqlAddress:
    return SqlAddress("127.0.0.1", port, user, "postgres", lambda: "x", "disable")


async def asked(port: int, user: str = "postgres", statement: str = STATUS) -> SqlAnswer:
    look, session = await connect(address(port, user), monotonic, 5)
    if session is None:
        return SqlAnswer(look)
    answer = await session.row(statement, timeout_s=5)
    await session.close()
    return answer


async def refused(port: int, user: str) -> Look:
    look, session = await connect(address(port, user), monotonic, 5)
    assert session is None
    return look


async def test_a_function_of_an_ordinary_user_is_never_called(primary):
    postgres.sql(
        primary,
        "create role by_hand login; grant pg_monitor to by_hand;"
        "create function public.pg_is_in_recovery() returns bool language sql as 'select true';"
        "alter database postgres set search_path = public, pg_catalog;",
    )
    answer = await asked(primary.port, "by_hand")
    assert answer.ok, answer.look
    assert not answer.row["in_recovery"]


@pytest.mark.long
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
async def test_what_a_server_sets_for_everybody_is_not_inherited(primary, standby, setting):
    for server in (primary, standby):
        postgres.sql(server, f"alter system set {setting}; select pg_reload_conf();")
        name, _, value = setting.partition(" = ")
        wait_until(lambda: postgres.sql(server, f"show {name}").strip().startswith(value), 10, name)  # noqa: B023
        answer = await asked(server.port)
        assert answer.ok, answer.look


async def test_a_role_that_may_not_connect_is_no_dying_disk(primary):
    postgres.sql(
        primary, "create role stranger login; revoke connect on database postgres from public;"
    )
    look = await refused(primary.port, "stranger")
    assert (look.outcome, look.code) == (Outcome.MISCONFIGURED, "42501")


async def test_the_address_of_a_standby_has_no_length_of_a_network(primary, standby):
    assert standby
    facts = server_facts((await asked(primary.port)).row, monotonic())
    assert [one.client_address for one in facts.senders] == ["127.0.0.1"]


@pytest.fixture
def in_latin_1(monkeypatch, grounds, room, running):
    """Such a server is one that initdb made under de_DE.ISO-8859-1, or fr_FR."""
    found = [
        one for one in servers.binaries_by_major() if str(one.directory).startswith("/usr/lib")
    ]
    made = room / "locales"
    made.mkdir()
    words = ["localedef", "-i", "de_DE", "-f", "ISO-8859-1", "--no-archive", made / LATIN_1]
    if not found or subprocess.run(words, check=False, capture_output=True).returncode:
        pytest.skip("no PostgreSQL with its translations here, or no localedef")
    subprocess.run(["chmod", "-R", "a+rX", made], check=True)
    plain, ground = postgres.clean_environment, grounds(found[0])
    with monkeypatch.context() as patched:
        german = {"LOCPATH": str(made), "LC_ALL": LATIN_1}
        patched.setattr(postgres, "clean_environment", lambda: {**plain(), **german})
        return running(servers.start_primary(ground, room, lc_messages=LATIN_1))


@pytest.mark.long
@pytest.mark.parametrize("user", ["müller", "nobody"])
async def test_a_refusal_in_another_encoding_is_an_answer(in_latin_1, user):
    look = await refused(in_latin_1.port, user)
    assert look.outcome is Outcome.MISCONFIGURED, look
    assert look.code.startswith("28")


@pytest.mark.skipif(not PROGRAM.exists(), reason="no PgBouncer here")
async def test_a_pooler_in_between_is_told_our_settings_afterwards(primary, room):
    """PgBouncer refuses most settings at the start of a session."""
    behind = f"[databases]\n* = host=127.0.0.1 port={primary.port} user=postgres"
    with pgbouncer(room, behind, "pool_mode = session") as port:
        for name, value in SETTINGS.items():
            answer = await asked(port, statement=f"select current_setting('{name}') as it")
            assert answer.ok, answer.look
            assert answer.row["it"].startswith(value), name


@pytest.mark.skipif(not PROGRAM.exists(), reason="no PgBouncer here")
async def test_what_is_asked_over_and_over_is_answered_by_a_pooler_in_between(primary, room):
    """It may lead each statement to another session, or two of ours to the same one."""
    behind = f"[databases]\n* = host=127.0.0.1 port={primary.port} user=postgres"
    with pgbouncer(room, behind, "pool_mode = transaction") as port:
        sessions = [(await connect(address(port), monotonic, 5))[1] for _ in range(3)]
        for _ in range(3):
            for session in sessions:
                answer = await session.again(STATUS, timeout_s=5)
                assert answer.ok, answer.look
        for session in sessions:
            await session.close()


async def test_what_is_asked_over_and_over_is_parsed_once(primary):
    _, session = await connect(address(primary.port), monotonic, 5)
    for _ in range(3):
        assert (await session.again(STATUS, timeout_s=5)).ok
    told = "select generic_plans::int as times from pg_prepared_statements"
    assert (await session.row(told, timeout_s=5)).row["times"] == 3
    await session.close()


async def test_whoever_is_let_in_again_follows_the_server_to_tls_and_back(primary):
    given = replace(address(primary.port), sslmode="prefer")
    rules = primary.data_dir / "pg_hba.conf"
    at_first = rules.read_text()
    servers.certify(primary)

    async def once_more(before):
        _, session = await connect(given, monotonic, 5, like=before)
        assert session is not None
        return session

    sessions = [await once_more(None)]
    for tls in (True, False):
        told = "on" if tls else "off"
        rules.write_text(at_first.replace("host ", "hostssl ") if tls else at_first)
        postgres.sql(primary, f"alter system set ssl = {told}; select pg_reload_conf();")
        wait_until(lambda: postgres.sql(primary, "show ssl").strip() == told, 10, told)  # noqa: B023
        for _ in range(2):
            sessions.append(await once_more(sessions[-1]))
    assert [one.tls is not None for one in sessions] == [False, True, True, False, False]
    assert sessions[1].tls is sessions[2].tls
    for session in sessions:
        await session.close()


async def test_nobody_gets_the_answer_to_what_another_client_of_a_pooler_asks(primary):
    """Here both have the same session, as a pooler may give it to them one after the other."""
    _, session = await connect(address(primary.port), monotonic, 5)
    other = session.borrowed()
    assert (await session.again("select 1 as it", timeout_s=5)).row["it"] == 1
    await session.run("deallocate all", timeout_s=5)
    assert (await other.again("select 2 as it", timeout_s=5)).row["it"] == 2
    assert (await session.again("select 1 as it", timeout_s=5)).row["it"] == 1
    await session.close()
