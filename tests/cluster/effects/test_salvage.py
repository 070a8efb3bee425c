"""Copying a dead primary's WAL to a standby. Incomplete data never gets a segment's name."""

import itertools
import shutil
from dataclasses import replace

import pytest

from failoverd.core.state.results import NotSalvaged, Salvaged
from failoverd.demo import postgres
from failoverd.host_program.program import program
from failoverd.transport import host as transport
from tests.cluster.harness import servers
from tests.cluster.harness.salvage import (
    MEGABYTE,
    Scene,
    TamperingHost,
    control,
    flushed,
    hold_back,
    local,
    received,
    rows,
    scene,
    with_segments_of,
    write,
)

pytestmark = pytest.mark.long


async def lag_and_salvage(s: Scene, megabytes: float) -> Salvaged:
    return await salvage_and_promote(s.lag(megabytes))


async def salvage_and_promote(s: Scene) -> Salvaged:
    position = await s.freeze()
    assert rows(s.standby) < s.wanted
    result = await s.salvage(position)
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert_nothing_lost(s, result)
    return result


def assert_nothing_lost(s: Scene, result: Salvaged) -> None:
    """Promote, then check the row count and that the timeline forks at the end of the old WAL."""
    assert s.promoted() == s.wanted
    assert s.switch_point() == result.end.end


LAGS = {
    "archived": 40, "blind": 40, "whole": 40, "resumed": 40, "cut": 3, "wrong": 3, "packed": 3,
    "unpacked": 3, "unsent": 3, "before": 3, "page": 0.4, "free": 0.4, "late": 0, "ahead": 0,
}  # fmt: skip
"""One standby per test, with its lag in megabytes, in descending order."""


@pytest.fixture(scope="module")
def dead(installations):
    """Provide a crashed primary with lagging standbys. Tests must leave the primary unchanged."""
    installation = installations(servers.binaries_by_major()[0])
    with (
        servers.cluster(installation, *LAGS, autovacuum="off", **servers.RETRIES_SOON) as cluster,
        servers.short_directory() as archive,
    ):
        write(cluster.pg1)
        for standby in cluster.standbys.values():
            wait_until_caught_up(cluster.pg1, standby)
        steps = sorted(set(LAGS.values()), reverse=True)
        for lag, less in itertools.pairwise(steps):
            if lag == LAGS["page"]:
                to_the_middle_of_a_segment(cluster)
            for name in (name for name in LAGS if LAGS[name] == lag):
                hold_back(cluster[name])
            write(cluster.pg1, lag - less)
            if lag == LAGS["archived"]:
                make_archive_only(archive, cluster["archived"], cluster.pg1)
        for name in ("late", "ahead"):
            wait_until_caught_up(cluster.pg1, cluster[name])
        wanted = Scene(cluster.pg1, cluster["late"]).crash().wanted
        yield {
            name: Scene(cluster.pg1, cluster[name], (cluster["ahead"],), wanted=wanted)
            for name in LAGS
        }


def wait_until_caught_up(primary, standby):
    servers.wait_until(lambda: received(standby) >= flushed(primary), "the standby has caught up")


def make_archive_only(archive, standby, primary):
    """Move the standby's WAL segments to an archive that it reads with restore_command."""
    archive.chmod(0o777)
    oldest = control(standby, "Latest checkpoint's REDO WAL file")
    latest = f"{1:08X}{0:08X}{received(standby).bytes // (16 * MEGABYTE):08X}"
    postgres.sql(standby, f"alter system set restore_command = 'cp {archive}/%f %p';")
    postgres.sql(primary, "select pg_switch_wal();")
    for file in segments(primary):
        if oldest <= file.name <= latest:
            shutil.copy(file, archive / file.name)
            (archive / file.name).chmod(0o644)
    postgres.stop(standby)
    for file in segments(standby):
        file.unlink()
    servers.start(standby)


def segments(server):
    files = sorted((server.data_dir / "pg_wal").iterdir())
    return [file for file in files if len(file.name) == 24]


def to_the_middle_of_a_segment(cluster):
    while not 1 < flushed(cluster.pg1).bytes / MEGABYTE % 16 < 14:
        write(cluster.pg1, 1)
    wait_until_caught_up(cluster.pg1, cluster["page"])


