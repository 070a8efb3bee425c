"""An empty synchronous_standby_names releases commits although the checkpointer is busy."""

import contextlib
import os

import pytest

from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import SetSynchronous
from failoverd.core.state.results import SynchronousSet
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.waiting_commits import await_waiters, count_waiters, require, session

pytestmark = pytest.mark.long

INSERT = "insert into orders default values"
CHECKPOINTER = "from pg_stat_activity where backend_type = 'checkpointer'"
RELEASERS = "select count(*) from pg_locks where locktype = 'advisory'"


@pytest.fixture(params=servers.each_major())
def primary(request, installations):
    with servers.cluster(installations(request.param), max_prepared_transactions="2") as cluster:
        postgres.sql(cluster.pg1, "create table orders ()")
        require(cluster.pg1, "absent")
        yield cluster.pg1


@contextlib.contextmanager
def busy_checkpointer(server):
    """Block an immediate checkpoint where it saves a prepared transaction, by means of a pipe."""
    postgres.sql(server, "set synchronous_commit = local; begin; prepare transaction 'pipe'")
    xid = int(postgres.sql(server, "select transaction from pg_prepared_xacts where gid = 'pipe'"))
    digits = 16 if server.binaries.major >= 17 else 8
    pipe = server.data_dir / "pg_twophase" / f"{xid:0{digits}X}"
    os.mkfifo(pipe)
    pipe.chmod(0o666)
    is_idle = f"select wait_event = 'CheckpointerMain' {CHECKPOINTER}"
    with session(server, "checkpoint"):
        servers.wait_until(lambda: postgres.sql(server, is_idle) != "t", "a checkpoint")
        yield
        assert postgres.sql(server, is_idle) != "t"
        assert pipe.read_bytes()


async def set_names(server, names):
    change = SetSynchronous(NodeName(server.name), names, Epoch(7))
    assert isinstance(result := await perform(change, effect_context(server)), SynchronousSet), (
        result
    )


def await_releasers(server, count):
    servers.wait_until(lambda: postgres.sql(server, RELEASERS) == str(count), f"{count} sessions")


@pytest.mark.campaign
async def test_waiting_and_later_commits_succeed_during_a_checkpoint(primary):
    with busy_checkpointer(primary), session(primary, INSERT) as client:
        await_waiters(primary)

        await set_names(primary, "")

        client.communicate(timeout=30)
        assert client.returncode == 0
        postgres.sql(primary, f"{INSERT}; do 'begin {INSERT}; commit; {INSERT}; end'")
        assert postgres.sql(primary, "select count(*) from orders") == "4"
    await_releasers(primary, 0)


async def test_commits_wait_again_once_a_receiver_is_named(primary):
    with busy_checkpointer(primary):
        await set_names(primary, "")
        await_releasers(primary, 1)

        await set_names(primary, "absent")

        with session(primary, INSERT):
            await_waiters(primary)
            await_releasers(primary, 0)
            assert count_waiters(primary) == 1
