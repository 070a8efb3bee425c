"""What a host asks its own server is answered as written, whatever users have set or made there."""

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import ask_about

OF_THE_SAME_NAME = """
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
"""On 13 and 14, and on whatever was upgraded from them, everybody may create in `public`."""
OF_ITS_USERS = {
    "default_transaction_isolation": "serializable",  # no standby answers anything in it
    "default_transaction_read_only": "on",
    "client_min_messages": "debug1",
    "statement_timeout": "1",
    "lock_timeout": "1",
    "standard_conforming_strings": "off",  # 19 has no such thing any more
    "bytea_output": "escape",
}
A_WARNING_EACH = "update pg_database set datcollversion = '2.31' where datname = 'postgres';"
"""As after an upgrade of glibc: everybody who connects is warned."""


@pytest.fixture
def pair(primary, standby):
    return primary, standby


def has_all_of(primary, standby):
    end = postgres.sql(primary, "select pg_current_wal_flush_lsn();", database="template1")
    there = f"select pg_last_wal_replay_lsn() >= '{end}';"
    replayed = lambda: postgres.sql(standby, there, database="template1") == "t"  # noqa: E731
    servers.wait_until(replayed, "it has replayed that")


async def freezes_and_thaws(standby):
    asked = ask_about(standby)
    upstream = await asked.act("upstream")
    assert upstream.field("in_recovery") == "true", upstream.run.output
    settings = await asked.act("settings")
    assert settings.done, settings.run.output
    saved = {name: value for name, (value,) in settings.fields.items() if "saved_" in name}
    restore = {name.replace("saved_", "restore_"): value for name, value in saved.items()}
    frozen = await asked.act("freeze")
    assert frozen.field("timeline") == "1", frozen.run.output
    again = await asked.act("settings")
    assert again.field("already_frozen") == "yes", again.run.output
    thawed = await asked.act("thaw", **restore)
    assert thawed.field("verdict") == "thawed", thawed.run.output


async def test_functions_and_operators_of_others_are_never_called(pair):
    primary, standby = pair
    postgres.sql(primary, OF_THE_SAME_NAME)
    has_all_of(primary, standby)
    for _ in range(2):
        made = await ask_about(primary).act("slots", slots="pg2")
        assert made.done, made.run.output
    source = await ask_about(primary).act("rejoin_source", slot="pg2")
    assert source.done, source.run.output
    await freezes_and_thaws(standby)
    assert postgres.sql(primary, "select count(*) from public.called;") == "0"


@pytest.mark.long
async def test_defaults_of_the_database_hold_for_its_users_and_not_for_us(pair):
    primary, standby = pair
    settings = OF_ITS_USERS.items()
    postgres.sql(primary, "".join(f"alter database postgres set {n} = '{v}';" for n, v in settings))
    has_all_of(primary, standby)
    await freezes_and_thaws(standby)
    made = await ask_about(primary).act("slots", slots="pg3")
    assert made.field("slot") == "pg3 made", made.run.output


@pytest.mark.long
async def test_a_warning_that_everybody_gets_is_no_answer(pair):
    primary, standby = pair
    postgres.sql(primary, A_WARNING_EACH)
    has_all_of(primary, standby)
    await freezes_and_thaws(standby)
    source = await ask_about(primary).act("rejoin_source", slot="pg2")
    assert source.field("timeline") == "1", source.run.output
    writes = await ask_about(primary).act("rejoin_start", source="pg2", program="none")
    assert (writes.exit_status, writes.field("verdict")) == (13, "alive")


async def test_the_environment_of_whoever_logs_in_leads_nowhere_else(pair, monkeypatch):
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


async def test_what_the_server_refuses_is_told_in_a_line(primary):
    postgres.sql(primary, "create role ordinary login;")
    refused = await ask_about(primary).act("slots", slots="pg2", superuser="ordinary")
    assert refused.field("reason").startswith("psql: ERROR:  permission denied")
    nobody = await ask_about(primary).act("slots", slots="a", superuser="nobody_there")
    assert 'role "nobody_there" does not exist' in nobody.field("reason")
