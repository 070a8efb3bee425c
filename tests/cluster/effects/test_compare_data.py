"""Missing pages are found on real servers, and relations that merely differ in size are not."""

import os
from dataclasses import replace

import pytest

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Rejoin
from failoverd.core.state.results import NOT_COMPARED
from failoverd.demo import postgres
from failoverd.demo.postgres import Binaries
from failoverd.effects import compare_data, rejoin
from failoverd.effects.attempt import Attempt, NotDone
from failoverd.effects.compare_data import NotCompared, missing_data, missing_on_either
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.lab.harness.hosts.majors import programs_of_conda

pytestmark = pytest.mark.long
PAGE = 8192
TABLE = "create table {} with (autovacuum_enabled = off) as select generate_series(1, 5000) as n;"
MAJORS = [None, *(pytest.param(major, marks=pytest.mark.campaign) for major in (13, 15, 17))]


@pytest.fixture(params=MAJORS)
def installation(request, installations):
    if request.param is None:
        return installations(servers.binaries_by_major()[0])
    return installations(Binaries(programs_of_conda(request.param) / "bin", f"{request.param}.0"))


def replicate(primary, standby, statements, database="postgres"):
    """Run statements, and wait until their pages are on both disks."""
    postgres.sql(primary, f"{statements} checkpoint;", database=database)
    end = postgres.sql(primary, "select pg_current_wal_lsn()")
    has_replayed = f"select pg_last_wal_replay_lsn() >= '{end}'"
    servers.wait_until(lambda: postgres.sql(standby, has_replayed) == "t", "it is replayed")
    postgres.sql(standby, "checkpoint")


def file_of(server, relation, database="postgres"):
    path = postgres.sql(server, f"select pg_relation_filepath('{relation}')", database=database)
    return server.data_dir / path


async def missing(original, copy):
    nodes = effect_context(original, copy).nodes
    return {item.relation: item for item in await missing_data(nodes["pg1"], nodes["pg2"], 10)}


async def test_short_missing_and_inaccessible_files_are_named(primary, standby):
    postgres.sql(primary, 'create database "a\'b"')
    replicate(primary, standby, TABLE.format("far") + " create index i on far (n);", "a'b")
    replicate(primary, standby, "".join(map(TABLE.format, ("short", "closed", "intact"))))
    assert await missing(primary, standby) == {}

    os.truncate(file_of(standby, "short"), 3 * PAGE)
    file_of(standby, "closed").chmod(0)
    file_of(standby, "i", "a'b").unlink()
    found = await missing(primary, standby)
    assert found.keys() == {"postgres.public.short", "postgres.public.closed", "a'b.public.i"}
    short = found["postgres.public.short"]
    assert short.actual_bytes == 3 * PAGE
    assert short.expected_bytes == file_of(primary, "short").stat().st_size


async def test_only_a_recent_comparison_of_the_same_nodes_is_shared(primary, standby):
    async def lacking(at_s, old="pg1", new="pg2"):
        later = replace(context, monotonic=lambda: at_s)
        return [item.relation for item in await compare_data.missing_on_successor(later, old, new)]

    context = effect_context(primary, standby)
    replicate(primary, standby, TABLE.format("short"))
    assert await lacking(at_s=0) == []
    os.truncate(file_of(standby, "short"), PAGE)
    assert await lacking(at_s=1) == []
    with pytest.raises(NotCompared):
        await lacking(at_s=1, old="pg2", new="pg1")
    assert await lacking(at_s=6) == ["postgres.public.short"]


async def test_lag_unlogged_tables_and_empty_pages_are_not_missing_data(primary, standby):
    unlogged = TABLE.replace("table", "unlogged table").format("scratch")
    replicate(primary, standby, TABLE.format("grows") + TABLE.format("padded") + unlogged)
    postgres.sql(standby, "select pg_wal_replay_pause(), pg_sleep(0.3)")
    postgres.sql(
        primary, "insert into grows select generate_series(1, 9000);" + TABLE.format("new")
    )
    postgres.sql(primary, "create database copied; checkpoint")
    padded = file_of(primary, "padded")
    os.truncate(padded, padded.stat().st_size + 8 * PAGE)
    assert await missing(primary, standby) == {}


async def test_pages_that_only_the_standby_has_are_missing_unless_it_lags(primary, standby):
    async def missing_on_primary():
        nodes = effect_context(primary, standby).nodes
        on_standby, on_primary = await missing_on_either(nodes["pg1"], nodes["pg2"], 10)
        assert on_standby == ()
        return [item.relation for item in on_primary]

    replicate(primary, standby, "".join(map(TABLE.format, ("short", "vacuumed", "dropped"))))
    postgres.sql(standby, "select pg_wal_replay_pause(), pg_sleep(0.3)")
    postgres.sql(primary, "drop table dropped; delete from vacuumed")
    postgres.sql(primary, "vacuum vacuumed")
    assert file_of(primary, "vacuumed").stat().st_size == 0
    assert await missing_on_primary() == []

    postgres.sql(standby, "select pg_wal_replay_resume()")
    replicate(primary, standby, "")
    os.truncate(file_of(primary, "short"), PAGE)
    assert await missing_on_primary() == ["postgres.public.short"]


