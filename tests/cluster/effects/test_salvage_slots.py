"""Logical slots are copied from a crashed primary, complete or not at all."""

import asyncio
from dataclasses import dataclass, field, replace

import pytest

from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.logical_slots import SYNCHRONIZES_SINCE, Obstacle
from failoverd.core.facts.values import NodeName
from failoverd.core.state.effects import MaintainSlots, SalvageSlots
from failoverd.core.state.results import SlotsMaintained, SlotsSalvaged
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.salvage import EPOCH, Scene, TamperingHost, flushed, local, write

PG1, PG2 = NodeName("pg1"), NodeName("pg2")
OLD = [b for b in servers.binaries_by_major() if b.major < SYNCHRONIZES_SINCE // 10000]
CREATE = "select pg_create_logical_replication_slot('{}', 'test_decoding');"
CONSUME = "select data from pg_logical_slot_get_changes('cdc', null, null);"
SLOTS = "select slot_name from pg_replication_slots where slot_type = 'logical' order by 1;"

pytestmark = [pytest.mark.long, pytest.mark.skipif(not OLD, reason="needs PostgreSQL 13 to 16")]


@pytest.fixture
def s(installations, work_dir, running):
    settings = {"wal_level": "logical", "max_prepared_transactions": "5"}
    installation = installations(OLD[0])
    primary = running(servers.start_primary(installation, work_dir, autovacuum="off", **settings))
    write(primary)
    standby = running(servers.start_standby(installation, work_dir, primary, **settings))
    postgres.sql(primary, CREATE.format("cdc"))
    return Scene(primary, standby)


def with_settings(server, **settings):
    for name, value in settings.items():
        postgres.sql(server, f"alter system set {name} = '{value}';")


def switch_wal(server):
    postgres.sql(server, "insert into t values (0); select pg_switch_wal(); checkpoint;")


async def salvaged(s, *slots):
    """Copy the WAL and the slots from the crashed primary. Return why each slot is lost, or ""."""
    end = (await s.salvage(await s.freeze())).end
    result = await perform(SalvageSlots(PG2, EPOCH, PG1, slots, end), s.context())
    assert isinstance(result, SlotsSalvaged), result.evidence.sentence
    assert not (s.standby.data_dir / "pg_wal" / "failoverd.slots").exists()
    kept = [fate.name for fate in result.fates if not fate.why]
    assert postgres.sql(s.standby, SLOTS).split() == kept
    return {fate.name: fate.why for fate in result.fates}


@pytest.mark.campaign
async def test_transaction_that_overlaps_the_restart_position_is_delivered(s):
    """Without pg_logical/snapshots, decoding would skip the commit of 102."""
    postgres.sql(s.primary, "begin; insert into t values (100); prepare transaction 'a';")
    for statement in ("checkpoint;", CONSUME, "begin; insert into t values (101);"
                      " prepare transaction 'b';", "commit prepared 'a';"):  # fmt: skip
        postgres.sql(s.primary, statement)
    for statement in ("checkpoint;", CONSUME) * 2:
        postgres.sql(s.primary, statement)
    postgres.sql(
        s.primary, "insert into t values (102); commit prepared 'b'; vacuum full pg_class;"
    )
    for _ in range(3):
        switch_wal(s.primary)
    assert await salvaged(s.crash(), "cdc") == {"cdc": ""}
    s.promoted()
    changes = postgres.sql(s.standby, CONSUME)
    assert all(f"a[bigint]:{row} " in changes for row in (101, 102))


@pytest.mark.campaign
async def test_slots_that_cannot_be_saved_do_not_affect_the_others(s):
    oldest = postgres.sql(s.primary, "select pg_walfile_name(pg_current_wal_lsn());")
    switch_wal(s.primary)
    postgres.sql(s.primary, CREATE.format("newer") + CREATE.format("plugin"))
    switch_wal(s.primary)
    s.crash()
    (s.primary.data_dir / "pg_wal" / oldest).unlink()
    state = s.primary.data_dir / "pg_replslot" / "plugin" / "state"
    state.write_bytes(state.read_bytes().replace(b"test_decoding", b"none_decoding"))
    assert await salvaged(s, "cdc", "gone", "newer", "plugin") == {
        "cdc": f"{oldest} could not be read on the old primary",
        "gone": Obstacle.DROPPED.value,
        "newer": "",
        "plugin": Obstacle.NO_PLUGIN.value,
    }
    drop = await perform(MaintainSlots(PG2, EPOCH, drop=("cdc", "newer")), s.context())
    assert isinstance(drop, SlotsMaintained)
    assert postgres.sql(s.standby, SLOTS) == ""


@pytest.mark.campaign
async def test_standby_is_not_restarted_for_a_copy_that_times_out_or_cannot_work(s):
    switch_wal(s.primary)
    pid, limits = postgres.postmaster_pid(s.crash().standby), s.limits
    s.limits = replace(limits, slots_s=1.0, salvage_bytes_s=1 << 20)
    assert "limits.slots" in (await salvaged(s, "cdc"))["cdc"]
    s.limits = limits
    with_settings(s.standby, wal_level="replica")
    assert "wal_level" in (await salvaged(s, "cdc"))["cdc"]
    assert postgres.postmaster_pid(s.standby) == pid


@pytest.mark.campaign
async def test_standby_restarts_with_the_slot_although_its_archive_hangs(s):
    replayed = f"select pg_last_wal_replay_lsn() >= '{flushed(s.primary)}';"
    servers.wait_until(lambda: postgres.sql(s.standby, replayed) == "t", "it has replayed all")
    with_settings(s.standby, restore_command="sleep 600")
    assert await salvaged(s.crash(), "cdc") == {"cdc": ""}
    assert s.promoted() == s.wanted


@pytest.mark.campaign
async def test_standby_that_rejects_the_slot_is_started_without_it(s):
    state = s.crash().primary.data_dir / "pg_replslot" / "cdc" / "state"
    state.write_bytes(state.read_bytes().replace(b"cdc", b"cdx"))  # This breaks its checksum.
    assert await salvaged(s, "cdc") == {"cdc": "the standby did not start with it"}
    assert s.promoted() == s.wanted


@pytest.mark.campaign
@pytest.mark.parametrize("has_checkpoint", [False, True])
async def test_standby_is_restarted_only_if_its_replay_fits(s, has_checkpoint, monkeypatch):
    monkeypatch.setattr("failoverd.effects.salvage_slots.REPLAY_BYTES_S", 50_000)
    write(s.primary, 3, "other")
    postgres.sql(s.primary, "checkpoint;" * has_checkpoint + "insert into t values (0);")
    replayed = f"select pg_last_wal_replay_lsn() >= '{flushed(s.primary)}';"
    servers.wait_until(lambda: postgres.sql(s.standby, replayed) == "t", "it has replayed all")
    pid, why = postgres.postmaster_pid(s.standby), (await salvaged(s.crash(), "cdc"))["cdc"]
    assert (why == "") if has_checkpoint else ("limits.slots" in why), why
    assert (postgres.postmaster_pid(s.standby) != pid) == has_checkpoint


@pytest.mark.campaign
@pytest.mark.parametrize(
    ("name", "value"),
    [("hot_standby", "off"), ("listen_addresses", ""), ("max_slot_wal_keep_size", "16MB")],
)
async def test_standby_is_not_restarted_into_a_setting_that_defeats_it(s, name, value):
    s.limits = replace(s.limits, start_s=10.0)
    for _ in range(4):
        switch_wal(s.primary)
    with_settings(s.standby, **{name: value})
    pid = postgres.postmaster_pid(s.standby)
    assert name in (await salvaged(s.crash(), "cdc"))["cdc"]
    assert postgres.postmaster_pid(s.standby) == pid


@dataclass
class SlowAfterInstalling(TamperingHost):
    """A host whose probes time out after `slots_install`."""

    is_slow: bool = False
    timed_out: asyncio.Event = field(default_factory=asyncio.Event)

    async def call(self, verb, arguments, *, timeout_s, data=None):
        answer = await self.host.call(verb, arguments, timeout_s=timeout_s, data=data)
        self.is_slow = self.is_slow or verb == "slots_install"
        if self.is_slow and verb == "status":
            self.timed_out.set()
            return replace(answer, outcome=Outcome.TIMED_OUT, exit_status=None, fields={})
        return answer


@pytest.mark.campaign
async def test_slow_host_is_waited_for_while_its_server_responds(s):
    postgres.sql(s.standby, "select pg_wal_replay_pause();")
    write(s.primary)
    end = (await s.crash().salvage(await s.freeze())).end
    s.hosts = {PG2: (host := SlowAfterInstalling(local(PG2)))}
    waiting = asyncio.create_task(perform(SalvageSlots(PG2, EPOCH, None, (), end), s.context()))
    await host.timed_out.wait()
    postgres.sql(s.standby, "select pg_wal_replay_resume();")
    assert isinstance(await waiting, SlotsSalvaged)


@pytest.mark.campaign
async def test_slot_survives_a_crash_right_after_a_segment_switch(s):
    postgres.sql(s.primary, "insert into t values (103); select pg_switch_wal();")
    assert await salvaged(s.crash(), "cdc") == {"cdc": ""}
    s.promoted()
    assert "a[bigint]:103 " in postgres.sql(s.standby, CONSUME)


@pytest.mark.campaign
async def test_backlog_of_an_idle_slot_does_not_delay_a_current_one(s):
    old_snapshot = f"pg_logical/snapshots/{str(flushed(s.primary)).replace('/', '-')}.snap"
    switch_wal(s.primary)
    postgres.sql(s.primary, CREATE.format("current"))
    (s.crash().primary.data_dir / old_snapshot).write_bytes(bytes(16 << 20))
    end = (await s.salvage(await s.freeze())).end
    s.limits = replace(s.limits, slots_s=8.0, salvage_bytes_s=1 << 20)
    result = await perform(SalvageSlots(PG2, EPOCH, PG1, ("cdc", "current"), end), s.context())
    assert [str(fate.outcome) for fate in result.fates] == ["lost", "kept"]


@pytest.mark.campaign
async def test_copy_does_not_wait_for_the_standbys_next_look_at_its_wal(s):
    """A detached standby looks for the salvaged WAL only once in wal_retrieve_retry_interval."""
    with_settings(s.standby, wal_retrieve_retry_interval="1h", primary_conninfo="")
    postgres.sql(s.standby, "select pg_reload_conf();")
    receivers = "select count(*) from pg_stat_wal_receiver;"
    servers.wait_until(lambda: postgres.sql(s.standby, receivers) == "0", "it is detached")
    write(s.primary)
    assert await salvaged(s.crash(), "cdc") == {"cdc": ""}
    assert s.promoted() == s.wanted
