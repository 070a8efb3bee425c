"""A consumed slot advances although transactions always overlap."""

import itertools
import subprocess

import pytest

from failoverd.core.facts.logical_slots import SYNCHRONIZES_SINCE
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import MaintainSlots
from failoverd.core.state.results import SlotsMaintained
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.salvage import EPOCH, Scene

NEW = [b for b in servers.binaries_by_major() if b.major >= SYNCHRONIZES_SINCE // 10000]
XMIN = "select catalog_xmin from pg_replication_slots where slot_name = 'cdc';"

pytestmark = [pytest.mark.campaign, pytest.mark.skipif(not NEW, reason="needs PostgreSQL 17")]


@pytest.fixture
def primary(installations, work_dir, running):
    """A primary with a consumer that stays connected. A new session would get a new snapshot."""
    settings = {"wal_level": "logical", "max_prepared_transactions": "5", "autovacuum": "off"}
    server = running(servers.start_primary(installations(NEW[0]), work_dir, **settings))
    postgres.sql(server, "create table t (a int);")
    postgres.sql(server, "select pg_create_logical_replication_slot('cdc', 'test_decoding');")
    conninfo = f"host=127.0.0.1 port={server.port} user=postgres dbname=postgres"
    options = ["-d", conninfo, "-S", "cdc", "--start", "-F", "1", "-s", "1", "-f", work_dir / "out"]
    with subprocess.Popen([server.binaries.directory / "pg_recvlogical", *options]) as consumer:
        yield server
        consumer.kill()


async def test_catalog_xmin_passes_that_of_a_new_copy(primary):
    numbers = itertools.count()

    def overlap_and_consume():
        number = next(numbers)
        postgres.sql(
            primary,
            f"begin; insert into t values (1); prepare transaction '{number}';"
            + (f"commit prepared '{number - 1}';" if number else ""),
        )
        position = postgres.sql(primary, "select pg_log_standby_snapshot();")
        postgres.sql(primary, "checkpoint;")
        consumed = f"select confirmed_flush_lsn >= '{position}' from pg_replication_slots;"
        servers.wait_until(lambda: postgres.sql(primary, consumed) == "t", "it is consumed")

    overlap_and_consume()
    wanted = int(postgres.sql(primary, "select txid_current();"))
    for _ in range(4):
        overlap_and_consume()
    assert int(postgres.sql(primary, XMIN)) < wanted
    effect = MaintainSlots(NodeName("pg1"), EPOCH, advances=True)
    assert isinstance(await perform(effect, Scene(primary, primary).context()), SlotsMaintained)
    for _ in range(3):
        overlap_and_consume()
    assert int(postgres.sql(primary, XMIN)) > wanted
