"""Rejoining an old primary as a standby by rewinding, copying or just starting it."""

import asyncio
import contextlib
import fcntl
import os
import re
import shutil
import signal
import subprocess
import time
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.config.grants import replication_grants
from failoverd.config.models import Replication
from failoverd.core.facts.evidence import WalEnd
from failoverd.core.facts.values import Epoch, Lsn, NodeName, Timeline
from failoverd.core.state.effects import Rejoin
from failoverd.core.state.results import Rejoined, Rejoining
from failoverd.demo import postgres
from failoverd.demo.postgres import Binaries
from failoverd.effects.attempt import Attempt
from failoverd.effects.perform import perform
from failoverd.effects.rejoin import _host_failure
from failoverd.effects.wal_on_disk import WalOnDisk
from failoverd.transport.local import LocalHost
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.servers import chown_to_server_user, host_client
from tests.lab.harness.hosts.majors import programs_of_conda
from tests.support.waiting import in_vain, wait_until

pytestmark = pytest.mark.long

FINAL_PHASES = ("started", "failed")
ROLE = "replicator"
"""A role with only the privileges from `replication_grants`."""

NEWEST, *OLDER = servers.binaries_by_major()


def named(binaries):
    return f"postgresql-{binaries.major}"


@pytest.fixture(params=servers.each_major())
def each_installation(request, installations):
    return installations(request.param)


@pytest.fixture(
    params=[NEWEST, *(pytest.param(binaries, marks=pytest.mark.campaign) for binaries in OLDER)],
    ids=named,
)
def newest_installation(request, installations):
    return installations(request.param)


class Pair:
    """Two servers for a failover: `old` is the primary and `new` is the standby to promote."""

    def __init__(self, installation, work_dir, running, **settings):
        self.old = running(
            servers.start_primary(installation, work_dir, wal_log_hints="on", **settings)
        )
        self.new = running(servers.start_standby(installation, work_dir, self.old))
        postgres.sql(self.old, "create table kept (n int); insert into kept values (1);")
        postgres.sql(self.old, replication_grants(ROLE))
        self.wait_until_received()

    def old_host(self):
        """Return a client that runs the host program as the server's owner instead of root."""
        owner = LocalHost(NodeName("pg1"), servers.monotonic, self.old.become)
        client = host_client(self.old, owner)
        overrides = {
            "become": "",
            "state_dir": str(self.old.directory / "state-of-its-owner"),
            # This directory does not exist in a fresh copy.
            "server_log": str(self.old.data_dir / "log" / "postgresql.log"),
        }
        return replace(client, arguments={**client.arguments, **overrides})

    def wait_until_received(self):
        end = postgres.sql(self.old, "select pg_current_wal_lsn();")
        caught_up = f"select pg_last_wal_replay_lsn() >= '{end}';"
        postgres.wait_for(lambda: postgres.sql(self.new, caught_up) == "t", "the standby has it")

    def promote(self):
        postgres.sql(self.new, "select pg_promote();")
        postgres.sql(self.new, "insert into kept values (2);")

    def diverge(self):
        """Disconnect the standby, then commit more on the old primary."""
        postgres.sql(self.new, "alter system set primary_conninfo = '';")
        postgres.sql(self.new, "select pg_reload_conf();")
        receiver_count = "select count(*) from pg_stat_wal_receiver;"
        postgres.wait_for(lambda: postgres.sql(self.new, receiver_count) == "0", "it is detached")
        postgres.sql(self.old, "create table lost as select generate_series(1, 5000) n;")

    async def source(self):
        answer = await host_client(self.new).act("rejoin_source", slot="pg1")
        assert answer.done, answer.run.output
        return answer

    async def arguments(self, method="auto"):
        source = await self.source()
        conninfo = f"host=127.0.0.1 port={self.new.port} user={ROLE} dbname=postgres"
        client = self.old_host()
        return {
            "method": method,
            "source": "pg2",
            "history": " ".join(source.fields.get("history", ())),
            "timeline": source.field("timeline"),
            "total": source.field("size_kb"),
            "oldest_wal": source.field("oldest_wal"),
            "taken_from": source.field("taken_from"),
            "tablespaces": source.field("tablespaces"),
            "source_conninfo": conninfo,
            "secret_passfile": "*:*:*:*:a word that nobody asks for",
            "secret_settings": "primary_conninfo = 'host=127.0.0.1"
            f" port={self.new.port} user={ROLE} application_name=pg1"
            " password=''a word that nobody asks for'''\nprimary_slot_name = 'pg1'",
            "slot": "pg1",
            "limit": "60",
            "forward": " ".join(client.arguments),
        }

    async def start(self, method="auto", again="", **authorization):
        arguments = {**await self.arguments(method), "again": again}
        answer = await self.old_host().act("rejoin_start", **arguments, **authorization)
        assert answer.done, answer.run.output
        return answer

    async def state(self):
        return await self.old_host().call("rejoin_status")

    async def wait_until_finished(self):
        return await poll_until(self.state, lambda state: state.field("phase") in FINAL_PHASES)

    def wait_for_phase(self, phase):
        """Wait for a phase by reading the state file, as some phases end before a call returns."""
        state = self.old.directory / "data.failoverd" / "state"

        def reached():
            current = state.read_text().partition("\n")[0].removeprefix("phase=")
            assert current not in FINAL_PHASES, (
                f"not within {phase}: the rejoin ended before that phase was seen"
            )
            return current == phase

        wait_until(reached, 60, f"it is {phase}", evidence=state.read_text, interval_s=0.001)

    async def rejoin(self, method="auto", again="", **authorization):
        await self.start(method, again, **authorization)
        state = await self.wait_until_finished()
        assert state.field("phase") == "started", state.run.output
        postgres.wait_until_streaming(self.new, self.old)
        finished = await self.old_host().act("rejoin_finish", **authorization)
        assert finished.done, finished.run.output
        repeated = await self.old_host().act("rejoin_finish", **authorization)
        for directory in finished.field("kept").split(", "):
            assert directory in repeated.field("kept")
        postgres.sql(self.new, "insert into kept values (3);")
        count = "select count(*) from kept;"
        postgres.wait_for(lambda: postgres.sql(self.old, count) == "3", "it follows")
        assert postgres.sql(self.old, "show port;") == str(self.old.port)
        assert (self.old.data_dir / "standby.signal").exists()
        assert not (self.old.data_dir / "failoverd.guard").exists()
        assert self.old.data_dir.stat().st_mode & 0o007 == 0
        return finished


