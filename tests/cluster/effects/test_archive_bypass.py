"""A faulty archive does not stall a promotion or a repoint, and what it holds is not ignored."""

import os
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.config.models import Replication
from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.core.policy import StepLimits
from failoverd.core.readiness.end_to_end import Reach
from failoverd.core.state.effects import (
    PreparePrimary,
    Promote,
    ReadSettings,
    Repoint,
    Restart,
    StopAndStart,
    Thaw,
)
from failoverd.core.state.results import Promoted, Restarted
from failoverd.demo import postgres
from failoverd.effects.archive_bypass import bypass_archive
from failoverd.effects.attempt import Attempt
from failoverd.effects.perform import perform
from failoverd.effects.wal_on_disk import wal_on_disk
from failoverd.text import sql_literal
from tests.cluster.harness import servers
from tests.cluster.harness.effect_context import effect_context
from tests.lab.harness.hosts.majors import programs_of_conda
from tests.support.builders import PG1, PG2, dead, healthy, proof, view

pytestmark = [pytest.mark.campaign, pytest.mark.timeout(200)]

EPOCH = Epoch(7)
HANGS = 600
SECRET = "hunter2"
FOREIGN_HISTORY = "1\t0/1000000\ta restored test server\n"


class Pair:
    """A primary and a standby that share an archive, whose restore_command can be slowed down."""

    def __init__(self, cluster, archive):
        self.pg1, self.pg2, self.archive = cluster.pg1, cluster["pg2"], archive
        self.host = servers.host_client(self.pg2)
        self.context = effect_context(self.pg1, self.pg2)

    def delay(self, seconds):
        (self.archive / "delay").write_text(str(seconds))

    def has_prefix(self):
        return "PG_VERSION" in (self.pg2.data_dir / "postgresql.auto.conf").read_text()

    def write_segment(self, table):
        postgres.sql(self.pg1, f"create table {table} as select 1;")
        return postgres.sql(self.pg1, "select pg_walfile_name(pg_switch_wal());")

    def wait_for_replay(self):
        end = postgres.sql(self.pg1, "select pg_current_wal_flush_lsn();")
        query = f"select pg_last_wal_replay_lsn() >= '{end}';"
        servers.wait_until(lambda: postgres.sql(self.pg2, query) == "t", "pg2 to replay")

    async def promote(self, after_freeze=lambda: None, **evidence):
        postgres.kill(self.pg1)
        position = Lsn.parse((await self.host.act("freeze")).field("position"))
        after_freeze()
        fenced = replace(proof(self.context.monotonic()), epoch=EPOCH)
        effect = Promote(PG2, fenced, position, EPOCH, **evidence)
        result = await perform(effect, self.context)
        assert isinstance(result, Promoted), result
        return result.evidence.sentence


@pytest.fixture(params=["13", "newest"])
def pair(request, installations):
    binaries = servers.binaries_by_major()[0]
    if request.param == "13":  # It cannot reload restore_command.
        binaries = postgres.Binaries(programs_of_conda(13) / "bin", "13.0")
    with servers.short_directory() as archive:
        archive.chmod(0o777)
        (archive / "delay").write_text("0")
        settings = {
            "archive_mode": "on",
            "archive_command": f"test ! -f {archive}/full -a ! -f {archive}/%f && cp %p {archive}",
            "restore_command": f"sleep $(cat {archive}/delay); KEY={SECRET} cp {archive}/%f %p",
        }
        with servers.cluster(installations(binaries), "pg2", **settings) as cluster:
            yield Pair(cluster, archive)
            assert SECRET not in cluster["pg2"].log.read_text(errors="replace")


async def test_promotion_with_hanging_archive_avoids_the_timeline_that_a_probe_saw(pair):
    (pair.archive / "00000002.history").write_text(FOREIGN_HISTORY)
    assert (await pair.host.call("readiness")).field("archive_timeline") == "2"
    pair.delay(HANGS)
    assert (await pair.host.call("readiness")).field("restore_command_ends") == "124"
    assert "with a restart" in await pair.promote(has_all_wal=True)
    assert postgres.sql(pair.pg2, "select pg_walfile_name(pg_current_wal_lsn());")[7] == "3"
    servers.wait_until(lambda: not pair.has_prefix(), "the prefix to be removed")
    assert "restore_command" not in (pair.pg2.data_dir / "postgresql.auto.conf").read_text()


