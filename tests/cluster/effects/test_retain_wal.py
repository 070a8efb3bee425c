"""A standby retains the WAL that the primary's consumers need, and hands it to their slots."""

from dataclasses import replace

import pytest

from failoverd.config.models import Replication
from failoverd.core.facts.cluster import Slot
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Instant, Lsn, NodeName, Timeline
from failoverd.core.state.effects import PreparePrimary, RetainWal
from failoverd.core.state.results import EffectFailed, PrimaryPrepared, SlotsMaintained
from failoverd.demo import postgres
from failoverd.effects.attempt import Attempt
from failoverd.effects.perform import perform
from failoverd.effects.prepare_primary import reserve_wal_for_consumers
from failoverd.effects.retain_wal import secure_consumers
from failoverd.effects.wal_on_disk import WalOnDisk
from tests.cluster.harness import servers
from tests.cluster.harness.salvage import EPOCH, Scene

pytestmark = pytest.mark.long

PG1, PG2 = NodeName("pg1"), NodeName("pg2")
RETAIN = RetainWal(PG2, EPOCH, ("vault",))
SLOTS = "select string_agg(slot_name, ' ' order by slot_name) from pg_replication_slots;"
START = "select restart_lsn from pg_replication_slots where slot_name = '{}';"
CREATE = "select pg_create_physical_replication_slot('vault', true);"


@pytest.fixture(params=servers.each_major())
def pair(installations, request):
    settings = {"wal_keep_size": "0", "archive_mode": "on", "archive_command": "true"}
    with servers.cluster(installations(request.param), "pg2", **settings) as cluster:
        yield cluster.pg1, cluster["pg2"]


def context_of(pair, *slots):
    context = Scene(*pair).context()
    inherited = tuple(Slot(name, False, "", None) for name in slots)
    return replace(context, memory=replace(context.memory, primary=PG1, slots=inherited))


def move_on(primary, standby):
    """Complete two segments, and let the standby remove all WAL that it does not retain."""
    for _ in range(2):
        postgres.sql(primary, "select pg_logical_emit_message(false, 't', ''), pg_switch_wal();")
    # The standby has no slot, so the checkpoint would remove any WAL that it has yet to receive.
    switched = postgres.sql(primary, "select pg_current_wal_lsn();")
    received = f"select pg_last_wal_receive_lsn() >= '{switched}';"
    servers.wait_until(lambda: postgres.sql(standby, received) == "t", "it is received")
    end = postgres.sql(primary, "checkpoint; select pg_current_wal_lsn();").split()[-1]
    replayed = f"select pg_last_wal_replay_lsn() >= '{end}';"
    servers.wait_until(lambda: postgres.sql(standby, replayed) == "t", "it is replayed")
    postgres.sql(standby, "checkpoint;")


def configure(server, name, value):
    postgres.sql(server, f"alter system set {name} = '{value}';")
    postgres.sql(server, "select pg_reload_conf();")
    servers.wait_until(lambda: postgres.sql(server, f"show {name};") == value, "it is in force")


async def lacking(context, *, archives=False):
    attempt = Attempt(context, PG1, "", EPOCH)
    return (await secure_consumers(attempt, [PG2], Instant(0.0), archives=archives)).get(PG2, "")


@pytest.mark.campaign
async def test_slot_follows_the_consumer_and_is_inherited(pair):
    primary, standby = pair
    context = context_of(pair, "vault")
    assert "no longer retains WAL" in (await perform(RETAIN, context)).evidence.sentence
    assert postgres.sql(standby, SLOTS) == ""
    move_on(primary, standby)
    postgres.sql(primary, CREATE)
    assert isinstance(await perform(RETAIN, context), SlotsMaintained)
    assert postgres.sql(standby, "show max_slot_wal_keep_size;") != "-1"

    move_on(primary, standby)
    postgres.sql(primary, "select pg_replication_slot_advance('vault', pg_current_wal_lsn());")
    needed = postgres.sql(primary, f"select pg_walfile_name(({START.format('vault')[:-1]}));")
    first = postgres.sql(standby, START.format("failoverd_consumers"))
    move_on(primary, standby)
    assert await lacking(context) == ""
    start = postgres.sql(standby, START.format("failoverd_consumers"))
    assert start != first
    assert postgres.sql(primary, SLOTS) == "failoverd_consumers vault"

    postgres.sql(standby, "checkpoint;")
    await reserve_wal_for_consumers(Attempt(context, PG2, "", EPOCH), PG1)
    assert postgres.sql(standby, START.format("vault")) == start
    assert isinstance(await perform(RetainWal(PG2, EPOCH), context), SlotsMaintained)
    assert postgres.sql(standby, SLOTS) == "vault"
    move_on(primary, standby)
    assert (standby.data_dir / "pg_wal" / needed).exists()