async def poll_until(ask, accepted, timeout_s=90):
    """Call `ask` until an answer is accepted and return it. A timeout reports the last answer."""
    deadline = time.monotonic() + timeout_s
    while not accepted(answer := await ask()):
        if time.monotonic() > deadline:
            raise in_vain(timeout_s, "it is at its end", str(answer))
        await asyncio.sleep(0.1)
    return answer


@pytest.fixture
def pair(installation, work_dir, running):
    return Pair(installation, work_dir, running)


async def fence(server):
    answer = await host_client(server).act("stop", mode="dead_only")
    assert answer.done, answer.run.output


@pytest.mark.campaign
async def test_cleanly_stopped_primary_without_extra_wal_just_follows(pair):
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    assert (await pair.rejoin()).field("method") == "follow"


@pytest.mark.parametrize("has_diverged", [False, True])
@pytest.mark.campaign
async def test_source_runs_a_checkpoint_only_for_a_node_that_needs_a_rewind(pair, has_diverged):
    # The checkpoint after the promotion spreads these pages over minutes.
    postgres.sql(pair.old, "create table dirty as select generate_series(1, 100000);")
    pair.wait_until_received()
    if has_diverged:
        pair.diverge()
    postgres.stop(pair.old)
    pair.promote()
    shutdown = (await pair.old_host().act("rejoin_status")).field("shutdown")
    source = await host_client(pair.new).act("rejoin_source", slot="pg1", shutdown=shutdown)
    assert (source.field("timeline"), len(source.fields["history"])) == ("2", 1)
    checkpointed = postgres.sql(pair.new, "select timeline_id from pg_control_checkpoint();")
    assert checkpointed == ("2" if has_diverged else "1")


async def crash_without_extra_wal(pair):
    postgres.sql(pair.old, "checkpoint; update kept set n = 1;")
    pair.wait_until_received()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()


@pytest.mark.campaign
async def test_crashed_primary_without_extra_wal_replays_it_only_once(
    each_installation, work_dir, running
):
    # The background writer would add a record now and then.
    pair = Pair(each_installation, work_dir, running, bgwriter_delay="10s", autovacuum="off")
    await crash_without_extra_wal(pair)
    assert (await pair.rejoin()).field("method") == "follow"
    assert "was not properly shut down" in (pair.old.data_dir / "log/postgresql.log").read_text()


@pytest.mark.parametrize("case", ["crashed", "recovered", "archived"])
@pytest.mark.campaign
async def test_primary_whose_last_record_lacks_its_next_segment_follows_at_once(
    installation, work_dir, running, archive, case
):
    """That is how the WAL ends after a PANIC on a full disk."""
    pair = Pair(installation, work_dir, running, bgwriter_delay="10s", autovacuum="off")
    postgres.sql(pair.old, "checkpoint; update kept set n = 1;")
    pair.wait_until_received()
    postgres.stop(pair.new)
    last = postgres.sql(pair.old, "select pg_walfile_name(pg_current_wal_lsn());")
    long_record = "select pg_logical_emit_message(true, '', repeat('x', 20000000));"
    postgres.sql(pair.old, long_record)
    postgres.kill(pair.old)
    for segment in (pair.old.data_dir / "pg_wal").glob("?" * 24):
        if segment.name > last:
            segment.unlink()
    await fence(pair.old)
    servers.start(pair.new)
    pair.promote()
    postgres.sql(pair.new, long_record.replace("20000000", "18000000"))
    if case == "archived":
        for file in (
            pair.old.data_dir / "pg_wal" / last,
            pair.new.data_dir / "pg_wal/00000002.history",
        ):
            (archive / file.name).write_bytes(file.read_bytes())
        with (pair.old.data_dir / "postgresql.auto.conf").open("a") as settings:
            settings.write(f"restore_command = 'cp {archive}/%f %p'\n")
    if case == "recovered":
        servers.start(pair.old)
        postgres.stop(pair.old)
    assert (await pair.rejoin()).field("method") == "follow"


@pytest.mark.campaign
async def test_crashed_primary_that_cannot_start_is_diagnosed_by_a_private_recovery(pair):
    await crash_without_extra_wal(pair)
    (pair.old.data_dir / "pg_logical/replorigin_checkpoint").write_text("damaged")
    for cause in ("interrupted", "unusable"):
        await pair.start()
        assert (await pair.wait_until_finished()).field("cause") == cause


@pytest.fixture
def archive():
    with servers.short_directory() as directory:
        directory.chmod(0o777)
        yield directory


def complete_segment(server):
    postgres.sql(server, "select pg_logical_emit_message(true, '', '');")
    return postgres.sql(server, "select pg_walfile_name(pg_switch_wal());")


@pytest.mark.campaign
async def test_returning_primary_does_not_archive_what_its_successor_has(
    installation, work_dir, running, archive
):
    command = f"test -f {archive}/works -a ! -f {archive}/%f && cp %p {archive}"
    settings = {"archive_mode": "on", "archive_command": command, "wal_keep_size": "256MB"}
    pair = Pair(installation, work_dir, running, **settings)
    segment = complete_segment(pair.old)
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    shutil.copy(pair.new.data_dir / "pg_wal" / segment, archive)
    (archive / "works").touch()
    await pair.rejoin()
    postgres.stop(pair.new)
    postgres.sql(pair.old, "select pg_promote();")
    servers.wait_until((archive / complete_segment(pair.old)).exists, "the archiver to go on")


