"""Restarting real servers, and the checks that come right before a start."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.facts.values import Epoch, NodeName, Timeline
from failoverd.core.state.effects import Restart
from failoverd.core.state.results import NODE_UNSEEN, NOT_STARTED, EffectFailed, Restarted
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import wait_until

pytestmark = pytest.mark.long

PG1, PG2 = NodeName("pg1"), NodeName("pg2")
START_PRIMARY = Restart(PG1, Epoch(1), Timeline(1), as_primary=True)
START_STANDBY = Restart(PG2, Epoch(1), Timeline(1))


def crash(server):
    pid = postgres.postmaster_pid(server)
    postgres.kill(server)
    wait_until(lambda: not Path(f"/proc/{pid}").exists(), "the postmaster is reaped")


def replicate(primary, standby, statement):
    postgres.sql(primary, statement)
    position = postgres.sql(primary, "select pg_current_wal_flush_lsn();")
    replayed = f"select pg_last_wal_replay_lsn() >= '{position}';"
    wait_until(lambda: postgres.sql(standby, replayed) == "t", "the standby catches up")


def having_seen_the_standby(context):
    return replace(context, memory=replace(context.memory, standby_timelines={PG2: Timeline(1)}))


def assert_refused(result, server, text):
    assert isinstance(result, EffectFailed)
    assert result.reason != NOT_STARTED
    assert text in result.evidence.sentence
    assert postgres.processes(server) == ()


@pytest.mark.campaign
async def test_killed_servers_come_back_in_their_roles_and_repeating_is_harmless(primary, standby):
    context = effect_context(primary, standby)
    replicate(primary, standby, "create table kept as select 1;")
    crash(standby)
    crash(primary)
    for effect in (START_PRIMARY, START_STANDBY, START_PRIMARY):
        result = await perform(effect, context)
        assert isinstance(result, Restarted), result.evidence
    postgres.wait_until_streaming(primary, standby)
    assert postgres.sql(primary, "select count(*) from kept;") == "1"


async def test_primary_is_not_started_beside_a_node_that_was_promoted_and_crashed(primary, standby):
    context = effect_context(primary, standby)
    crash(primary)
    postgres.sql(standby, "select pg_promote();")
    assert_refused(await perform(START_PRIMARY, context), primary, "pg2 accepts writes")
    crash(standby)
    assert_refused(await perform(START_PRIMARY, context), primary, "no standby.signal")
    (standby.data_dir / "standby.signal").touch()
    assert_refused(await perform(START_PRIMARY, context), primary, "later timeline 2")


@pytest.mark.campaign
async def test_node_without_data_holds_the_primary_back_only_if_it_has_run(primary, standby):
    context = effect_context(primary, standby)
    crash(standby)
    crash(primary)
    (standby.data_dir / "PG_VERSION").unlink()
    refused = await perform(START_PRIMARY, having_seen_the_standby(context))
    assert_refused(refused, primary, "pg2 may have been promoted")
    assert isinstance(await perform(START_PRIMARY, context), Restarted)


async def test_primary_that_was_restored_from_a_snapshot_is_not_started(primary, standby):
    context, snapshot = effect_context(primary, standby), primary.directory / "snapshot"
    shutil.copytree(primary.data_dir / "pg_wal", snapshot)
    replicate(primary, standby, "create table later as select generate_series(1, 1000);")
    crash(primary)
    for file in snapshot.glob("0*"):
        shutil.copyfile(file, primary.data_dir / "pg_wal" / file.name)
    assert_refused(await perform(START_PRIMARY, context), primary, "restored from a snapshot")


@pytest.mark.campaign
async def test_primary_is_not_started_beside_a_silent_node_unless_that_is_allowed(primary, standby):
    context = having_seen_the_standby(effect_context(primary, standby))
    crash(primary)
    crash(standby)
    standby.data_dir.rename(standby.directory / "unmounted")
    result = await perform(START_PRIMARY, context)
    assert_refused(result, primary, "may have been promoted")
    assert result.reason == NODE_UNSEEN
    excused = replace(START_PRIMARY, unreachable=frozenset({PG2}))
    assert isinstance(await perform(excused, context), Restarted)


async def test_standby_with_a_recovery_target_is_not_started(primary, standby):
    context = effect_context(primary, standby)
    postgres.sql(standby, "alter system set recovery_target = 'immediate';")
    crash(standby)
    assert_refused(await perform(START_STANDBY, context), standby, "recovery_target is set")


async def test_failed_start_quotes_the_servers_log(primary, standby):
    context = effect_context(primary, standby)
    postgres.sql(standby, "alter system set shared_preload_libraries = 'missing_library';")
    crash(standby)
    result = await perform(START_STANDBY, context)
    assert result.reason == NOT_STARTED
    assert "FATAL" in result.evidence.sentence
    assert "missing_library" in result.evidence.sentence
