"""Promotion by an unprivileged role while a query, a pause or slot synchronization blocks it."""

import contextlib
import os
import signal
import subprocess

import pytest

from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import Evidence, FenceProof, ProofKind
from failoverd.core.facts.values import Epoch, Lsn, NodeName
from failoverd.core.state.effects import Promote
from failoverd.core.state.results import Promoted
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.lab.harness.hosts.majors import from_conda

pytestmark = pytest.mark.long

PG1 = NodeName("pg1")
EPOCH = Epoch(7)
READERS = {"pg2": "watcher", "pg3": "postgres"}
PAUSED = "pg4"


@pytest.fixture(scope="module")
def blocked_standbys(installations):
    """Provide a crashed primary and standbys whose replay is blocked in different ways."""
    installation = installations(servers.binaries_by_major()[0])
    with (
        servers.cluster(installation, *READERS, PAUSED) as cluster,
        contextlib.ExitStack() as cleanup,
    ):
        pg1 = cluster.pg1
        postgres.sql(pg1, "create table t as select generate_series(1, 1000) as n;")
        postgres.sql(pg1, "create role watcher login; grant pg_monitor to watcher;")
        postgres.sql(pg1, "grant select on t to watcher;")
        postgres.sql(pg1, "grant execute on function pg_promote(boolean, integer) to watcher;")
        for standby in cluster.standbys.values():
            wait_for_lsn(standby, flushed(pg1), "replay")
        sessions = {}
        for name, role in READERS.items():
            postgres.sql(cluster[name], "alter system set max_standby_streaming_delay = -1;")
            postgres.sql(cluster[name], "select pg_reload_conf();")
            sessions[name] = start_long_query(cluster[name], role)
            cleanup.callback(sessions[name].wait, 30)
            cleanup.callback(sessions[name].kill)
        cause_recovery_conflict(pg1, [cluster[name] for name in READERS])
        postgres.sql(cluster[PAUSED], "select pg_wal_replay_pause();")
        postgres.sql(pg1, "create table while_paused as select generate_series(1, 1000) as n;")
        wait_for_lsn(cluster[PAUSED], flushed(pg1), "receive")
        postgres.kill(pg1)
        yield cluster, sessions


def flushed(primary):
    return postgres.sql(primary, "select pg_current_wal_flush_lsn();")


def wait_for_lsn(standby, end, what):
    query = f"select pg_last_wal_{what}_lsn() >= '{end}';"
    servers.wait_until(
        lambda: postgres.sql(standby, query) == "t", f"{standby.name} to {what} what there is"
    )


def promote_effect(node, context):
    proof = FenceProof(
        ProofKind.STOPPED, PG1, EPOCH, context.monotonic(), ControlState.IN_PRODUCTION, None,
        Evidence("it was killed"),
    )  # fmt: skip
    return Promote(NodeName(node), proof, Lsn(0), EPOCH)


def start_long_query(server, role):
    """Start a session that holds a snapshot for ten minutes."""
    psql = server.binaries.directory / "psql"
    command = [psql, "-X", "-q", "-h", "127.0.0.1", "-p", str(server.port), "-U", role]
    held = "begin isolation level repeatable read; select count(*) from t; select pg_sleep(600);"
    reader = subprocess.Popen(
        [*command, "-d", "postgres", "-c", held],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env=postgres.clean_environment(),
    )
    sleeps = "select wait_event from pg_stat_activity where wait_event = 'PgSleep';"
    servers.wait_until(lambda: postgres.sql(server, sleeps) == "PgSleep", "the reader to read")
    return reader


def cause_recovery_conflict(pg1, standbys):
    """Make replay on the standbys wait indefinitely for the long query."""
    postgres.sql(pg1, "delete from t;")
    postgres.sql(pg1, "vacuum t;")
    waits = "select wait_event from pg_stat_activity where backend_type = 'startup';"
    for standby in standbys:
        servers.wait_until(
            lambda s=standby: postgres.sql(s, waits).startswith("RecoveryConflict"),
            f"replay on {standby.name} to wait",
        )