async def fail_over_beside_a_broken_archive(pair, *, diverges=False):
    """Return a segment that both servers have, but that no checkpoint needs and nobody archived."""
    segment = complete_segment(pair.old)
    postgres.sql(pair.old, "checkpoint;")
    pair.wait_until_received()
    if diverges:
        pair.diverge()
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    return segment


def saved_segments(server):
    return {file.name for file in server.directory.glob("data.failoverd/wal-*/*")}


@pytest.mark.parametrize("is_taken_over", [False, True])
@pytest.mark.campaign
async def test_rejoin_saves_unarchived_wal_unless_the_successor_archives_it(
    installation, work_dir, running, is_taken_over
):
    settings = {"archive_mode": "on", "archive_command": "false", "wal_keep_size": "256MB"}
    pair = Pair(installation, work_dir, running, **settings)
    segment = await fail_over_beside_a_broken_archive(pair)
    if is_taken_over:
        assert (await host_client(pair.new).act("take_over", segments=segment)).done
    await pair.rejoin()
    assert (segment in saved_segments(pair.old)) is not is_taken_over


@pytest.mark.campaign
async def test_rejoin_before_the_new_primary_is_prepared_hands_over_unarchived_wal(
    installation, work_dir, running
):
    settings = {"archive_mode": "on", "archive_command": "false", "wal_keep_size": "256MB"}
    pair = Pair(installation, work_dir, running, **settings)
    segment = await fail_over_beside_a_broken_archive(pair)
    context = context_with_credentials(pair.new, pair.old)
    end = WalEnd(Timeline(1), Lsn(0), Lsn(0))
    context.wal[NodeName("pg1")] = WalOnDisk(Epoch(7), end, 16 << 20, 8192, unarchived=1)
    rejoin = Rejoin(NodeName("pg1"), NodeName("pg2"), Epoch(7))
    answer = await poll_until(
        lambda: perform(rejoin, context), lambda answer: not isinstance(answer, Rejoining)
    )
    assert isinstance(answer, Rejoined), answer
    assert (pair.new.data_dir / "pg_wal" / "archive_status" / f"{segment}.ready").exists()
    assert (pair.old.data_dir / "pg_wal" / segment).exists()
    assert segment not in saved_segments(pair.old)


@pytest.mark.campaign
@pytest.mark.parametrize("diverges", [False, True])
async def test_node_that_always_archives_keeps_its_wal_in_place_unless_it_is_rewound(
    installation, work_dir, running, diverges
):
    settings = {"archive_mode": "always", "archive_command": "false", "wal_keep_size": "256MB"}
    pair = Pair(installation, work_dir, running, **settings)
    segment = await fail_over_beside_a_broken_archive(pair, diverges=diverges)
    (pair.new.data_dir / "pg_wal" / segment).unlink()
    for older in (pair.new.data_dir / "pg_wal").glob("00000001" + "?" * 16):
        if older.name < segment:
            older.unlink()
    await pair.rejoin()
    assert (segment in saved_segments(pair.old)) is diverges
    assert diverges or (pair.old.data_dir / "pg_wal" / segment).exists()


def leave_new_wal_only_in_archive(pair, archive):
    wal = pair.new.data_dir / "pg_wal"
    names = ["00000002.history", *(complete_segment(pair.new) for _ in range(2))]
    for name in names:
        shutil.copyfile(wal / name, archive / name).chmod(0o644)
    postgres.sql(pair.new, "alter system set wal_keep_size = 0; select pg_reload_conf();")
    postgres.sql(pair.new, "checkpoint; checkpoint;")
    assert not (wal / names[1]).exists()


@pytest.mark.campaign
async def test_rejoin_keeps_an_archive_that_it_needs_but_cannot_try(
    installation, work_dir, running, archive
):
    # Only the server can run this command, as if its unit held the archive's credentials.
    command = f"grep -q postgres /proc/$PPID/comm && cp {archive}/%f %p"
    pair = Pair(installation, work_dir, running, restore_command=command)
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    leave_new_wal_only_in_archive(pair, archive)
    assert (await pair.rejoin()).field("method") == "follow"


@pytest.mark.parametrize("method", ["copy", "rewind"], ids=["no-archive", "archive"])
@pytest.mark.campaign
async def test_rewind_is_skipped_if_the_wal_since_the_fork_is_nowhere(
    installation, work_dir, running, archive, method
):
    command = f"cp {archive}/%f %p" if method == "rewind" else ""
    pair = Pair(installation, work_dir, running, restore_command=command)
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    leave_new_wal_only_in_archive(pair, archive)

    finished = await pair.rejoin()

    assert finished.field("method") == method, finished.run.output
    assert ("no longer had the WAL" in finished.field("note")) is (method == "copy")


@pytest.mark.campaign
async def test_rejoin_uses_an_archive_whose_history_file_has_padded_positions(
    installation, work_dir, running, archive
):
    pair = Pair(installation, work_dir, running, restore_command=f"cp {archive}/%f %p")
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    history = pair.new.data_dir / "pg_wal/00000002.history"
    history.write_text(re.sub(r"/(\w+)", lambda low: f"/{low[1]:0>8}", history.read_text()))
    leave_new_wal_only_in_archive(pair, archive)
    assert (await pair.rejoin()).field("method") == "follow"


def restored_to_a_point_in_time(server):
    """Add the settings that a point-in-time restore leaves behind. They apply at the next start."""
    postgres.sql(server, "alter system set recovery_target_time = '2020-01-01';")
    postgres.sql(server, "alter system set recovery_target_action = 'promote';")