@pytest.mark.campaign
async def test_wal_that_a_standby_does_not_retain_is_named(pair):
    primary, standby = pair
    context = context_of(pair, "vault")
    postgres.sql(primary, CREATE)
    servers.wait_until(lambda: not list(primary.data_dir.glob("pg_wal/*/*.ready")), "it archives")
    configure(primary, "archive_command", "false")
    configure(standby, "wal_keep_size", "256MB")
    move_on(primary, standby)
    assert await lacking(context_of(pair), archives=True) == ""
    configure(standby, "wal_keep_size", "0")
    assert "the archiver of pg1 still needs" in await lacking(context_of(pair), archives=True)

    assert isinstance(await perform(RETAIN, context), SlotsMaintained)
    assert "of WAL that the consumer of the slot vault still needs" in await lacking(context)

    postgres.sql(primary, "select pg_replication_slot_advance('vault', pg_current_wal_lsn());")
    move_on(primary, standby)
    assert await lacking(context) == ""
    configure(standby, "max_slot_wal_keep_size", "-1")
    assert "vault still needs" in await lacking(context)
    refusal = await perform(RETAIN, context)
    assert isinstance(refusal, EffectFailed)
    assert "max_slot_wal_keep_size is -1" in refusal.evidence.sentence
    assert postgres.sql(standby, SLOTS) == ""

    postgres.kill(standby)
    assert "pg2 could not be verified to retain" in await lacking(context)
    assert "pg2 could not be verified to retain" in await lacking(context_of(pair), archives=True)


@pytest.mark.campaign
async def test_slot_does_not_take_over_a_consumers_hold_on_vacuum(pair):
    primary, standby = pair
    postgres.sql(primary, CREATE)
    configure(standby, "hot_standby_feedback", "on")
    configure(standby, "primary_slot_name", "vault")
    holding = f"{SLOTS[:-1]} where xmin is not null;"
    servers.wait_until(lambda: postgres.sql(primary, holding) == "vault", "it sends feedback")
    result = await perform(RetainWal(PG1, EPOCH, ("vault",)), context_of(pair, "vault"))
    assert isinstance(result, SlotsMaintained)
    assert postgres.sql(primary, SLOTS) == "failoverd_consumers vault"
    assert postgres.sql(primary, holding) == "vault"


@pytest.mark.sampled(2)
async def test_slot_makes_room_for_those_of_a_new_primary(pair):
    primary, standby = pair
    context = context_of(pair, "vault")
    postgres.sql(primary, CREATE)
    assert isinstance(await perform(RETAIN, context), SlotsMaintained)
    await reserve_wal_for_consumers(Attempt(context, PG2, "", EPOCH), PG1)
    postgres.sql(standby, "select pg_promote();")
    places = int(postgres.sql(standby, "show max_replication_slots;"))
    names = ["vault", *(f"other{number}" for number in range(1, places))]
    slots = tuple(Slot(name, True, "", None) for name in names)
    memory = replace(context.memory, custom_slots={NodeName(name): name for name in names[1:]})
    result = await perform(PreparePrimary(PG2, EPOCH, slots), replace(context, memory=memory))
    assert isinstance(result, PrimaryPrepared), result
    assert postgres.sql(standby, SLOTS).split() == sorted(names)


async def test_old_primary_gets_a_slot_although_its_host_has_gone_since_the_fence(pair):
    primary, standby = pair
    context = context_of(pair)
    postgres.stop(primary)
    context.wal[PG1] = WalOnDisk(EPOCH, WalEnd(Timeline(1), Lsn(0), Lsn(0)), 2**24, 8192)
    postgres.sql(standby, "select pg_promote();")
    old = replace(context.nodes[PG1], replication=Replication(user="postgres", sslmode="prefer"))
    context = replace(context, nodes={**context.nodes, PG1: old})
    primary.data_dir.rename(primary.directory / "gone")
    try:
        assert isinstance(await perform(PreparePrimary(PG2, EPOCH, ()), context), PrimaryPrepared)
    finally:
        (primary.directory / "gone").rename(primary.data_dir)
    assert postgres.sql(standby, SLOTS) == "pg1"
