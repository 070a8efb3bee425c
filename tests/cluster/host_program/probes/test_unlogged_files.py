"""A running server and the files of the stopped one agree on which unlogged relations hold data."""

import contextlib
import functools
import os
import signal
import subprocess
from dataclasses import replace

import pytest

from failoverd.config.models import OwnCommand, Stop
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.values import Epoch
from failoverd.core.state.effects import Fence, StopMode
from failoverd.core.state.results import STILL_STOPPING, Fenced
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from failoverd.transport.inventory import parse_inventory
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.support.builders import PG1
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

TOASTED = "(select string_agg(md5(n::text), '') from generate_series(1, 500) n)"
NO_LOSS = f"""
create unlogged table unused (id serial primary key);
create unlogged table deleted (id int primary key, body text) with (autovacuum_enabled = off);
insert into deleted select generate_series(1, 2000); insert into deleted values (0, {TOASTED});
delete from deleted;
create unlogged table undone (id int); begin; insert into undone values (1); rollback;
create unlogged table truncated as select 1; truncate truncated;
create table logged (id serial); insert into logged default values;
"""
LOSSES = {
    "locked": "create unlogged table locked as select 1; select from locked for update",
    "frozen": "create unlogged table frozen as select 1; vacuum freeze frozen",
    "restored": "create unlogged table restored as select 1; begin; delete from restored; rollback",
    "last": "create unlogged table last as select generate_series(1, 2000) n;"
    " delete from last where n < 2000",
    "part": "create table whole (n int) partition by list (n);"
    " create unlogged table part partition of whole default; insert into whole values (1)",
    "elsewhere": "create unlogged table elsewhere tablespace other as select 1",
    "tickets": "create unlogged sequence tickets; select nextval('tickets')",
}


async def names(server, mode="unlogged", **more):
    client = servers.host_client(server)
    answer = await client.call("readiness", address="", mode=mode, seconds="20", **more)
    return {item.name.removeprefix("public.") for item in parse_inventory(answer.fields).objects}


async def files_after_stop(server, mode="fast"):
    postgres.stop(server, mode=mode)
    files = (await servers.host_client(server).facts()).unlogged_files
    servers.start(server)
    return files


@pytest.mark.campaign
async def test_only_relations_with_data_are_found(installation, work_dir, running):
    server = running(servers.start_primary(installation, work_dir))
    (place := work_dir / "other").mkdir()
    servers.chown_to_server_user(place)
    postgres.sql(server, f"create tablespace other location '{place}'; {NO_LOSS}")
    assert await names(server) == set()
    assert await files_after_stop(server) == ()
    has_sequences = int(postgres.sql(server, "show server_version_num")) >= 150000
    for name, statement in LOSSES.items():
        if name == "tickets" and not has_sequences:
            continue
        postgres.sql(server, statement)
        assert await names(server) == {name}
        files = await files_after_stop(server)
        assert postgres.sql(server, f"select pg_relation_filepath('{name}')") in files
        assert name in await names(server, "emptied", pages=" ".join(files))
        assert "unused" not in await names(server, "emptied", pages=" ".join(files))
        postgres.sql(server, f"drop {'sequence' if name == 'tickets' else 'table'} {name}")
    assert {"unused", "deleted"} <= await names(server, "emptied")


async def test_database_without_unlogged_relations_is_skipped(installation, work_dir, running):
    server = running(servers.start_primary(installation, work_dir))
    postgres.sql(server, "create database plain; create database staging")
    postgres.sql(server, "create unlogged table rows as select 1", database="staging")
    client = servers.host_client(server)
    answer = await client.call("readiness", address="", mode="unlogged", seconds="20")
    assert len(answer.fields["inspected"]) == 1
    postgres.sql(server, "alter database staging allow_connections false")
    assert await names(server) == {"staging"}


@contextlib.contextmanager
def slow_shutdown(server, seconds):
    """Keep one session from ending, and thereby a fast shutdown from writing its checkpoint."""
    started = server.directory / "lingers"
    statement = f"copy (select) to program 'trap \"\" TERM INT; touch {started}; sleep {seconds}'"
    conninfo = f"host={server.socket_dir} port={server.port} user=postgres"
    command = [server.binaries.directory / "psql", "-Xq", conninfo, "-c", statement]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL, env=postgres.clean_environment()):
        wait_until(started.exists, 30, "the session lingers")
        yield


@pytest.mark.campaign
async def test_files_are_reported_during_a_slow_shutdown(installation, work_dir, running):
    server = running(servers.start_primary(installation, work_dir))
    postgres.sql(server, "create unlogged table staging as select 1")
    path = postgres.sql(server, "select pg_relation_filepath('staging')")
    client = servers.host_client(server)
    assert (await client.facts()).unlogged_files is None
    with slow_shutdown(server, 8):
        postmaster = (await client.facts()).postmaster_pid
        os.kill(postmaster, signal.SIGINT)
        facts = await client.facts()
    assert (facts.postmaster_status, facts.unlogged_files) == ("stopping", (path,))


