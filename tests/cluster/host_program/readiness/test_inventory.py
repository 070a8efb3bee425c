"""The host program finds the data that replication does not carry, in every database."""

import pytest

from failoverd.core.facts.unreplicated import Inventory, Unreplicated, UnreplicatedKind
from failoverd.demo import postgres
from failoverd.text import sql_identifier, sql_literal
from failoverd.transport.inventory import parse_inventory
from tests.cluster.harness import servers

pytestmark = pytest.mark.long

ODD = """a=b 'c' "d" \\ é"""


async def inventory_of(server):
    answer = await servers.host_client(server).call("readiness", address="")
    return parse_inventory(answer.fields)


async def test_default_pair_has_no_unreplicated_data(primary, standby):
    assert await inventory_of(primary) == Inventory()
    assert await inventory_of(standby) is None


async def test_each_kind_is_found_whatever_its_database_is_called(installation, work_dir, running):
    server = running(servers.start_primary(installation, work_dir, wal_level="logical"))
    postgres.sql(server, f"create database {sql_identifier(ODD)}")
    postgres.sql(
        server,
        'create unlogged table "Baskets" (id serial primary key); create table logged (id int);'
        ' insert into "Baskets" values (1)',
        database="dbname=" + "'" + ODD.replace("\\", "\\\\").replace("'", "\\'") + "'",
    )
    postgres.sql(server, f'create database "new\nline" template {sql_identifier(ODD)}')
    postgres.sql(server, "select pg_create_logical_replication_slot('reports', 'pgoutput')")
    publisher = sql_literal(f"host={server.socket_dir} port={server.port}")
    postgres.sql(
        server,
        f"create subscription prices connection {publisher} publication p with (connect = false)",
    )
    assert (await inventory_of(server)).objects == (
        Unreplicated(UnreplicatedKind.UNLOGGED_TABLE, 'public."Baskets"', ODD),
        Unreplicated(UnreplicatedKind.LOGICAL_SLOT, "reports", "postgres", "pgoutput"),
        Unreplicated(UnreplicatedKind.SUBSCRIPTION, "prices", "postgres"),
        Unreplicated(UnreplicatedKind.UNINSPECTED_DATABASE, "new\nline"),
    )


@pytest.mark.campaign
async def test_two_phase_slot_is_marked(installation, work_dir, running):
    server = running(servers.start_primary(installation, work_dir, wal_level="logical"))
    if int(postgres.sql(server, "show server_version_num")) < 140000:
        pytest.skip("needs PostgreSQL 14")
    postgres.sql(
        server, "select pg_create_logical_replication_slot('xa', 'pgoutput', twophase => true)"
    )
    assert [item.two_phase for item in (await inventory_of(server)).objects] == [True]


async def test_inspection_runs_no_function_of_a_tables_owner(installation, work_dir, running):
    server = running(servers.start_primary(installation, work_dir, track_counts="off"))
    postgres.sql(
        server,
        """
        create role app; create schema app authorization app; set role app;
        create table app.calls (role name);
        create function app.note() returns int language sql
          as 'insert into app.calls values (current_user) returning 1';
        create function app.least() returns int immutable language plpgsql
          as 'begin return app.note(); end';
        create unlogged table app.jobs (id int);
        create index on app.jobs (id) where id > app.least();
        create unlogged table app.done as select 1; delete from app.done;
        insert into app.jobs values (1); truncate app.calls
        """,
    )
    assert [item.name for item in (await inventory_of(server)).objects] == ["app.jobs"]
    assert postgres.sql(server, "select role from app.calls") == ""
