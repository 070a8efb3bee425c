"""Logical slots are copied from a crashed primary, complete or not at all."""

from __future__ import annotations

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import NodeName
from failoverd.core.facts.logical_slots import SYNCHRONIZES_SINCE
from failoverd.core.state.effects import MaintainSlots, SalvageSlots
from failoverd.core.state.results import SlotsMaintained, SlotsSalvaged
from failoverd.demo import postgres
from failoverd.effects.perform import perform
from tests.cluster.harness import servers
from tests.cluster.harness.salvage import EPOCH, Scene, write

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
        "gone": "it was dropped or invalidated on the old primary",
        "newer": "",
        "plugin": "the standby lacks its output plugin",
    }
    drop = await perform(MaintainSlots(PG2, EPOCH, drop=("cdc", "newer")), s.context())
    assert isinstance(drop, SlotsMaintained)
    assert postgres.sql(s.standby, SLOTS) == ""


async def test_standby_is_not_restarted_for_a_copy_that_times_out_or_cannot_work(s):
    switch_wal(s.primary)
    pid, limits = postgres.postmaster_pid(s.crash().standby), s.limits
    s.limits = replace(limits, slots_s=1.0, salvage_bytes_s=1 << 20)
    assert "limits.slots" in (await salvaged(s, "cdc"))["cdc"]
    s.limits = limits
    with_settings(s.standby, wal_level="replica")
    assert "wal_level" in (await salvaged(s, "cdc"))["cdc"]
    assert postgres.postmaster_pid(s.standby) == pid


async def test_standby_that_rejects_the_slot_is_started_without_it(s):
    state = s.crash().primary.data_dir / "pg_replslot" / "cdc" / "state"
    state.write_bytes(state.read_bytes().replace(b"cdc", b"cdx"))  # This breaks its checksum.
    assert await salvaged(s, "cdc") == {"cdc": "the standby did not start with it"}
    assert s.promoted() == s.wanted
