"""PostgreSQL counts WAL senders, so the keeper never has two while commits wait for several."""

import contextlib
import signal
import subprocess

import pytest

from failoverd.core.facts.keeper import KeeperState
from failoverd.demo.postgres import sql
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import flushed, message, source_of
from tests.cluster.harness.link import link_to

pytestmark = pytest.mark.long

WAITING = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'"
SENDERS = "select pid from pg_stat_replication where flush_lsn is not null"
FILL_SLOTS = """select pg_create_physical_replication_slot('other' || n)
    from generate_series(1, current_setting('max_replication_slots')::int) n"""


@contextlib.contextmanager
def commit_waiting_for_two(primary, name):
    setting = f"ANY 2 (pg2, pg3, {name})"
    sql(primary, f"alter system set synchronous_standby_names = '{setting}'")
    sql(primary, "select pg_reload_conf()")
    state = "select sync_state from pg_stat_replication"
    servers.wait_until(lambda: sql(primary, state) == "quorum", "the setting applies")
    sql(primary, "checkpoint")  # Commits wait only once the checkpointer has read the setting.
    command = [primary.binaries.directory / "psql", "-X", "-h", primary.socket_dir]
    command += ["-p", str(primary.port), "-U", "postgres", "-c", message(1)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as client:
        try:
            servers.wait_until(lambda: sql(primary, WAITING) == "1", "a commit waits")
            yield
        finally:
            client.kill()


RARE = ("count-raised", "killed", "no-slot", "slot-freed")


@pytest.mark.parametrize(
    "case", ["connected", *(pytest.param(case, marks=pytest.mark.campaign) for case in RARE)]
)
@pytest.mark.campaign
async def test_reconnected_keeper_is_no_quorum_of_two(primary, keeper, case):
    if case in ("no-slot", "slot-freed"):
        sql(primary, FILL_SLOTS)
    with link_to(primary.port) as link:
        keeper.send(source=source_of(primary, port=link.port), keep_from=flushed(primary))
        if case == "count-raised":
            await keeper.reaches(KeeperState.STREAMING)
        keeper.send(needs_single_sender=True)
        await keeper.reaches(KeeperState.STREAMING)
        with commit_waiting_for_two(primary, await keeper.catch_up(primary)):
            if case == "slot-freed":
                sql(primary, "select pg_drop_replication_slot('other1')")
            await keeper.catch_up(primary)
            stranded = sql(primary, SENDERS)

            link.strand_servers_side()
            if case == "killed":
                keeper.signal(signal.SIGKILL)

            await keeper.until(lambda: stranded not in sql(primary, SENDERS).split(), "it ends")
            await keeper.catch_up(primary)
            assert sql(primary, WAITING) == "1"


async def test_keeper_that_counts_alone_takes_no_slot_and_reconnects_at_once(primary, keeper):
    with link_to(primary.port) as link:
        keeper.send(source=source_of(primary, port=link.port))
        await keeper.catch_up(primary)

        link.strand_servers_side()

        await keeper.until(lambda: len(sql(primary, SENDERS).split()) == 2, "it has two senders")
        assert not sql(primary, "table pg_replication_slots")