@pytest.mark.campaign
async def test_rejoined_server_with_a_leftover_recovery_target_does_not_promote_itself(pair):
    restored_to_a_point_in_time(pair.old)
    postgres.stop(pair.old)
    pair.promote()
    await fence(pair.old)
    await pair.rejoin()
    assert servers.in_recovery(pair.old)


@pytest.mark.campaign
async def test_rejoined_server_with_a_leftover_target_timeline_follows_the_new_one(pair):
    with (pair.old.data_dir / "postgresql.conf").open("a") as settings:
        settings.write("recovery_target_timeline = 'current'\n")
    postgres.stop(pair.old)
    pair.promote()
    await fence(pair.old)
    assert (await pair.rejoin()).field("method") == "follow"
    assert postgres.sql(pair.old, "show recovery_target_timeline;") == "latest"


async def test_guarded_server_with_a_leftover_recovery_target_pauses_instead_of_promoting(pair):
    restored_to_a_point_in_time(pair.old)
    conninfo = f"host=127.0.0.1 port={pair.new.port} user=postgres"
    postgres.sql(pair.old, f"alter system set primary_conninfo = '{conninfo}';")
    assert (await host_client(pair.old).act("stop", mode="fast")).done
    pair.promote()
    servers.start(pair.old)
    paused = "select pg_is_in_recovery() and pg_is_wal_replay_paused();"
    postgres.wait_for(lambda: postgres.sql(pair.old, paused) == "t", "it pauses at its target")
    assert (await host_client(pair.old).act("stop", mode="dead_only")).done


async def test_manually_replaced_primary_rejoins_without_an_incident(pair):
    postgres.stop(pair.old)
    pair.promote()
    finished = await pair.rejoin(epoch="0", owner="the only daemon")
    assert finished.field("method") == "follow"


@pytest.mark.campaign
async def test_crashed_primary_without_extra_wal_just_follows(pair):
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    assert (await pair.rejoin()).field("method") == "follow"


@pytest.mark.campaign
async def test_zombie_postmaster_does_not_block_the_rejoin(pair):
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    with run_as_owner(pair.old, "true") as zombie:
        servers.wait_until(lambda: servers.state_letter(zombie.pid) == "Z", "it is a zombie")
        socket_lock(pair.old).write_text(f"{zombie.pid}\n{pair.old.data_dir}\n")
        await pair.rejoin()


async def test_diverged_primary_is_rewound(each_installation, work_dir, running):
    pair = Pair(each_installation, work_dir, running)
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    (pair.old.data_dir / "own.conf").write_text("# of this node alone\n")
    finished = await pair.rejoin()
    assert finished.field("method") == "rewind"
    kept = Path(finished.field("kept"))
    assert any(file.name.startswith("00000001") for file in kept.iterdir())  # noqa: ASYNC240
    assert postgres.sql(pair.old, "select to_regclass('lost') is null;") == "t"
    assert (pair.old.data_dir / "own.conf").exists()


async def checkpoint_across_segments(server):
    """Run a spread checkpoint that ends two segments after it began, and return the first."""
    postgres.sql(server, "checkpoint; create table dirty as select generate_series(1, 100000);")
    start = (
        "pg_backup_start('')" if server.binaries.major >= 15 else "pg_start_backup('', 'f', 'f')"
    )
    backup = asyncio.create_task(asyncio.to_thread(postgres.sql, server, f"select {start};"))
    is_writing = "select wait_event from pg_stat_activity where wait_event = 'CheckpointDone';"
    await asyncio.to_thread(
        postgres.wait_for, lambda: postgres.sql(server, is_writing) != "", "the checkpoint begins"
    )
    first = complete_segment(server)
    complete_segment(server)
    postgres.sql(server, "alter system set checkpoint_completion_target = 0;")
    postgres.sql(server, "select pg_reload_conf();")
    await backup
    assert postgres.sql(server, "select redo_wal_file from pg_control_checkpoint();") == first
    return first


@pytest.fixture(params=["inside", "on_another_file_system"])
def place_wal(request, work_dir):
    """Provide a function that puts a stopped server's pg_wal where the parameter says."""
    if request.param == "inside":
        yield lambda _server: None
        return
    with servers.short_directory() as volume:
        if volume.stat().st_dev == work_dir.stat().st_dev:
            pytest.skip("there is no second file system")

        def move(server):
            subprocess.run(["mv", server.data_dir / "pg_wal", volume], check=True)
            (server.data_dir / "pg_wal").symlink_to(volume / "pg_wal")

        yield move


@pytest.mark.campaign
async def test_rewound_primary_replays_its_own_wal_that_the_source_has_removed(
    each_installation, work_dir, place_wal, running
):
    pair = Pair(each_installation, work_dir, running, wal_keep_size="0")
    first = await checkpoint_across_segments(pair.old)
    pair.wait_until_received()
    pair.diverge()
    postgres.kill(pair.old)
    place_wal(pair.old)
    await fence(pair.old)
    pair.promote()
    postgres.sql(pair.new, "alter system set wal_keep_size = 0;")
    postgres.sql(pair.new, "select pg_reload_conf();")
    postgres.sql(pair.new, "checkpoint;")
    assert not (pair.new.data_dir / "pg_wal" / first).exists()
    assert (await pair.rejoin()).field("method") == "rewind"
    assert not (pair.old.directory / "data.failoverd/common-wal").exists()


@pytest.mark.campaign
async def test_rejoin_by_copy_keeps_the_old_data_directory(newest_installation, work_dir, running):
    pair = Pair(newest_installation, work_dir, running)
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    finished = await pair.rejoin("copy")
    assert finished.field("method") == "copy"
    assert "ready to accept" in (pair.old.data_dir / "log" / "postgresql.log").read_text()
    kept = Path(finished.field("kept"))
    assert (kept / "PG_VERSION").exists()
    assert (kept / "standby.signal").exists()


