"""The slot limit follows the free space, and a standby's password file follows the secret."""

import contextlib
import os
import shutil
import signal
import stat
import time
from dataclasses import replace

import pytest

from failoverd.config.models import Replication
from failoverd.core.facts.derived import Derived
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Refresh, Repoint
from failoverd.core.state.results import EffectFailed, Refreshed
from failoverd.demo import postgres
from failoverd.effects.conninfo import PASSFILE
from failoverd.effects.perform import perform
from failoverd.effects.refresh import passfile_arguments
from failoverd.transport.host_facts import host_facts
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.full_disk import SIZE_BYTES, SmallDisk, small_disk
from tests.cluster.harness.servers import host_client, monotonic, wait_until

pytestmark = pytest.mark.long

PG2 = NodeName("pg2")
RECORD = "max_slot_wal_keep_size.record"
LIMIT = "select setting from pg_settings where name = 'max_slot_wal_keep_size';"


async def outdated(server, **arguments):
    answer = await host_client(server).call("status", safeguards="0", **arguments)
    return host_facts(answer, monotonic()).outdated


async def refresh(server, subject=Derived.SLOT_LIMIT, context=None):
    effect = Refresh(NodeName(server.name), Epoch(7), subject, 0)
    return await perform(effect, context or effect_context(server))


def set_setting(server, name, value):
    postgres.sql(server, f"alter system set {name} = '{value}'; select pg_reload_conf();")
    query = f"select setting from pg_settings where name = '{name}';"
    wait_until(lambda: postgres.sql(server, query) == str(value), "the setting is in effect")


def write_as_owner(server, name, text):
    file, owner = server.data_dir / name, server.data_dir.stat()
    file.write_text(f"{text}\n")
    file.chmod(0o600)
    os.chown(file, owner.st_uid, owner.st_gid)
    return file


def set_own_limit(server, limit_mb, record=RECORD):
    write_as_owner(server, record, limit_mb)
    set_setting(server, "max_slot_wal_keep_size", limit_mb)


async def assert_limit_becomes(server, expected_mb):
    assert await outdated(server) == {Derived.SLOT_LIMIT}
    result = await refresh(server)
    assert isinstance(result, Refreshed), result
    recorded = (server.data_dir / RECORD).read_text().strip()
    wait_until(lambda: postgres.sql(server, LIMIT) == recorded, "the limit is in effect")
    assert int(recorded) == pytest.approx(expected_mb, rel=0.1)
    assert not await outdated(server)


def free_mb(server):
    return shutil.disk_usage(server.data_dir).free >> 20


@contextlib.contextmanager
def server_on_disk(installation, work_dir, size_bytes=SIZE_BYTES, **settings):
    with small_disk(work_dir / "disk", "ext4", size_bytes) as disk:
        server = servers.start_primary(installation, disk.place, **settings)
        try:
            yield server
        finally:
            servers.end(server)


@pytest.fixture
def on_own_disk(installation, work_dir, running):
    with server_on_disk(installation, work_dir) as server:
        yield server


async def test_own_limit_shrinks_and_grows_with_the_free_space(on_own_disk):
    server, first_mb = on_own_disk, free_mb(on_own_disk) // 2
    set_own_limit(server, first_mb)
    assert not await outdated(server)
    with (server.directory / "tables").open("wb") as tables:
        os.posix_fallocate(tables.fileno(), 0, first_mb << 20)
        await assert_limit_becomes(server, 64)
        tables.truncate(0)
        os.fsync(tables.fileno())
    await assert_limit_becomes(server, first_mb)


