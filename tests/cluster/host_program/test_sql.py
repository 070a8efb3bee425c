"""The host program's SQL is unaffected by user-defined objects, settings and environment."""

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import host_client

pytestmark = pytest.mark.long

SHADOWING_OBJECTS = """
grant create on schema public to public;
create role app login;
set role app;
create table public.called (by_whom text);
do $do$ declare kind text; begin
  foreach kind in array array['name', 'bool', 'int', 'pg_lsn', 'text'] loop
    execute format('create function public.said(%1$s, %1$s) returns text language plpgsql as
      $$ begin insert into public.called values (current_user); return $1; end $$;
      create operator public.|| (function = public.said, leftarg = %1$s, rightarg = %1$s);', kind);
  end loop;
end $do$;
reset role;
create function public.pg_is_in_recovery() returns bool language sql as 'select true';
alter database postgres set search_path = public, pg_catalog;
"""
"""On PostgreSQL 13 and 14, and after upgrades from them, any user can create in `public`."""
DATABASE_DEFAULTS = {
    "default_transaction_isolation": "serializable",  # standbys reject every query at this level
    "default_transaction_read_only": "on",
    "client_min_messages": "debug1",
    "statement_timeout": "1",
    "lock_timeout": "1",
    "standard_conforming_strings": "off",  # removed in PostgreSQL 19
    "bytea_output": "escape",
}
COLLATION_MISMATCH = "update pg_database set datcollversion = '2.31' where datname = 'postgres';"
"""Makes every new connection print a warning, as after a glibc upgrade."""


@pytest.fixture
def pair(primary, standby):
    return primary, standby


def wait_for_replay(primary, standby):
    end = postgres.sql(primary, "select pg_current_wal_flush_lsn();", database="template1")
    query = f"select pg_last_wal_replay_lsn() >= '{end}';"
    replayed = lambda: postgres.sql(standby, query, database="template1") == "t"  # noqa: E731
    servers.wait_until(replayed, "it has replayed that")


async def freezes_and_thaws(standby):
    client = host_client(standby)
    upstream = await client.act("upstream")
    assert upstream.field("in_recovery") == "true", upstream.run.output
    settings = await client.act("settings")
    assert settings.done, settings.run.output
    saved = {name: value for name, (value,) in settings.fields.items() if "saved_" in name}
    restore = {name.replace("saved_", "restore_"): value for name, value in saved.items()}
    frozen = await client.act("freeze")
    assert frozen.field("timeline") == "1", frozen.run.output
    again = await client.act("settings")
    assert again.field("already_frozen") == "yes", again.run.output
    thawed = await client.act("thaw", **restore)
    assert thawed.field("verdict") == "thawed", thawed.run.output


async def test_user_defined_functions_and_operators_are_never_called(pair):
    primary, standby = pair
    postgres.sql(primary, SHADOWING_OBJECTS)
    wait_for_replay(primary, standby)
    for _ in range(2):
        answer = await host_client(primary).act("slots", slots="pg2")
        assert answer.done, answer.run.output
    source = await host_client(primary).act("rejoin_source", slot="pg2")
    assert source.done, source.run.output
    await freezes_and_thaws(standby)
    assert postgres.sql(primary, "select count(*) from public.called;") == "0"


async def test_database_defaults_do_not_affect_the_host_program(pair):
    primary, standby = pair
    settings = DATABASE_DEFAULTS.items()
    postgres.sql(primary, "".join(f"alter database postgres set {n} = '{v}';" for n, v in settings))
    wait_for_replay(primary, standby)
    await freezes_and_thaws(standby)
    answer = await host_client(primary).act("slots", slots="pg3")
    assert answer.field("slot") == "pg3 made", answer.run.output


async def test_connection_warning_is_not_parsed_as_a_result(pair):
    primary, standby = pair
    postgres.sql(primary, COLLATION_MISMATCH)
    wait_for_replay(primary, standby)
    await freezes_and_thaws(standby)
    source = await host_client(primary).act("rejoin_source", slot="pg2")
    assert source.field("timeline") == "1", source.run.output
    writes = await host_client(primary).act("rejoin_start", source="pg2", program="none")
    assert (writes.exit_status, writes.field("verdict")) == (13, "alive")


async def test_libpq_environment_variables_are_ignored(pair, monkeypatch):
    for name, value in {
        "PGOPTIONS": "-c default_transaction_isolation=serializable",
        "PGHOSTADDR": "127.0.0.2",
        "PGSERVICE": "elsewhere",
        "PGGSSENCMODE": "require",
        "PGTARGETSESSIONATTRS": "read-write",
        "PG_COLOR": "always",
    }.items():
        monkeypatch.setenv(name, value)
    await freezes_and_thaws(pair[1])


async def test_server_error_is_reported_as_the_reason(primary):
    postgres.sql(primary, "create role ordinary login;")
    if primary.binaries.major >= 17:  # Otherwise the login would fail, and not the statement.
        postgres.sql(primary, "grant set on parameter event_triggers to ordinary;")
    refused = await host_client(primary).act("slots", slots="pg2", superuser="ordinary")
    assert refused.field("reason").startswith("psql: ERROR:  permission denied")
    unknown_role = await host_client(primary).act("slots", slots="a", superuser="nobody_there")
    assert 'role "nobody_there" does not exist' in unknown_role.field("reason")