def with_files_of_its_own(server):
    """Add node-specific directories and files that the server's owner cannot read or write."""
    folder = server.data_dir / "of this node"
    folder.mkdir()
    (folder / "name").write_text(server.name)
    alone = server.data_dir / f"only on {server.name}"
    alone.mkdir()
    if server.become:
        chown_to_server_user(folder)
        chown_to_server_user(alone)
    (server.data_dir / "backup").write_text(server.name)
    for name, mode in (("backup", 0o000), ("postgresql.conf", 0o444)):
        (server.data_dir / name).chmod(mode)


@pytest.mark.parametrize("method", ["auto", "copy"])
@pytest.mark.campaign
async def test_rejoin_preserves_node_specific_files(pair, method):
    for server in (pair.old, pair.new):
        with_files_of_its_own(server)
        (server.data_dir / "pg_hosts.conf").write_text(f"# {server.name}")
        chown_to_server_user(server.data_dir / "pg_hosts.conf")
    (pair.new.data_dir / "backup").chmod(0o444)  # the source must be readable
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    finished = await pair.rejoin(method)
    assert finished.field("method") == {"auto": "rewind", "copy": "copy"}[method]
    data = pair.old.data_dir
    assert (data / "of this node" / "name").read_text() == "pg1"
    assert (data / "pg_hosts.conf").read_text() == "# pg1"
    assert not (data / "only on pg2").exists()
    assert (data / "only on pg1").exists()
    assert (data / "backup").stat().st_mode & 0o777 == 0
    assert (data / "postgresql.conf").stat().st_mode & 0o777 == 0o444


@pytest.mark.campaign
async def test_old_primary_that_has_streamed_from_its_successor_just_follows(pair):
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    with (pair.old.data_dir / "postgresql.auto.conf").open("a") as text:
        text.write(f"primary_conninfo = 'host=127.0.0.1 port={pair.new.port} user={ROLE}'\n")
    servers.start(pair.old)
    count = "select count(*) from kept;"
    postgres.wait_for(lambda: postgres.sql(pair.old, count) == "2", "it follows")
    # Record the replay position in the control file, but make no restartpoint.
    postgres.sql(pair.new, "create table gone (); drop table gone;")
    position = "select min_recovery_end_timeline from pg_control_recovery();"
    postgres.wait_for(lambda: postgres.sql(pair.old, position) == "2", "it is on the timeline")
    postgres.kill(pair.old)
    assert (await pair.rejoin()).field("method") == "follow"


@pytest.mark.campaign
async def test_repeated_copy_keeps_only_the_original_data(pair):
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    await pair.start("copy")
    assert (await pair.wait_until_finished()).field("phase") == "started"
    await pair.rejoin("copy", again="yes")
    assert len(list((pair.old.directory / "data.failoverd").glob("old-*"))) == 1


@pytest.mark.campaign
async def test_failed_start_is_reported_with_the_server_error(pair):
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    with (pair.old.data_dir / "postgresql.conf").open("a") as text:
        text.write("max_connections = 30\n")
    postgres.sql(pair.new, "alter system set max_connections = 60;")
    postgres.stop(pair.new)
    servers.start(pair.new)
    await pair.start()
    state = await pair.wait_until_finished()
    assert "max_connections = 30 is a lower setting" in state.field("failure"), state.run.output


async def test_copy_without_enough_disk_space_fails_and_the_node_stays_fenced(pair):
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    too_much = {**await pair.arguments("copy"), "total": str(1 << 50)}
    started = await pair.old_host().act("rejoin_start", **too_much)
    assert started.done, started.run.output
    state = await pair.wait_until_finished()
    assert state.field("phase") == "failed"
    assert "a full copy needs 1209462790618 MB" in state.field("failure")
    assert not (pair.old.directory / "data.failoverd" / "new").exists()
    assert (pair.old.data_dir / "standby.signal").exists()
    assert not postgres.processes(pair.old)


def run_as_owner(server, *command):
    return subprocess.Popen([*server.become, *command])


def socket_lock(server):
    return server.socket_dir / f".s.PGSQL.{server.port}.lock"