async def test_growing_backlog_neither_raises_the_limit_nor_is_cut_off(on_own_disk):
    server = on_own_disk
    postgres.sql(server, "select pg_create_physical_replication_slot('away', true);")
    set_own_limit(server, free_mb(server) // 2)
    for _ in range(6):
        postgres.sql(
            server, "select pg_logical_emit_message(true, '', ''); select pg_switch_wal();"
        )
        assert not await outdated(server)
    backlog = "select (pg_current_wal_lsn() - restart_lsn)::int8 >> 20 from pg_replication_slots;"
    set_own_limit(server, 5000)
    room_mb = max(64, free_mb(server) // 2)
    await assert_limit_becomes(server, int(postgres.sql(server, backlog)) + room_mb)


@pytest.mark.campaign
async def test_slot_ends_in_time_although_the_tables_grow_as_fast_as_the_wal(
    installation, work_dir, running
):
    with server_on_disk(installation, work_dir, 2**30, fsync="off") as server:
        postgres.sql(server, "select pg_create_physical_replication_slot('away', true);")
        initial_mb = free_mb(server)
        set_own_limit(server, initial_mb // 2)
        two_segments = "select pg_logical_emit_message(true, '', ''), pg_switch_wal();" * 2
        status = f"{two_segments} checkpoint; select wal_status from pg_replication_slots;"
        with (server.directory / "tables").open("ab") as tables:
            while not postgres.sql(server, status).endswith("lost"):
                assert free_mb(server) > initial_mb // 10, "the slot is filling the disk"
                os.posix_fallocate(tables.fileno(), os.fstat(tables.fileno()).st_size, 32 << 20)
                if await outdated(server):
                    await refresh(server)


async def test_limit_from_a_promotion_on_a_full_disk_is_raised_later(on_own_disk):
    server, disk = on_own_disk, SmallDisk(on_own_disk.directory.parent)
    assert not await outdated(server)  # This probe stocks the spare files.
    await host_client(server).act("take_over")
    disk.fill()
    assert (await host_client(server).act("take_over")).field("slots_keep_mb") == "64"
    wait_until(lambda: postgres.sql(server, LIMIT) == "64", "the limit is in effect")
    disk.make_room()
    await assert_limit_becomes(server, free_mb(server) // 2)


def append_to_configuration(server, line):
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.write(f"{line}\n")


async def test_limit_takes_effect_despite_an_error_in_the_configuration(on_own_disk):
    set_own_limit(on_own_disk, 5000)
    append_to_configuration(on_own_disk, "wal_keep_segments = 8")
    await assert_limit_becomes(on_own_disk, free_mb(on_own_disk) // 2)


async def test_limit_gives_way_to_one_that_an_operator_loads_from_a_file(on_own_disk):
    server = on_own_disk
    set_own_limit(server, free_mb(server) // 2)
    append_to_configuration(server, "max_slot_wal_keep_size = -1")
    configuration = server.data_dir / "postgresql.conf"
    os.utime(configuration, (time.time() + 60,) * 2)
    assert not await outdated(server)  # The operator has not reloaded yet.
    os.utime(configuration, (time.time() - 60,) * 2)
    assert await outdated(server) == {Derived.SLOT_LIMIT}
    assert "Removed failoverd's" in (await refresh(server)).evidence.sentence
    wait_until(lambda: postgres.sql(server, LIMIT) == "-1", "the operator's value is in effect")
    assert not await outdated(server)


async def test_record_can_be_backed_up_by_the_owners_group(on_own_disk):
    set_own_limit(on_own_disk, 5000)
    await refresh(on_own_disk)
    assert (on_own_disk.data_dir / RECORD).stat().st_mode & stat.S_IRGRP


async def test_no_wal_is_retained_for_consumers_under_a_limit_that_does_not_fit(on_own_disk):
    server, slots = on_own_disk, "select count(*) from pg_replication_slots;"
    set_own_limit(server, 5000)  # A refresh will lower failoverd's own.
    assert (await host_client(server).act("retain_wal", start="0/1")).done
    set_setting(server, "max_slot_wal_keep_size", free_mb(server) - 50)
    assert (await host_client(server).act("retain_wal", start="0/1")).done
    assert postgres.sql(server, slots) == "1"
    set_setting(server, "max_slot_wal_keep_size", free_mb(server) + 50)
    assert (await host_client(server).act("retain_wal", start="0/1")).field(
        "verdict"
    ) == "unlimited"
    assert postgres.sql(server, slots) == "0"


@pytest.mark.campaign
async def test_only_a_limit_that_failoverd_has_set_is_changed(standby):
    assert not await outdated(standby)
    write_as_owner(standby, RECORD, 99999998)
    for value in (99999999, -1):
        set_setting(standby, "max_slot_wal_keep_size", value)
        assert not await outdated(standby)
        assert "left as it is" in (await refresh(standby)).evidence.sentence
        assert postgres.sql(standby, LIMIT) == str(value)
    set_own_limit(standby, 99999997, f"{RECORD}.new")  # A power cut has interrupted a change.
    assert await outdated(standby) == {Derived.SLOT_LIMIT}
    await refresh(standby)
    wait_until(lambda: int(postgres.sql(standby, LIMIT)) < 99999997, "the limit is lowered")


@pytest.mark.campaign
async def test_blocked_wal_sender_does_not_keep_the_limit_from_taking_effect(primary, standby):
    postgres.sql(primary, "select pg_create_physical_replication_slot('lost', true);")
    set_setting(standby, "primary_slot_name", "lost")
    slot = "select active, wal_status from pg_replication_slots;"
    wait_until(lambda: postgres.sql(primary, slot) == "t|reserved", "the slot is used")
    set_setting(primary, "wal_keep_size", 0)
    set_own_limit(primary, 16)
    receiver = int(postgres.sql(standby, "select pid from pg_stat_wal_receiver;"))
    os.kill(receiver, signal.SIGSTOP)
    try:
        postgres.sql(primary, "select pg_logical_emit_message(true, '', repeat('x', 64 << 20));")
        # Each reload wakes the sender, which then fills what is left of its socket's buffer.
        sent = "select pg_reload_conf(), pg_sleep(0.4); select sent_lsn from pg_stat_replication;"
        wait_until(lambda: len({postgres.sql(primary, sent) for _ in range(3)}) == 1, "it stalls")
        await host_client(primary).act("checkpoint")
        waits = "select wait_event from pg_stat_activity where backend_type = 'checkpointer';"
        wait_until(lambda: postgres.sql(primary, waits) == "ReplicationSlotDrop", "it is blocked")
        assert await outdated(primary) == {Derived.SLOT_LIMIT}
        result = await refresh(primary)
        assert "Terminated the WAL sender of the slot lost" in result.evidence.sentence
        wait_until(lambda: postgres.sql(primary, slot) == "f|lost", "the slot is invalidated")
    finally:
        os.kill(receiver, signal.SIGCONT)


def stream_with_password_file(primary, standby, secret):
    """Make the standby log in with the password in `secret`, and return the effects' context."""
    postgres.sql(primary, "create role copier login replication password 'old';")
    rules = primary.data_dir / "pg_hba.conf"
    rules.write_text(f"host replication copier 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
    postgres.sql(primary, "select pg_reload_conf();")
    (folder := standby.data_dir / "pgsql_tmp").mkdir()
    shutil.chown(folder, standby.data_dir.stat().st_uid)
    write_as_owner(standby, PASSFILE, "*:*:*:*:old")
    conninfo = f"host=127.0.0.1 port={primary.port} user=copier passfile={PASSFILE}"
    set_setting(standby, "primary_conninfo", conninfo)
    secret.touch(mode=0o600)
    secret.write_text("old\n")
    context = effect_context(primary, standby)
    node = replace(
        context.nodes[PG2],
        replication=Replication(user="copier", password_file=secret, sslmode="prefer"),
    )
    return replace(context, nodes={**context.nodes, PG2: node})


async def test_standby_gets_a_new_password_once_its_upstream_accepts_it(primary, standby, tmp_path):
    secret, passfile = tmp_path / "replication", standby.data_dir / PASSFILE
    context = stream_with_password_file(primary, standby, secret)
    node = context.nodes[PG2]
    assert not await outdated(standby, **passfile_arguments(node))

    secret.write_text("n:e w\n")
    assert await outdated(standby, **passfile_arguments(node)) == {Derived.PASSFILE}
    assert not await outdated(standby, **passfile_arguments(node) | {"role": "another"})
    refused = await refresh(standby, Derived.PASSFILE, context)
    assert isinstance(refused, EffectFailed)
    assert "password authentication failed" in refused.evidence.sentence
    assert passfile.read_text() == "*:*:*:*:old\n"

    postgres.sql(primary, "alter role copier password 'n:e w';")
    result = await refresh(standby, Derived.PASSFILE, context)
    assert isinstance(result, Refreshed), result
    assert "e w" not in repr((refused, result))
    assert not await outdated(standby, **passfile_arguments(node))
    postgres.stop(standby)
    postgres.start(standby)
    streams = "select count(*) from pg_stat_replication where usename = 'copier';"
    wait_until(lambda: postgres.sql(primary, streams) == "1", "the standby has reconnected")


async def test_standby_takes_the_replication_role_once_its_own_password_file_is_gone(
    primary, standby, tmp_path
):
    context = stream_with_password_file(primary, standby, tmp_path / "replication")
    postgres.sql(primary, "create role other login replication password 'old';")
    rules = primary.data_dir / "pg_hba.conf"
    rules.write_text(f"host replication other 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
    postgres.sql(primary, "select pg_reload_conf();")
    node = context.nodes[PG2]
    node = replace(node, replication=node.replication.model_copy(update={"user": "other"}))
    context = replace(context, nodes={**context.nodes, PG2: node})
    assert not await outdated(standby, **passfile_arguments(node))

    shutil.rmtree(standby.data_dir / "pgsql_tmp")

    assert await outdated(standby, **passfile_arguments(node)) == {Derived.PASSFILE}
    result = await refresh(standby, Derived.PASSFILE, context)
    assert isinstance(result, Refreshed), result
    assert not await outdated(standby, **passfile_arguments(node))
    streams = "select count(*) from pg_stat_replication where usename = 'other';"
    wait_until(lambda: postgres.sql(primary, streams) == "1", "the standby has reconnected")


async def test_repointing_before_the_refresh_keeps_the_password_in_the_file(
    primary, standby, tmp_path
):
    secret = tmp_path / "replication"
    context = stream_with_password_file(primary, standby, secret)
    postgres.sql(primary, "alter role copier password 'hidden ''word';")
    secret.write_text("hidden 'word\n")
    result = await perform(Repoint(PG2, NodeName("pg1"), Epoch(7), None), context)
    assert "its own credentials failed" in result.evidence.sentence
    postgres.stop(standby)
    assert "hidden" not in standby.log.read_text()
    postgres.start(standby)
    streams = "select count(*) from pg_stat_replication where usename = 'copier';"
    wait_until(lambda: postgres.sql(primary, streams) == "1", "the standby has reconnected")
    secret.write_text("third\n")
    assert await outdated(standby, **passfile_arguments(context.nodes[PG2])) == {Derived.PASSFILE}