@pytest.mark.parametrize("is_guaranteed", [False, True])
async def test_commits_that_only_a_slow_archive_has_are_replayed(pair, is_guaranteed):
    sender = int(postgres.sql(pair.pg1, "select pid from pg_stat_replication;"))
    os.kill(sender, signal.SIGSTOP)
    segments = [pair.write_segment(table) for table in ("first", "second", "third")]
    last = "select last_archived_wal from pg_stat_archiver;"
    servers.wait_until(lambda: postgres.sql(pair.pg1, last) == segments[-1], "archiving")
    pair.delay(2)
    await pair.promote(is_guaranteed=is_guaranteed)
    assert postgres.sql(pair.pg2, "table third;") == "1"


@pytest.mark.parametrize("pair", ["newest"], indirect=True)
async def test_backlog_is_replayed_without_a_short_wait_for_each_segment(pair):
    postgres.sql(pair.pg2, "select pg_wal_replay_pause();")
    for number in range(12):
        pair.write_segment(f"table{number}")
    end = postgres.sql(pair.pg1, "create table latest (); select pg_current_wal_flush_lsn();")
    received = f"select pg_last_wal_receive_lsn() >= '{end}';"
    servers.wait_until(lambda: postgres.sql(pair.pg2, received) == "t", "pg2 to receive")
    pair.delay(0.6)
    assert (await pair.promote(has_all_wal=True)).endswith("was bypassed")
    assert postgres.sql(pair.pg2, "select count(*) from latest;") == "0"


@pytest.mark.parametrize("size_bytes", [0, 8192])
async def test_truncated_copy_of_the_last_segment_does_not_abort_the_promotion(pair, size_bytes):
    name = postgres.sql(
        pair.pg1, "create table first as select 1; select pg_walfile_name(pg_current_wal_lsn());"
    )
    pair.wait_for_replay()
    (pair.archive / name).write_bytes(bytes(size_bytes))
    assert f"truncated {name}" in await pair.promote(has_all_wal=False)
    assert postgres.sql(pair.pg2, "table first;") == "1"
    servers.wait_until(lambda: not pair.has_prefix(), "the prefix to be removed")


@pytest.mark.parametrize("pair", ["newest"], indirect=True)
async def test_completed_promotion_does_not_wait_for_our_own_call_of_the_archive(pair):
    command = "case %p in *history) ;; *tried*) sleep 60 ;; *XLOG) sleep 3 ;; esac; false"
    postgres.sql(pair.pg2, f"alter system set restore_command = '{command}';")
    began_at = pair.context.monotonic()
    await pair.promote(has_all_wal=False)
    assert pair.context.monotonic() - began_at < 40


async def test_archive_that_may_have_more_wal_is_given_up_after_the_limit_and_reported(pair):
    pair.delay(HANGS)
    pair.context = replace(pair.context, limits=StepLimits(salvage_s=2))
    assert "may hold later commits" in await pair.promote(has_all_wal=False)


async def test_repointed_standby_streams_although_its_archive_hangs(pair):
    postgres.sql(pair.pg1, "create table first ();")
    pair.delay(HANGS)
    postgres.sql(pair.pg1, "select pg_terminate_backend(pid) from pg_stat_replication;")
    result = await perform(Repoint(PG2, PG1, EPOCH, None, attempt=1), pair.context)
    assert "bypassed" in result.evidence.sentence
    postgres.wait_until_streaming(pair.pg1, pair.pg2)
    servers.wait_until(lambda: not pair.has_prefix(), "the prefix to be removed")


def kill_lock_holders(pair):
    for descriptor in Path("/proc").glob("[0-9]*/fd/7"):
        if os.path.realpath(descriptor) == str(pair.pg2.data_dir / "PG_VERSION"):
            os.kill(int(descriptor.parts[2]), signal.SIGKILL)


async def test_own_command_works_and_is_restored_after_the_bypass_is_killed(pair):
    command = postgres.sql(pair.pg2, "show restore_command;") + " # it's 100%% \\ mine"
    postgres.sql(pair.pg2, f"alter system set restore_command = {sql_literal(command)};")
    settings = pair.pg2.data_dir / "postgresql.auto.conf"
    line = settings.read_text().splitlines()[-1]
    pair.delay(HANGS)
    await pair.host.act("freeze")
    assert (await bypass_archive(Attempt(pair.context, PG2, "", EPOCH))).done
    pair.delay(0)
    await pair.host.call("readiness")
    assert pair.has_prefix()
    kill_lock_holders(pair)
    pair.write_segment("later")
    restored = "select to_regclass('later');"
    servers.wait_until(lambda: postgres.sql(pair.pg2, restored), "pg2 to use its archive")
    assert pair.has_prefix()
    await pair.host.call("readiness")
    assert not pair.has_prefix()
    assert line in settings.read_text().splitlines()