def runners_of(server):
    """Return the PIDs of the rejoin process and its children."""
    result = subprocess.run(
        ["fuser", str(server.directory / "data.failoverd" / "lock")],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    return [int(word) for word in result.stdout.split()]


def remove_lock_files(server):
    """Remove the lock files that block a start while the old postmaster is a zombie."""
    (server.data_dir / "postmaster.pid").unlink(missing_ok=True)
    socket_lock(server).unlink(missing_ok=True)


def starts_read_write(server):
    """Start the server and return whether it came up as a primary."""
    remove_lock_files(server)
    try:
        servers.start(server, timeout_s=10)
        return not servers.in_recovery(server)
    except postgres.PostgresFailed:
        # The rejoin may have moved the server's configuration files aside.
        why = "has invalid permissions|could not access the server configuration file"
        is_being_replaced = not (server.data_dir / "PG_VERSION").exists()
        assert is_being_replaced or re.search(why, server.log.read_text())
        return False
    finally:
        postgres.kill(server)


async def killed_in(pair, phase, method):
    """Start a rejoin, then kill its processes and the server in the given phase."""
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    await pair.start(method)
    first = runners_of(pair.old)
    if phase != "begun":  # The start returns in that phase, or just after it.
        pair.wait_for_phase(phase)
    for pid in first:
        end(pid)
    for pid in runners_of(pair.old):
        end(pid)
    postgres.kill(pair.old)


def end(pid):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


PHASES = (
    *(
        pytest.param(phase, "auto", marks=pytest.mark.campaign)
        for phase in ("begun", "recovering", "starting")
    ),
    pytest.param("copying", "copy", marks=pytest.mark.campaign),
    pytest.param("replacing", "copy", marks=pytest.mark.campaign),
    ("rewinding", "auto"),
)


@pytest.mark.parametrize(("phase", "method"), PHASES)
@pytest.mark.campaign
async def test_killed_rejoin_leaves_the_node_unwritable_and_can_be_resumed(pair, phase, method):
    await killed_in(pair, phase, method)
    assert not starts_read_write(pair.old)
    stage = pair.old.directory / "data.failoverd" / "copy"
    # Until the first rename is recorded, the old data is intact and may be rewound instead.
    if phase == "replacing" and "stage=staged" not in stage.read_text():
        await resume_without_data_directory(pair)
        return
    finished = await pair.rejoin()
    assert finished.field("method") in ("rewind", "copy")


@pytest.mark.campaign
async def test_copy_killed_right_after_it_locked_out_the_server_is_completed(pair):
    """The old data is intact, but its directory has a mode that PostgreSQL refuses to start on."""
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    started = await pair.old_host().act("rejoin_start", **await pair.arguments("copy"), rate="8192")
    assert started.done, started.run.output
    pair.wait_for_phase("copying")
    stage = pair.old.directory / "data.failoverd" / "copy"
    lock = os.open(pair.old.data_dir, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)  # The rejoin needs this lock to replace the data.
        wait_until(
            lambda: stage.exists() and "stage=staged" in stage.read_text(), 60, "it is staged"
        )
        for pid in runners_of(pair.old):
            end(pid)
    finally:
        os.close(lock)
    pair.old.data_dir.chmod(0o701)
    await resume_without_data_directory(pair)


@pytest.mark.campaign
@pytest.mark.parametrize("volume", ["old", "new"])
async def test_copy_that_fails_halfway_into_place_is_completed_without_a_second_copy(pair, volume):
    """The move is interrupted by a directory that its owner may not rename."""
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    work = pair.old.directory / "data.failoverd"
    started = await pair.old_host().act("rejoin_start", **await pair.arguments("copy"), rate="8192")
    assert started.done, started.run.output
    obstacle = (pair.old.data_dir if volume == "old" else work / "new") / "pg_serial"
    wait_until(obstacle.exists, 60, "the directory exists", interval_s=0.001)
    obstacle.chmod(0o500)
    assert "cannot be moved" in (await pair.wait_until_finished()).field("failure")
    assert not starts_read_write(pair.old)
    obstacle.chmod(0o700)
    await resume_without_data_directory(pair)
    assert [path.name for path in work.iterdir()] == ["old-7"]
    assert {"PG_VERSION", "base", "pg_serial", "pg_wal"} <= set(os.listdir(work / "old-7"))  # noqa: PTH208


@pytest.mark.campaign
async def test_rejoin_does_not_delete_the_data_saved_by_an_earlier_rejoin(pair):
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    kept = pair.old.directory / "data.failoverd" / "old-3"
    kept.mkdir(parents=True)
    if pair.old.become:
        chown_to_server_user(kept.parent)
        chown_to_server_user(kept)
    assert (await pair.rejoin()).field("method") == "follow"
    assert kept.exists()


@pytest.mark.campaign
async def test_data_with_the_only_copy_of_commits_is_not_deleted(pair):
    pair.diverge()
    postgres.sql(pair.old, "select pg_drop_replication_slot(slot_name) from pg_replication_slots;")
    postgres.sql(pair.old, "alter system set wal_keep_size = 0;")
    postgres.sql(pair.old, "select pg_reload_conf();")
    for _ in range(3):
        postgres.sql(pair.old, "insert into lost values (0); select pg_switch_wal(); checkpoint;")
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    arguments = {**await pair.arguments("copy"), "in_place": "yes"}
    automatic = await pair.old_host().act("rejoin_start", **arguments)
    assert (
        automatic.field("reason")
        == "data may be deleted only for a rebuild that an operator requested"
    )
    assert (await pair.old_host().act("rejoin_start", **arguments, request="1")).done
    assert "the only copy of those commits" in (await pair.wait_until_finished()).field("failure")
    assert (pair.old.data_dir / "base").exists()


@pytest.mark.campaign
async def test_tablespace_of_a_server_on_the_same_host_is_not_touched(pair):
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    space = pair.new.directory / "space"
    space.mkdir()
    if pair.new.become:
        chown_to_server_user(space)
    postgres.sql(pair.new, f"create tablespace space location '{space}';")
    postgres.sql(pair.new, "create table spaced tablespace space as select 1 n;")
    locations = (await pair.source()).field("location")
    arguments = {**await pair.arguments("copy"), "locations": locations, "request": "1"}
    assert (await pair.old_host().act("rejoin_start", **arguments)).done
    assert "Move that data away first" in (await pair.wait_until_finished()).field("failure")
    assert postgres.sql(pair.new, "select n from spaced;") == "1"


def context_with_credentials(*members):
    context = effect_context(*members)
    replication = Replication(user=postgres.SUPERUSER, sslmode="disable")
    nodes = {name: replace(node, replication=replication) for name, node in context.nodes.items()}
    return replace(context, nodes=nodes)


async def resume_without_data_directory(pair):
    """Rejoin as the daemon does, because the test's own client needs a complete data directory."""
    context = context_with_credentials(pair.new, pair.old)
    rejoin = Rejoin(NodeName("pg1"), NodeName("pg2"), Epoch(7))
    answer = await poll_until(
        lambda: perform(rejoin, context), lambda answer: not isinstance(answer, Rejoining)
    )
    assert isinstance(answer, Rejoined), answer
    sentence = answer.evidence.sentence
    assert "started from a new base backup" in sentence


@pytest.mark.campaign
async def test_standby_that_crashes_before_its_rejoin_is_finished_is_started_again(pair):
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    await pair.start("auto")
    assert (await pair.wait_until_finished()).field("phase") == "started"
    postgres.sql(pair.new, "insert into kept values (3);")
    postgres.wait_until_streaming(pair.new, pair.old)
    os.kill(int((pair.old.data_dir / "postmaster.pid").read_text().split()[0]), signal.SIGKILL)
    context = context_with_credentials(pair.new, pair.old)
    rejoin = Rejoin(NodeName("pg1"), NodeName("pg2"), Epoch(7), begun=True)
    answer = await poll_until(
        lambda: perform(rejoin, context), lambda answer: not isinstance(answer, Rejoining)
    )
    assert isinstance(answer, Rejoined), answer
    assert "no rewind was needed" in answer.evidence.sentence


def behind_a_link(context, server):
    """Return a context that refers to the server's data directory through a symlink."""
    link = server.directory / "link"
    link.symlink_to(server.data_dir)
    node = context.nodes[NodeName(server.name)]
    node = replace(node, arguments={**node.arguments, "data_dir": str(link)})
    return replace(context, nodes={**context.nodes, node.name: node})


@pytest.mark.parametrize("copied", [False, True])
@pytest.mark.campaign
async def test_rejoin_of_an_already_streaming_node_finishes_without_a_restart(pair, copied):
    """This happens if a fenced primary boots with its old settings, or an operator rejoined it."""
    postgres.stop(pair.old)
    await fence(pair.old)
    pair.promote()
    await pair.rejoin()
    marker = pair.old.data_dir / "failoverd.guard"
    marker.write_text("epoch=7\nincident=7\n")
    kept_slots = ["failoverd_armed_1", "failoverd_consumers"]
    for slot in ("backup", "pg2", *kept_slots):
        postgres.sql(pair.old, f"select pg_create_physical_replication_slot('{slot}', true);")
    running_since = postgres.sql(pair.old, "select pg_postmaster_start_time();")
    context = context_with_credentials(pair.new, pair.old)
    rejoin = Rejoin(NodeName("pg1"), NodeName("pg2"), Epoch(7), begun=True, copied=copied)
    answer = await perform(rejoin, context)
    assert isinstance(answer, Rejoined), answer
    assert not marker.exists()
    assert postgres.sql(pair.old, "select pg_postmaster_start_time();") == running_since
    slots = postgres.sql(pair.old, "select slot_name from pg_replication_slots order by 1;")
    assert slots.split() == kept_slots


async def test_rejoin_refuses_a_writable_server(installation, work_dir, running):
    pair = Pair(installation, work_dir, running)
    pair.diverge()
    pair.promote()
    answer = await host_client(pair.old).act("rejoin_start", **await pair.arguments())
    assert (answer.exit_status, answer.field("verdict")) == (13, "alive")
    assert postgres.sql(pair.old, "select pg_is_in_recovery();") == "f"


@pytest.mark.campaign
async def test_rejoin_does_not_print_or_leave_the_password(installation, work_dir, running):
    pair = Pair(installation, work_dir, running)
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    started = await pair.start()
    assert "nobody asks for" not in started.run.command + started.run.output
    await pair.wait_until_finished()
    await host_client(pair.old).act("rejoin_finish")
    assert not list(pair.old.directory.rglob("passfile"))
    # A reload would log a password in the settings.
    passfile = pair.old.data_dir / "pgsql_tmp/replication.pgpass"
    settings = (pair.old.data_dir / "postgresql.auto.conf").read_text()
    assert " passfile=pgsql_tmp/replication.pgpass'" in settings
    assert "nobody asks for" not in settings
    assert passfile.read_text() == "*:*:*:*:a word that nobody asks for\n"
    assert passfile.stat().st_mode & 0o777 == 0o600


@pytest.mark.campaign
async def test_rejoin_that_makes_no_progress_quotes_the_servers_log(
    installation, work_dir, running
):
    pair = Pair(installation, work_dir, running)
    postgres.stop(pair.old)
    pair.promote()
    arguments = await pair.arguments()
    arguments["secret_settings"] = arguments["secret_settings"].replace(
        f"user={ROLE}", "user=nobody"
    )
    assert (await pair.old_host().act("rejoin_start", **arguments)).done
    state = await poll_until(pair.state, lambda state: state.field("last_error"), 40)
    assert "nobody" in state.field("last_error")
    assert "a word that nobody asks for" not in state.run.output


def configure(server, text):
    with (server.data_dir / "postgresql.conf").open("a") as file:
        file.write(f"{text}\n")


def start_as_a_service_does(server):
    """Restart with options, a variable and a limit that no file has, and that the server needs."""
    folder = server.directory / "libraries"
    folder.mkdir(mode=0o755)
    (folder / "dependency.c").write_text("int dependency(void) { return 0; }")
    explain = postgres.sql(server, "select setting from pg_config where name = 'PKGLIBDIR';")
    library = ["gcc", "-shared", "-fPIC", "-Wl,--no-as-needed", "-o"]
    postgres.run([*library, folder / "libdependency.so", folder / "dependency.c"])
    postgres.run(
        [*library, folder / "needy.so", f"{explain}/auto_explain.so", f"-L{folder}", "-ldependency"]
    )
    postgres.stop(server)
    configure(server, f"shared_preload_libraries = '{folder}/needy.so'\nmax_stack_depth = 20MB")
    configure(server, "port = 1")
    service = ["prlimit", "--stack=33554432:", "env", f"LD_LIBRARY_PATH={folder}", "TOKEN=a secret"]
    pg_ctl = [server.binaries.directory / "pg_ctl", "-w", "-D", server.data_dir, "-l", server.log]
    options = f"-p {server.port} -c max_prepared_transactions=3 -c 'search_path=\"a b\",public'"
    postgres.run([*server.become, *service, *pg_ctl, "-o", options, "start"])


@pytest.mark.campaign
@pytest.mark.skipif(not shutil.which("gcc"), reason="it builds a library")
async def test_rewind_and_start_repeat_the_services_start_despite_torn_lock_files(pair):
    old = pair.old
    configure(pair.new, "max_prepared_transactions = 3")
    postgres.stop(pair.new)
    servers.start(pair.new)
    start_as_a_service_does(old)
    await pair.old_host().facts()
    pair.diverge()
    postgres.kill(old)
    await fence(old)
    pair.promote()
    (old.data_dir / "postmaster.pid").write_text("")
    socket_lock(old).write_text("")
    assert (await pair.rejoin()).field("method") == "rewind"
    shown = "select current_setting('search_path'), current_setting('hba_file');"
    assert postgres.sql(old, shown) == f'"a b",public|{old.data_dir}/pg_hba.conf'
    (remembered,) = (old.directory / "state-of-its-owner").glob("*.server")
    assert "a secret" not in remembered.read_text()


@pytest.mark.campaign
async def test_crash_recovery_needs_nothing_outside_the_data_directory(
    each_installation, work_dir, running
):
    pair = Pair(each_installation, work_dir, running)
    old = pair.old
    pair.diverge()
    postgres.kill(old)
    await fence(old)
    pair.promote()
    configure(
        old,
        "hba_file = '/absent'\nhuge_pages = on\nunix_socket_group = 'absent'\n"
        "max_connections = 20\nlogging_collector = on\nlog_directory = '/absent/log'\nssl = on",
    )
    await pair.start()
    state = await pair.wait_until_finished()
    assert state.field("method") == "rewind", state.run.output
    assert state.field("failure").startswith("the server did not start")


@pytest.mark.campaign
@pytest.mark.parametrize("case", ["interrupted", "of_unknown_origin", "booted"])
async def test_exclusive_backup_is_cancelled_if_it_was_interrupted_here_and_else_copied_over(
    installations, work_dir, running, case
):
    programs = await asyncio.to_thread(programs_of_conda, 13)  # A download runs its own loop.
    pair = Pair(installations(Binaries(programs / "bin", "13.0")), work_dir, running)
    label = pair.old.data_dir / "backup_label"
    postgres.sql(pair.old, "select pg_start_backup('nightly', true, true);")
    pair.wait_until_received()
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    if case == "of_unknown_origin":
        label.write_text(re.sub(r"START TIME: \d+", "START TIME: 2020", label.read_text()))
    elif case == "booted":
        remove_lock_files(pair.old)
        pg_ctl = [pair.old.binaries.directory / "pg_ctl", "-D", pair.old.data_dir]
        postgres.run([*pair.old.become, *pg_ctl, "-W", "-l", pair.old.log, "start"])
        wait_until(lambda: "redo starts" in pair.old.log.read_text(), 60, "it recovers")
        postgres.kill(pair.old)
    finished = await pair.rejoin()
    assert finished.field("method") == ("rewind" if case == "interrupted" else "copy")
    if case != "interrupted":
        assert list(Path(finished.field("kept")).glob("backup_label*"))  # noqa: ASYNC240


@pytest.mark.campaign
async def test_options_of_an_inspection_do_not_keep_the_node_from_streaming(pair):
    old = pair.old
    pair.diverge()
    postgres.kill(old)
    await fence(old)
    pair.promote()
    remove_lock_files(old)
    pg_ctl = [old.binaries.directory / "pg_ctl", "-w", "-D", old.data_dir, "-l", old.log]
    options = "-c listen_addresses='' -c primary_conninfo='' -c restore_command=''"
    postgres.run([*old.become, *pg_ctl, "-o", options, "start"])
    postgres.stop(old)
    await pair.rejoin()
    emptied = "select name from pg_settings where source = 'command line' and setting = '';"
    assert postgres.sql(old, emptied) == ""


@pytest.mark.campaign
async def test_failed_crash_recovery_names_the_command_that_works(pair):
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    for segment in (pair.old.data_dir / "pg_wal").glob("0" * 7 + "*"):
        segment.write_bytes(bytes(segment.stat().st_size))
    await pair.start()
    rejoin = Rejoin(NodeName("pg1"), NodeName("pg2"), Epoch(7), begun=True)
    attempt = Attempt(effect_context(pair.new, pair.old), rejoin.node, "")
    failure = _host_failure(attempt, rejoin, await pair.wait_until_finished()).result
    assert failure.advice.endswith("failoverd rebuild pg1"), failure


def kept_directories(server):
    return sorted(path.name for path in (server.directory / "data.failoverd").glob("old-*"))


async def copy_again(pair, **arguments):
    await pair.start("copy", **arguments)
    state = await pair.wait_until_finished()
    assert state.field("phase") == "started", state.run.output
    postgres.wait_until_streaming(pair.new, pair.old)
    return Path((await pair.old_host().act("rejoin_finish")).field("kept"))


@pytest.mark.campaign
@pytest.mark.timeout(400)
async def test_standby_that_keeps_falling_behind_keeps_only_its_latest_old_data(pair):
    pair.diverge()
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    with_commits = await copy_again(pair, behind="yes")  # The host does not rely on the daemon.
    inspected = await copy_again(pair, behind="yes")
    (inspected / "postmaster.opts").touch()
    outdated = await copy_again(pair, behind="yes")
    (outdated / "mark").touch()
    latest = await copy_again(pair, behind="yes")
    assert kept_directories(pair.old) == [with_commits.name, inspected.name, latest.name]
    assert not (latest / "mark").exists()


@pytest.mark.campaign
@pytest.mark.timeout(400)
@pytest.mark.parametrize("is_overtaken", [True, False])
async def test_rebuild_uses_the_copy_of_a_rejoin_that_it_could_not_cancel(pair, is_overtaken):
    postgres.kill(pair.old)
    await fence(pair.old)
    pair.promote()
    await pair.start("copy")
    await pair.wait_until_finished()
    if is_overtaken:
        (pair.old.directory / "data.failoverd" / "cancel").touch()
    await copy_again(pair, request="5")
    assert len(kept_directories(pair.old)) == (1 if is_overtaken else 2)