async def test_stopped_old_primary_is_compared_with_what_its_successor_kept(primary, standby):
    tables = ("short", "vacuumed", "dropped", "emptied", "diverged")
    replicate(primary, standby, "".join(map(TABLE.format, tables)))
    postgres.stop(standby)
    os.truncate(standby.data_dir / file_of(primary, "short").relative_to(primary.data_dir), PAGE)
    postgres.sql(primary, "insert into diverged select generate_series(1, 9000); checkpoint")
    postgres.kill(primary)
    servers.start(standby)
    postgres.sql(standby, "select pg_promote()")
    postgres.sql(standby, "drop table dropped; truncate emptied; delete from vacuumed;")
    postgres.sql(standby, "vacuum vacuumed")
    counted = "select pg_stat_get_vacuum_count('vacuumed'::regclass)"
    servers.wait_until(lambda: postgres.sql(standby, counted) == "1", "the vacuum is recorded")
    assert file_of(standby, "vacuumed").stat().st_size == 0
    assert (await missing(primary, standby)).keys() == {"postgres.public.short"}

    postgres.sql(standby, "checkpoint")
    postgres.kill(standby)  # A crash erases the statistics.
    servers.start(standby)
    assert (await missing(primary, standby)).keys() == {"postgres.public.short"}


async def test_file_that_arrives_during_the_comparison_is_not_missing(
    primary, standby, monkeypatch
):
    replicate(primary, standby, TABLE.format("late"))
    file, call = file_of(standby, "late"), compare_data._call
    content = file.read_bytes()
    os.truncate(file, 0)

    async def call_after_arrival(node, verb, *arguments, **extra):
        if verb == "relation_names":
            file.write_bytes(content)
        return await call(node, verb, *arguments, **extra)

    monkeypatch.setattr(compare_data, "_call", call_after_arrival)
    assert await missing(primary, standby) == {}


async def test_files_beyond_the_limit_are_not_claimed_to_be_complete(primary, standby, monkeypatch):
    monkeypatch.setattr(compare_data, "MOST_FILES", 1)
    postgres.sql(standby, "select pg_wal_replay_pause(), pg_sleep(0.3)")
    postgres.sql(primary, TABLE.format("first") + TABLE.format("second"))
    with pytest.raises(NotCompared, match="1 were examined"):
        await missing(primary, standby)


async def test_table_in_a_tablespace_is_compared(installation, work_dir, running, primary):
    space = primary.directory / "space"
    space.mkdir(mode=0o700)
    if installation.become:
        servers.chown_to_server_user(space)
    standby = running(servers.start_standby(installation, work_dir, primary))
    replicate(primary, standby, f"create tablespace space location {sql_literal(str(space))};")
    replicate(primary, standby, TABLE.format("far").replace(" as ", " tablespace space as ", 1))
    (link,) = (standby.data_dir / "pg_tblspc").iterdir()
    link.unlink()
    assert len(await missing(primary, standby)) == 1


async def test_server_that_is_down_is_not_compared(primary, standby):
    postgres.stop(standby)
    with pytest.raises(NotCompared, match="on pg2"):
        await missing(primary, standby)


async def test_refused_login_does_not_turn_a_dropped_table_into_missing_data(primary, standby):
    postgres.sql(primary, "create database shop")
    replicate(primary, standby, TABLE.format("dropped"), "shop")
    postgres.kill(primary)
    postgres.sql(standby, "select pg_promote()")
    postgres.sql(standby, "drop table dropped", database="shop")
    rules = standby.data_dir / "pg_hba.conf"
    rules.write_text(f"local shop all reject\n{rules.read_text()}")
    postgres.sql(standby, "select pg_reload_conf(), pg_sleep(0.2)")
    with pytest.raises(NotCompared, match=r"pg_hba\.conf") as raised:
        await missing(primary, standby)
    assert raised.value.is_transient, "a server without a free connection refuses in the same way"


@pytest.mark.campaign
async def test_comparison_that_always_times_out_delays_a_rejoin_only_for_a_while(
    primary, standby, monkeypatch
):
    monkeypatch.setattr(compare_data, "ROUND_TRIP_S", 1 - compare_data.STEP_LIMIT_S)
    slow = standby.directory / "pg_controldata"
    slow.write_text("#!/bin/sh\nsleep 3\n")
    slow.chmod(0o755)
    context, name = effect_context(primary, standby), NodeName("pg2")
    node = context.nodes[name]
    node = replace(node, arguments={**node.arguments, "bin_dir": str(slow.parent)})
    attempt = Attempt(replace(context, nodes={**context.nodes, name: node}), name, "")
    first = Rejoin(attempt.name, NodeName("pg1"), Epoch(1), False, 99, compares_data=True)
    with pytest.raises(NotDone) as raised:
        await rejoin._keep_only_copy(attempt, first)
    assert raised.value.result.reason == NOT_COMPARED
    last = replace(first, failed_comparisons=compare_data.MOST_ATTEMPTS)
    await rejoin._keep_only_copy(attempt, last)

    memory = replace(context.memory, lacking_data=frozenset({"pg1"}))
    with pytest.raises(NotDone) as raised:
        await rejoin._keep_only_copy(
            Attempt(replace(attempt.context, memory=memory), name, ""), last
        )
    assert "pg1 lacks table data" in raised.value.result.evidence.sentence