@pytest.mark.parametrize("gap", [None, Reach.FAILED, Reach.UNVERIFIED])
async def test_wal_that_a_lost_primary_had_not_archived_is_archived_or_reported(pair, gap):
    servers.wait_until((pair.archive / pair.write_segment("first")).exists, "archiving")
    (pair.archive / "full").touch()
    segments = [pair.write_segment(table) for table in ("second", "third")]
    postgres.sql(pair.pg1, "create table fourth ();")
    pair.wait_for_replay()
    await pair.promote(has_all_wal=False)
    (pair.archive / "full").unlink()
    if gap is Reach.FAILED:
        (pair.pg2.data_dir / "pg_wal" / segments[0]).unlink()
    if gap is Reach.UNVERIFIED:
        pair.archive.chmod(0o000)
    result = await perform(PreparePrimary(PG2, EPOCH, ()), pair.context)
    pair.archive.chmod(0o777)
    assert [found.reach for found in pair.context.archive_gaps.values()] == ([gap] if gap else [])
    assert (segments[0] in result.evidence.sentence) == (gap is Reach.FAILED)
    assert bool(result.archive_gap) == bool(gap)
    if gap is None:
        postgres.sql(pair.pg2, "select pg_switch_wal();")
        servers.wait_until(lambda: all((pair.archive / s).exists() for s in segments), "no gap")


@pytest.mark.parametrize("pair", ["newest"], indirect=True)
async def test_search_for_skipped_segments_that_times_out_is_reported(pair, monkeypatch):
    monkeypatch.setattr("failoverd.effects.prepare_primary.LONG_SEARCH_S", 1)
    for table in ("first", "second"):
        done = pair.pg1.data_dir / f"pg_wal/archive_status/{pair.write_segment(table)}.done"
        servers.wait_until(done.exists, "archiving")
    postgres.sql(pair.pg1, "create table third ();")
    pair.wait_for_replay()
    await pair.promote(has_all_wal=False)
    pair.delay(2)
    result = await perform(PreparePrimary(PG2, EPOCH, ()), pair.context)
    assert "did not answer within 1 s" in result.archive_gap


async def test_history_file_that_a_lost_primary_had_not_archived_is_archived(pair):
    done = pair.pg1.data_dir / f"pg_wal/archive_status/{pair.write_segment('first')}.done"
    servers.wait_until(done.exists, "archiving")
    (pair.archive / "full").touch()
    postgres.stop(pair.pg1, "immediate")
    (pair.pg1.data_dir / "recovery.signal").touch()  # This begins timeline 2.
    postgres.pg_ctl(pair.pg1, "start", "-l", pair.pg1.log)
    timeline = "select received_tli from pg_stat_wal_receiver;"
    servers.wait_until(lambda: postgres.sql(pair.pg2, timeline) == "2", "pg2 to follow")
    postgres.sql(pair.pg1, "create table second ();")
    pair.wait_for_replay()
    await pair.promote(has_all_wal=False)
    (pair.archive / "full").unlink()
    result = await perform(PreparePrimary(PG2, EPOCH, ()), pair.context)
    assert not result.archive_gap
    postgres.sql(pair.pg2, "select pg_switch_wal();")
    servers.wait_until((pair.archive / "00000002.history").exists, "the history file", 15)


async def test_unarchived_wal_of_a_stopped_primary_survives_the_first_checkpoint(pair):
    postgres.sql(pair.pg2, "alter system set wal_keep_size = 0;")
    (pair.archive / "full").touch()
    segments = [pair.write_segment(table) for table in ("first", "second")]
    start = postgres.sql(pair.pg1, "create table third (); select pg_current_wal_flush_lsn();")
    pair.wait_for_replay()
    old_host = servers.host_client(pair.pg1)
    stopped = await old_host.act("stop", mode="immediate", start=start, timeline="1", seconds="5")
    pair.context.wal[PG1] = wal_on_disk(stopped, EPOCH)
    replication = Replication(user=postgres.SUPERUSER, sslmode="prefer")
    pair.context.nodes[PG1] = replace(pair.context.nodes[PG1], replication=replication)
    await pair.promote(has_all_wal=True)
    postgres.sql(pair.pg2, "checkpoint;")
    assert all((pair.pg2.data_dir / "pg_wal" / segment).exists() for segment in segments)


async def test_failover_ends_the_bypass_of_a_standby_that_never_got_to_stream(pair):
    pair.wait_for_replay()
    pair.delay(HANGS)
    postgres.sql(pair.pg2, "alter system set primary_slot_name = gone; select pg_reload_conf();")
    postgres.sql(pair.pg1, "select pg_terminate_backend(pid) from pg_stat_replication;")
    while not pair.has_prefix():
        assert (await bypass_archive(Attempt(pair.context, PG2, "", EPOCH))).done
    pair.delay(0)
    done = pair.pg1.data_dir / f"pg_wal/archive_status/{pair.write_segment('archived')}.done"
    servers.wait_until(done.exists, "archiving")
    await pair.promote(has_all_wal=False)
    assert postgres.sql(pair.pg2, "table archived;") == "1"