@pytest.mark.parametrize("rows", [1, 0])
@pytest.mark.campaign
async def test_restart_interrupts_a_slow_shutdown_only_without_unlogged_rows(
    installation, work_dir, running, rows
):
    server = running(servers.start_primary(installation, work_dir))
    postgres.sql(server, f"create unlogged table staging as select generate_series(1, {rows})")
    act = servers.host_client(server).act
    restart = functools.partial(act, "stop_and_start", mode="primary", since="1", fast_seconds="1")
    with slow_shutdown(server, 8):
        answer = await restart()
    if rows:  # A call that waited would be killed at its timeout, and leave the server down.
        assert answer.field("verdict") == "still_stopping"
        wait_until(lambda: not postgres.processes(server), 30, "the shutdown has ended")
        assert not (await restart(since="2")).done
        answer = await restart()
    assert answer.done
    assert postgres.sql(server, "select count(*) from staging") == str(rows)
    assert ("immediate shutdown request" in server.log.read_text()) != bool(rows)


@pytest.mark.parametrize(("rows", "is_planned"), [(1, True), (0, True), (1, False)])
@pytest.mark.campaign
async def test_planned_fence_interrupts_a_slow_shutdown_only_without_unlogged_rows(
    primary, tmp_path, monkeypatch, rows, is_planned
):
    monkeypatch.setattr("failoverd.effects.fence._check_same_server", lambda *_: None)
    postgres.sql(primary, f"create unlogged table staging as select generate_series(1, {rows})")
    context = effect_context(primary)
    node, power_off = context.nodes[PG1], OwnCommand(argv=("/bin/touch", str(tmp_path / "off")))
    node = replace(
        node, rungs=(Stop(), power_off), arguments={**node.arguments, "fast_seconds": "1"}
    )
    context = replace(context, nodes={PG1: node})
    fence = Fence(PG1, StopMode.FAST, Epoch(7), attempt=1, keeps_unlogged=is_planned)
    with slow_shutdown(primary, 8):
        result = await perform(fence, context)
    if rows and is_planned:
        assert result.reason == STILL_STOPPING
        result = await perform(fence, context)
    assert isinstance(result, Fenced)
    assert (result.proof.control_state is ControlState.SHUT_DOWN) == bool(rows and is_planned)
    assert not (tmp_path / "off").exists()


async def test_routine_probe_of_a_standby_reports_where_its_wal_begins(standby):
    assert (await servers.host_client(standby).call("status", safeguards="0")).field("oldest_wal")


@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.parametrize("ending", ["shutdown", "crash after a checkpoint"])
@pytest.mark.parametrize("change", ["select", "truncate jobs restart identity"])
@pytest.mark.campaign
async def test_new_unlogged_sequence_works_after_a_promotion(
    installations, binaries, work_dir, running, change, ending
):
    installation = installations(binaries)
    primary = running(servers.start_primary(installation, work_dir))
    standby = running(servers.start_standby(installation, work_dir, primary))
    postgres.sql(primary, f"create unlogged table jobs (id serial primary key); {change};")
    end = postgres.sql(primary, "checkpoint; select pg_current_wal_flush_lsn();").split()[-1]
    replayed = f"select pg_last_wal_replay_lsn() >= '{end}';"
    servers.wait_until(lambda: postgres.sql(standby, replayed) == "t", "it is replayed")
    postgres.stop(primary, "fast" if ending == "shutdown" else "immediate")
    assert (await servers.host_client(standby).act("freeze")).done
    postgres.sql(standby, "select pg_promote();")
    assert postgres.sql(standby, "select nextval('jobs_id_seq');") == "1"


@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.campaign
async def test_new_unlogged_sequence_works_if_the_receiver_is_slow_to_stop(
    installations, binaries, work_dir, running
):
    installation = installations(binaries)
    primary = running(servers.start_primary(installation, work_dir))
    standby = running(servers.start_standby(installation, work_dir, primary))
    postgres.sql(primary, "create unlogged table jobs (id serial primary key); checkpoint;")
    end = postgres.sql(primary, "select pg_current_wal_flush_lsn();")
    replayed = f"select pg_last_wal_replay_lsn() >= '{end}';"
    servers.wait_until(lambda: postgres.sql(standby, replayed) == "t", "it is replayed")
    postgres.sql(standby, "select pg_wal_replay_pause();")  # This keeps the receiver running.
    paused = "select count(*) from pg_stat_activity where wait_event = 'RecoveryPause';"
    postgres.sql(primary, "create table later ();")
    servers.wait_until(lambda: postgres.sql(standby, paused) == "1", "replay pauses")
    assert (await servers.host_client(standby).act("freeze")).done
    postgres.sql(standby, "select pg_promote();")
    assert postgres.sql(standby, "select nextval('jobs_id_seq');") == "1"


async def test_freeze_does_not_wait_for_a_restartpoint_that_hangs(installation, work_dir, running):
    primary = running(servers.start_primary(installation, work_dir))
    standby = running(servers.start_standby(installation, work_dir, primary))
    (standby.data_dir / "base" / "1" / "99999_init").write_bytes(bytes(8192))
    checkpointer = "select pid from pg_stat_activity where backend_type = 'checkpointer';"
    pid = int(postgres.sql(standby, checkpointer))
    os.kill(pid, signal.SIGSTOP)
    try:
        client = servers.host_client(standby)
        assert (await client.act("freeze")).done
        waiting = "select count(*) from pg_stat_activity where query = 'checkpoint';"
        assert postgres.sql(standby, waiting) == "1"
        assert (await client.act("freeze", method="hold")).done  # The lock has been released.
    finally:
        os.kill(pid, signal.SIGCONT)