async def test_standby_in_the_same_segment_gets_only_the_missing_pages(dead):
    segment = received(dead["page"].standby).bytes // (16 * MEGABYTE)
    result = await salvage_and_promote(dead["page"])
    assert result.end.end.bytes // (16 * MEGABYTE) == segment
    assert result.carried_bytes < 1024 * 1024
    assert "copied from pg1" in result.evidence.sentence


@pytest.mark.campaign
async def test_large_lag_is_copied_by_segment_and_complete_segments_are_marked_done(dead):
    s = dead["whole"]
    with servers.foreign_history_file(s.standby):
        position = await s.freeze()
        result = await s.salvage(position)
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert result.carried_bytes > 40 * 1024 * 1024
    status = s.standby.data_dir / "pg_wal" / "archive_status"
    first, last = (at.bytes // (16 * MEGABYTE) for at in (position, result.end.end))
    whole = {f"{1:08X}{0:08X}{number:08X}" for number in range(first, last)}
    assert {name for name in whole if (status / f"{name}.done").exists()} == whole
    assert not (status / f"{1:08X}{0:08X}{last:08X}.done").exists(), "the last segment is partial"
    assert_nothing_lost(s, result)


async def test_wal_is_compressed_with_a_program_that_both_hosts_have(dead):
    s = dead["packed"]
    s.hosts["packed"] = host = TamperingHost(local("packed"), packers="gzip")
    result = await salvage_and_promote(s)
    assert 1024 < host.passed < result.carried_bytes / 4


@pytest.mark.campaign
async def test_wal_is_sent_uncompressed_without_a_common_compression_program(dead):
    s = dead["unpacked"]
    s.hosts = {name: TamperingHost(local(name), packers="none") for name in ("pg1", "unpacked")}
    result = await salvage_and_promote(s)
    assert s.hosts["unpacked"].passed > result.carried_bytes


async def test_wal_is_sent_uncompressed_if_compression_fails_on_the_old_primary(dead, monkeypatch):
    s = dead["unsent"]
    s.hosts = {name: TamperingHost(local(name), packers="gzip") for name in ("pg1", "unsent")}
    text = b"gzip -1 -c"
    assert program({"verb": "wal_send"}).count(text) == 1
    monkeypatch.setattr(
        transport, "program", lambda sent: program(sent).replace(text, b"cannot_load_its_library")
    )
    result = await salvage_and_promote(s)
    assert s.hosts["unsent"].passed > result.carried_bytes


async def test_nothing_is_copied_if_the_standby_has_all_wal(dead):
    s = dead["late"]
    position = await s.freeze()
    result = await s.salvage(position)
    assert isinstance(result, Salvaged)
    assert (result.carried_bytes == 0) is (position >= result.end.end)
    assert s.promoted() == s.wanted


async def test_standby_frozen_for_another_epoch_accepts_no_wal(dead):
    s = dead["free"]
    position = await s.freeze()
    before = sorted((s.standby.data_dir / "pg_wal").iterdir())
    result = await s.salvage(position, epoch=8)
    assert isinstance(result, NotSalvaged)
    assert "not detached for incident 8" in result.evidence.sentence
    assert result.end is not None, "the size of the loss must still be known"
    assert sorted((s.standby.data_dir / "pg_wal").iterdir()) == before


# Different server configurations and WAL positions.


@pytest.mark.parametrize("megabytes", [1, pytest.param(64, marks=pytest.mark.campaign)])
@pytest.mark.campaign
async def test_salvage_with_non_default_segment_size(installation, work_dir, running, megabytes):
    s = scene(with_segments_of(megabytes, installation, work_dir), work_dir, running)
    result = await lag_and_salvage(s, 3)
    assert result.carried_bytes > 3 * 1024 * 1024


@pytest.mark.campaign
async def test_salvage_with_wal_compression(installation, work_dir, running):
    s = scene(installation, work_dir, running, wal_compression="on")
    await lag_and_salvage(s, 5)


@pytest.mark.campaign
async def test_salvage_across_a_segment_switch(installation, work_dir, running):
    """After pg_switch_wal, the rest of the segment holds no records, only old data or zeros."""
    s = scene(installation, work_dir, running)
    hold_back(s.standby)
    write(s.primary)
    postgres.sql(s.primary, "select pg_switch_wal();")
    write(s.primary)
    s.crash()
    result = await s.salvage(await s.freeze())
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert_nothing_lost(s, result)


async def test_salvage_of_wal_that_ends_on_a_page_boundary(installation, work_dir, running):
    s = scene(installation, work_dir, running)
    hold_back(s.standby)
    write(s.primary)
    s.wanted = rows(s.primary)  # count now, because the first read of a page writes to it
    servers.suspend_background_writers(s.primary)
    end_at_page(s.primary)
    postgres.kill(s.primary)
    result = await s.salvage(await s.freeze())
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert result.end.end.bytes % 8192 == 0
    assert_nothing_lost(s, result)


def end_at_page(server):
    """Commit so that the WAL ends exactly on a page boundary."""
    for _ in range(40):
        before = flushed(server).bytes
        postgres.sql(server, message(1000))
        overhead = flushed(server).bytes - before - 1000
        left = 8192 - flushed(server).bytes % 8192
        if left > overhead + 64:
            postgres.sql(server, message((left - overhead) // 8 * 8))
        if flushed(server).bytes % 8192 == 0:
            return
    raise AssertionError("no commit ended with a page")


def message(size):
    return f"select pg_logical_emit_message(true, 'fill', repeat('x', {size}));"


@pytest.mark.campaign
async def test_salvage_into_recycled_segments_with_old_content(installation, work_dir, running):
    s = scene(
        installation,
        work_dir,
        running,
        min_wal_size="96MB",
        max_wal_size="96MB",
        wal_keep_size="96MB",
    )
    for _ in range(3):
        write(s.primary, 20)
        postgres.sql(s.primary, "checkpoint;")
        servers.wait_until(
            lambda: received(s.standby) >= flushed(s.primary), "the standby has caught up"
        )
        postgres.sql(s.standby, "checkpoint;")
    await lag_and_salvage(s, 30)


@pytest.mark.campaign
async def test_salvage_with_a_table_in_another_tablespace(installation, work_dir, running):
    s = scene(installation, work_dir, running, allow_in_place_tablespaces="on")
    postgres.sql(
        s.primary, "set allow_in_place_tablespaces = on; create tablespace far location '';"
    )
    postgres.sql(s.primary, "alter table t set tablespace far;")
    await lag_and_salvage(s, 3)


async def test_salvage_to_a_standby_that_only_reads_an_archive(dead):
    await salvage_and_promote(dead["archived"])


async def test_salvage_on_a_timeline_that_began_in_the_current_segment(
    installation, work_dir, running
):
    s = scene(installation, work_dir, running, "pg2", "pg3")
    third = s.others[0]
    first = s.primary
    postgres.kill(first)
    postgres.sql(s.standby, "select pg_promote();")
    servers.wait_until(lambda: not servers.in_recovery(s.standby), "pg2 takes writes")
    conninfo = postgres.sql(third, "show primary_conninfo;")
    moved = conninfo.replace(f"port={first.port}", f"port={s.standby.port}")
    postgres.sql(
        third, f"alter system set primary_conninfo = '{moved.replace(chr(39), chr(39) * 2)}';"
    )
    postgres.sql(third, "select pg_reload_conf();")
    postgres.wait_until_streaming(s.standby, third)
    later = Scene(s.standby, third, timeline=2)
    write(later.primary)
    servers.wait_until(lambda: received(third) >= flushed(later.primary), "pg3 follows")
    await lag_and_salvage(later, 0.4)


async def test_most_advanced_standby_is_the_source_if_the_primary_disk_is_unreadable(dead):
    s = dead["blind"]
    wal = s.primary.data_dir / "pg_wal"
    await s.freeze(s.others[0])
    position = await s.freeze()
    wal.rename(wal.with_name("unreadable"))
    try:
        unreadable = await s.salvage(position)
        assert isinstance(unreadable, NotSalvaged)
        assert unreadable.end is None
        result = await s.salvage(position, s.others[0])
    finally:
        wal.with_name("unreadable").rename(wal)
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert_nothing_lost(s, result)


# Failures during the transfer.


def cut_off_after(count):
    async def tamper(blocks):
        passed = 0
        async for block in blocks:
            passed += len(block)
            if passed > count:
                return
            yield block

    return tamper


async def one_bit_wrong(blocks):
    first = True
    async for block in blocks:
        yield bytes([block[0] ^ 1]) + block[1:] if first else block
        first = False


@pytest.mark.parametrize(
    ("name", "tamper", "why"),
    [
        ("cut", cut_off_after(1000), "bytes were received and written"),
        ("wrong", one_bit_wrong, "checksum of the received WAL does not match"),
    ],
    ids=["cut off", "one bit wrong"],
)
@pytest.mark.campaign
async def test_truncated_or_corrupt_transfer_leaves_the_standby_unchanged(dead, name, tamper, why):
    s = dead[name]
    position = await s.freeze()
    before = whole_segments(s.standby)
    s.hosts[name] = TamperingHost(local(name), tamper)
    result = await s.salvage(position)
    assert isinstance(result, NotSalvaged)
    assert why in result.evidence.sentence
    assert result.may_retry
    assert result.end is not None, "the loss is known"
    assert whole_segments(s.standby) == before
    del s.hosts[name]
    result = await s.salvage(position)
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert_nothing_lost(s, result)


@pytest.mark.campaign
async def test_retry_after_interruption_resumes_after_the_received_wal(dead):
    s = dead["resumed"]
    position = await s.freeze()
    s.hosts["resumed"] = TamperingHost(local("resumed"), cut_off_after(2 * MEGABYTE))
    cut = await s.salvage(position)
    assert isinstance(cut, NotSalvaged)
    del s.hosts["resumed"]
    result = await s.salvage(position)
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert result.carried_bytes < result.end.end - position - 1024 * 1024
    assert_nothing_lost(s, result)


@pytest.mark.campaign
async def test_slow_salvage_stops_at_its_time_limit(installation, work_dir, running):
    s = scene(installation, work_dir, running)
    s.lag(40)
    s.limits = replace(s.limits, salvage_s=4.0, salvage_bytes_s=256 * 1024)
    position = await s.freeze()
    began = servers.monotonic()
    result = await s.salvage(position)
    assert isinstance(result, NotSalvaged)
    assert servers.monotonic() - began < 30
    assert (result.end is not None, result.timed_out, result.may_retry) == (True, True, False)


def whole_segments(server):
    return {
        file.name: file.read_bytes()
        for file in (server.data_dir / "pg_wal").iterdir()
        if file.is_file()
    }


def wait_until_segment_removed(standby, position):
    """Force restartpoints until the segment is removed, as happens during a long salvage."""
    name = f"{1:08X}{0:08X}{position.bytes // MEGABYTE:08X}"

    def removed():
        postgres.sql(standby, "checkpoint;")
        return not (standby.data_dir / "pg_wal" / name).exists()

    servers.wait_until(removed, "the segment in which it stood is gone")


@pytest.mark.campaign
async def test_retry_skips_segments_that_the_standby_has_replayed_and_removed(
    installation, work_dir, running
):
    s = scene(with_segments_of(1, installation, work_dir), work_dir, running, wal_keep_size="64MB")
    postgres.sql(s.standby, "alter system set wal_keep_size = 0;")
    hold_back(s.standby)
    write(s.primary, 3)
    postgres.sql(s.primary, "checkpoint;")
    write(s.primary, 12)
    position = await s.crash().freeze()
    s.hosts["pg2"] = TamperingHost(local("pg2"), cut_off_after(MEGABYTE))
    assert isinstance(await s.salvage(position), NotSalvaged)
    wait_until_segment_removed(s.standby, position)
    del s.hosts["pg2"]
    result = await s.salvage(position)
    assert isinstance(result, Salvaged), result.evidence.sentence
    assert result.carried_bytes < result.end.end - position - 3 * MEGABYTE
    assert_nothing_lost(s, result)


async def test_salvage_fails_if_someone_has_begun_to_promote_the_standby(
    installation, work_dir, running
):
    s = scene(installation, work_dir, running)
    # After its last record, the server looks for a free timeline while it is still in recovery.
    hold = "touch is_ending; until [ -e may_end ]; do sleep 0.1; done"
    restore = f'if grep -q "redo d[o]ne" {s.standby.log}; then {hold}; fi; false'
    postgres.sql(s.standby, f"alter system set restore_command = '{restore}';")
    position, is_ending = await s.lag(0.4).freeze(), s.standby.data_dir / "is_ending"
    postgres.sql(s.standby, "select pg_promote(false);")
    servers.wait_until(is_ending.exists, "the recovery is ending")
    result = await s.salvage(position)
    is_ending.rename(is_ending.with_name("may_end"))
    servers.wait_until(lambda: not servers.in_recovery(s.standby), "the promotion has ended")
    assert rows(s.standby) < s.wanted
    assert isinstance(result, NotSalvaged)
