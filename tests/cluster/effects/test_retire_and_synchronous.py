"""Retiring a standby whose promotion was requested, and setting synchronous_standby_names."""

import os
import signal
from dataclasses import replace

import pytest

from failoverd.config.grants import grants
from failoverd.core.diagnosis.memory import Calibration
from failoverd.core.facts.values import Epoch, NodeName, Timeline
from failoverd.core.state.effects import Retire, SetSynchronous
from failoverd.core.state.results import EffectFailed, Retired, SynchronousSet
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context

pytestmark = pytest.mark.long

HANGS, PROMOTED, HEALTHY, UNREADABLE = "pg2", "pg3", "pg4", "pg5"
EPOCH = Epoch(7)
NAMES = "select setting from pg_settings where name = 'synchronous_standby_names';"


@pytest.fixture(scope="module")
def cluster(installations):
    """Provide a primary and one standby per test."""
    installation = installations(servers.binaries_by_major()[0])
    with servers.cluster(installation, HANGS, PROMOTED, HEALTHY, UNREADABLE) as started:
        yield started


def retire(server):
    return Retire(NodeName(server.name), EPOCH, Timeline(1))


async def calibrated(context, server):
    facts = await servers.host_client(server).facts()
    calibration = Calibration(
        facts.boot_id,
        facts.user,
        facts.directory_identity,
        facts.postmaster_pid or 0,
        facts.postmaster_started,
    )
    return replace(
        context, memory=replace(context.memory, calibrations={NodeName(server.name): calibration})
    )


@pytest.mark.campaign
async def test_hung_standby_with_pending_promotion_is_stopped_and_restarts_as_standby(
    cluster,
):
    primary, standby = cluster.pg1, cluster[HANGS]
    context = await calibrated(effect_context(primary, standby), standby)
    startup = "select pid from pg_stat_activity where backend_type = 'startup';"
    os.kill(int(postgres.sql(standby, startup)), signal.SIGSTOP)
    postgres.sql(standby, "select pg_promote(false);")
    with servers.foreign_history_file(standby):
        result = await perform(retire(standby), context)
    assert isinstance(result, Retired), result
    assert postgres.processes(standby) == ()
    assert isinstance(await perform(retire(standby), context), Retired)
    # If init does not reap the killed postmaster, its PID still appears to be in use.
    (standby.data_dir / "postmaster.pid").unlink()
    (standby.socket_dir / f".s.PGSQL.{standby.port}.lock").unlink(missing_ok=True)
    servers.start(standby)
    assert servers.in_recovery(standby)
    postgres.wait_until_streaming(primary, standby)


async def test_retiring_an_already_promoted_standby_stops_it_and_reports_the_promotion(cluster):
    primary, standby = cluster.pg1, cluster[PROMOTED]
    context = await calibrated(effect_context(primary, standby), standby)
    postgres.sql(standby, "select pg_promote();")
    servers.wait_until(lambda: not servers.in_recovery(standby), "the promotion")
    result = await perform(retire(standby), context)
    assert isinstance(result, EffectFailed)
    assert "the server was promoted (timeline 2)" in result.evidence.sentence
    assert result.advice.startswith(f"start {PROMOTED}")
    assert postgres.processes(standby) == ()
    assert (standby.data_dir / "standby.signal").exists()
    # After being started as advised, it is a standby that can be promoted again.
    (standby.data_dir / "postmaster.pid").unlink(missing_ok=True)
    (standby.socket_dir / f".s.PGSQL.{standby.port}.lock").unlink(missing_ok=True)
    servers.start(standby)
    assert servers.in_recovery(standby)
    postgres.sql(standby, "select pg_promote();")
    servers.wait_until(lambda: not servers.in_recovery(standby), "the second promotion")


async def test_unreadable_pg_wal_does_not_prove_that_no_promotion_happened(cluster):
    """A promoted node may have acknowledged commits even though its WAL is now missing."""
    primary, standby = cluster.pg1, cluster[UNREADABLE]
    context = await calibrated(effect_context(primary, standby), standby)
    postgres.stop(standby)
    wal, aside = standby.data_dir / "pg_wal", standby.data_dir / "aside"
    wal.rename(aside)
    gone = await perform(retire(standby), context)
    wal.mkdir()  # an empty mount point
    empty = await perform(retire(standby), context)
    for result in (gone, empty):
        assert isinstance(result, EffectFailed), result
        assert "pg_wal cannot be read" in result.evidence.sentence
        assert result.advice.endswith(f'failoverd confirm-fenced {UNREADABLE} --reason "..."')
    wal.rmdir()
    aside.rename(wal)
    assert isinstance(await perform(retire(standby), context), Retired)


async def test_retire_fails_on_an_uncalibrated_host(cluster):
    primary, standby = cluster.pg1, cluster[HEALTHY]
    result = await perform(retire(standby), effect_context(primary, standby))
    assert isinstance(result, EffectFailed)
    assert "never seen PostgreSQL running on that host" in result.evidence.sentence
    assert servers.in_recovery(standby)


@pytest.mark.parametrize("managed", [True, False], ids=["by its role", "by its host"])
@pytest.mark.campaign
async def test_synchronous_standby_names_are_set_on_primary_and_hot_standby(cluster, managed):
    primary, standby = cluster.pg1, cluster[HEALTHY]
    role = f"watcher_{managed}".lower()
    postgres.sql(primary, grants(primary.binaries.major, role, managed=managed))
    role_count = f"select count(*) from pg_roles where rolname = '{role}';"
    servers.wait_until(lambda: postgres.sql(standby, role_count) == "1", "the role on pg2")
    context = effect_context(primary, standby, role=role)
    names = 'ANY 1 ("p\'g2", "pg3")'
    for server in (standby, primary):
        change = SetSynchronous(NodeName(server.name), names, EPOCH)
        result = await perform(change, context)
        assert isinstance(result, SynchronousSet), result
        servers.wait_until(
            lambda s=server: postgres.sql(s, NAMES) == names, f"{server.name} to have the names"
        )
    for server in (standby, primary):
        refused = await perform(SetSynchronous(NodeName(server.name), "ANY 1 (", EPOCH), context)
        assert refused.evidence.sentence.startswith("ANY 1 (: ")
        error_count = "select count(*) from pg_file_settings where error is not null;"
        assert postgres.sql(server, error_count) == "0", (
            "a rejected value must not stay in the file"
        )
        postgres.sql(server, "alter system reset synchronous_standby_names;")
        postgres.sql(server, "select pg_reload_conf();")
        servers.wait_until(lambda s=server: postgres.sql(s, NAMES) == "", "commits to go on")


async def test_synchronous_standby_names_are_not_set_on_another_cluster(cluster):
    primary = cluster.pg1
    context = effect_context(primary, cluster[HEALTHY])
    context = replace(context, memory=replace(context.memory, system_identifier="1"))
    result = await perform(SetSynchronous(NodeName(primary.name), "nobody", EPOCH), context)
    assert isinstance(result, EffectFailed), result
    assert "belongs to another cluster" in result.evidence.sentence
    assert "nobody" not in postgres.sql(primary, "select setting from pg_file_settings;")