async def promote(cluster, name):
    assert (await servers.host_client(cluster[name]).act("freeze")).done
    context = effect_context(cluster[name], cluster.pg1, role="watcher")
    result = await perform(promote_effect(name, context), context)
    assert isinstance(result, Promoted), result
    assert not servers.in_recovery(cluster[name])
    return result


@pytest.mark.parametrize("name", READERS, ids=["its own", "a superuser's"])
async def test_query_blocking_replay_is_terminated_and_reported(blocked_standbys, name):
    cluster, sessions = blocked_standbys
    result = await promote(cluster, name)
    assert sessions[name].wait(30) != 0
    transcript = " ".join(f"{run.command} {run.output}" for run in result.evidence.runs)
    assert f"({READERS[name]}, psql, for" in transcript


async def test_promotion_ends_a_replay_pause_without_losing_rows(blocked_standbys):
    cluster, _ = blocked_standbys
    await promote(cluster, PAUSED)
    assert postgres.sql(cluster[PAUSED], "select count(*) from while_paused;") == "1000"


async def test_promotion_is_noticed_although_it_ended_the_requesting_session(installations):
    with servers.cluster(installations(servers.binaries_by_major()[0]), "pg2") as cluster:
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        postgres.sql(pg1, "create role watcher login; grant pg_monitor to watcher;")
        postgres.sql(pg1, "grant execute on function pg_promote(boolean, integer) to watcher;")
        wait_for_lsn(pg2, flushed(pg1), "replay")
        psql = f"{pg2.binaries.directory}/psql -X -h 127.0.0.1 -p {pg2.port} -U postgres"
        end = "select pg_terminate_backend(pid) from pg_stat_activity where usename = ''watcher''"
        postgres.sql(pg2, f"""alter system set recovery_end_command = '{psql} -c "{end}"';""")
        postgres.kill(pg1)
        result = await promote(cluster, "pg2")
    assert sum("pg_promote" in run.command for run in result.evidence.runs) == 2


LOGICAL = {"wal_level": "logical", "hot_standby_feedback": "on"}
WAITS_FOR_PRIMARY = (
    "select count(*) from pg_stat_activity"
    " where backend_type = 'slotsync worker' and wait_event like 'Libpqwalreceiver%';"
)


@pytest.fixture(params=["17.9", "18.3"])
def early_release(request):
    """Provide a minor release that does not interrupt slot synchronization by itself."""
    place = from_conda(f"postgresql-{request.param}", f"postgresql {request.param}.*")
    return postgres.Binaries(place / "bin", request.param)


@pytest.mark.campaign
@pytest.mark.timeout(400)
async def test_slot_synchronization_with_silent_primary_does_not_block_promotion(
    work_dir, early_release
):
    installation = servers.create_installation(early_release, work_dir)
    with servers.cluster(installation, "pg2", **LOGICAL) as cluster:
        pg1, pg2 = cluster.pg1, cluster["pg2"]
        postgres.sql(pg1, "create role watcher login; grant pg_monitor to watcher;")
        postgres.sql(pg1, "grant execute on function pg_promote(boolean, integer) to watcher;")
        wait_for_lsn(pg2, flushed(pg1), "replay")
        postgres.sql(
            pg2,
            f"alter system set primary_conninfo = 'host=127.0.0.1 port={pg1.port} user=postgres"
            " dbname=postgres'; alter system set primary_slot_name = 'pg2';",
        )
        postgres.sql(pg2, "alter system set sync_replication_slots = on;")
        os.kill(postgres.postmaster_pid(pg1), signal.SIGSTOP)
        postgres.sql(pg2, "select pg_reload_conf();")
        servers.wait_until(
            lambda: postgres.sql(pg2, WAITS_FOR_PRIMARY) == "1", "the synchronization to wait"
        )
        result = await promote(cluster, "pg2")
    assert any(run.command.startswith("terminate") for run in result.evidence.runs)