async def test_takeover_that_the_host_refused_is_repeated(pair, monkeypatch):
    (pair.archive / "full").touch()
    segment = pair.write_segment("first")
    postgres.sql(pair.pg1, "create table second ();")
    pair.wait_for_replay()
    await servers.host_client(pair.pg1).act("stop", mode="immediate")
    await pair.promote(has_all_wal=True)
    act_now, faults = Attempt.act_now, ["no_such_verb"]

    def fail_once(attempt, verb, *limit_s, **extra):
        verb = faults.pop() if verb == "take_over" and faults else verb
        return act_now(attempt, verb, *limit_s, **extra)

    monkeypatch.setattr(Attempt, "act_now", fail_once)
    await perform(PreparePrimary(PG2, EPOCH, ()), pair.context)
    assert (faults, pair.context.archive_gaps) == ([], {})
    assert (pair.pg2.data_dir / f"pg_wal/archive_status/{segment}.ready").exists()


async def test_repeated_takeover_archives_no_file_twice(pair):
    (pair.archive / "full").touch()
    segment = pair.write_segment("first")
    postgres.sql(pair.pg1, "create table second ();")
    pair.wait_for_replay()
    await servers.host_client(pair.pg1).act("stop", mode="immediate")
    await pair.promote(has_all_wal=True)
    (pair.archive / "full").unlink()
    for _ in range(2):
        await perform(PreparePrimary(PG2, EPOCH, ()), pair.context)
        postgres.sql(pair.pg2, "select pg_logical_emit_message(true, '', '');")
        latest = postgres.sql(pair.pg2, "select pg_walfile_name(pg_switch_wal());")
        servers.wait_until((pair.archive / latest).exists, "the archiver to go on")
    assert (pair.archive / segment).exists()


@pytest.mark.parametrize("ending", ["thaw", "repoint", "promotion"])
async def test_slot_that_was_created_for_a_promotion_is_kept_only_by_a_primary(pair, ending):
    postgres.sql(pair.pg2, "select pg_create_physical_replication_slot('own', true);")
    saved = (await perform(ReadSettings(PG2, EPOCH), pair.context)).saved
    await pair.host.act("freeze")
    assert (await pair.host.act("slots", slots="own vault")).done
    if ending == "promotion":
        await pair.promote(has_all_wal=True)
    effect = Repoint(PG2, PG1, EPOCH, saved) if ending == "repoint" else Thaw(PG2, EPOCH, saved)
    await perform(effect, pair.context)
    slots = postgres.sql(pair.pg2, "select slot_name from pg_replication_slots order by 1;")
    assert slots.split() == (["own", "vault"] if ending == "promotion" else ["own"])
    assert not list(pair.pg2.data_dir.glob("pg_replslot/*/failoverd*"))


async def test_synchronous_standby_that_restarts_with_a_hanging_archive_is_promoted_promptly(pair):
    def restart():
        postgres.stop(pair.pg2, "immediate")
        pid_file = pair.pg2.data_dir / "postmaster.pid"
        postgres.pg_ctl(pair.pg2, "start", "-W", "-l", pair.pg2.log)
        servers.wait_until(lambda: pid_file.exists() and "starting" in pid_file.read_text(), "pg2")

    pair.write_segment("first")
    pair.wait_for_replay()
    pair.delay(HANGS)
    pair.context = replace(pair.context, limits=StepLimits(salvage_s=HANGS))
    assert "with a restart" in await pair.promote(restart, is_guaranteed=True)
    assert postgres.sql(pair.pg2, "table first;") == "1"


@pytest.mark.parametrize("has_crashed", [True, False])
async def test_restarted_standby_ignores_a_later_timeline_in_the_archive(pair, has_crashed):
    (pair.archive / "00000002.history").write_text(FOREIGN_HISTORY)
    effect = StopAndStart(PG2, EPOCH, as_primary=False, restart_id=1)
    if has_crashed:
        postgres.kill(pair.pg2)
        effect = Restart(PG2, EPOCH, Timeline(1))
    result = await perform(effect, replace(pair.context, view=view(healthy(), dead())))
    assert isinstance(result, Restarted), result
    postgres.wait_until_streaming(pair.pg1, pair.pg2)
    servers.wait_until(lambda: not pair.has_prefix(), "the prefix to be removed")


async def test_primary_that_was_never_promoted_has_no_gap_to_report(pair):
    assert not (await perform(PreparePrimary(PG1, EPOCH, ()), pair.context)).archive_gap
