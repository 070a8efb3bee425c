"""Finding the exact end of a real server's WAL, whatever data follows it."""

import os
import shutil
import subprocess
from dataclasses import dataclass

import pytest

from failoverd.core.facts.values import Lsn
from failoverd.demo import postgres
from failoverd.demo.postgres import Server
from tests.cluster.harness import servers
from tests.cluster.harness.servers import Installation, host_client

pytestmark = pytest.mark.long


def lsn(server, function="pg_current_wal_flush_lsn"):
    return Lsn.parse(postgres.sql(server, f"select {function}();"))


def write(server, rows=1000):
    """Insert and commit rows, so that their WAL is flushed on return."""
    postgres.sql(
        server,
        "create table if not exists t (a bigint, b text);"
        f" insert into t select n, repeat('x', 100) from generate_series(1, {rows}) n;",
    )


async def wal_end(server, start, timeline=1, **arguments):
    facts = await host_client(server).facts()
    return await host_client(server).call(
        "wal_end",
        system_identifier=facts.system_identifier,
        start=str(start),
        timeline=str(timeline),
        **{"seconds": "20", **arguments},
    )


async def end_of(server, start, timeline=1):
    answer = await wal_end(server, start, timeline)
    assert answer.done, answer.run.output
    return Lsn.parse(answer.field("wal_end"))


@dataclass(frozen=True)
class Crashed:
    """The data directory of a crashed server whose WAL ends with its last commit."""

    installation: Installation
    left: Server
    start: Lsn
    end: Lsn

    def copy(self, work_dir):
        server = self.installation.server("copy", work_dir)
        subprocess.run(["cp", "-a", self.left.data_dir, server.data_dir], check=True, timeout=60)
        (server.data_dir / "postmaster.pid").unlink(missing_ok=True)
        postgres.write_settings(server)
        return server


def crash(installation, place):
    server = servers.start_primary(installation, place, f"crashed{installation.binaries.major}")
    write(server)
    servers.suspend_background_writers(server)
    start = lsn(server)
    write(server)
    end = lsn(server)
    postgres.kill(server)
    return Crashed(installation, server, start, end)


@pytest.fixture(scope="module")
def crashes(installations):
    """Return a function that creates and caches one crashed server per major version."""
    by_major = {}
    with servers.short_directory() as place:

        def crash_of(binaries):
            if binaries.major not in by_major:
                by_major[binaries.major] = crash(installations(binaries), place)
            return by_major[binaries.major]

        yield crash_of


@pytest.fixture
def crashed(crashes, work_dir):
    original = crashes(servers.binaries_by_major()[-1])
    return original.copy(work_dir), original.start, original.end


@pytest.fixture(params=servers.each_major())
def crashed_each(request, crashes, work_dir, running):
    original = crashes(request.param)
    return running(original.copy(work_dir)), original.start, original.end


async def test_wal_ends_at_the_flush_position_of_the_last_commit(crashed_each):
    server, start, end = crashed_each
    answer = await wal_end(server, start)
    assert answer.done, answer.run.output
    assert Lsn.parse(answer.field("wal_end")) == end
    assert start < Lsn.parse(answer.field("last_record")) < end


async def test_end_is_the_same_from_any_start_position(crashed):
    server, start, end = crashed
    for position in (start, end, Lsn(end.bytes - 1), Lsn(end.bytes - 100_000), Lsn(0x1000028)):
        assert await end_of(server, position) == end, position


async def test_start_position_beyond_the_end_finds_the_end(crashed):
    server, _, end = crashed
    assert await end_of(server, Lsn(end.bytes + 1000)) == end


async def test_end_matches_the_end_of_crash_recovery(crashed_each):
    server, start, end = crashed_each
    found_end = await end_of(server, start)
    servers.start(server)
    redone = postgres.sql(server, "select redo_lsn from pg_control_checkpoint();")
    # The checkpoint at the end of recovery is the first record after it.
    assert Lsn.parse(redone) == found_end == end


def corrupt(server, at, junk):
    """Overwrite the WAL at byte position `at` with `junk`."""
    segment = 16 * 1024 * 1024
    file = server.data_dir / "pg_wal" / f"{1:08X}{0:08X}{at // segment:08X}"
    with file.open("r+b") as stream:
        stream.seek(at % segment)
        stream.write(junk)


async def test_wal_ends_before_a_torn_record(crashed):
    server, start, end = crashed
    answer = await wal_end(server, start)
    last = Lsn.parse(answer.field("last_record"))
    corrupt(server, last.bytes + 24, b"\xff" * 4)
    torn = await end_of(server, start)
    assert torn == last
    assert torn < end


@pytest.mark.parametrize("junk", [b"\0", b"\xff", b"\x36"], ids=["zeros", "ones", "digits"])
async def test_garbage_after_the_end_is_ignored(crashed, junk):
    server, start, end = crashed
    corrupt(server, end.bytes, junk * 4000)
    assert await end_of(server, start) == end


async def test_old_content_of_recycled_segments_is_ignored(crashed):
    server, start, end = crashed
    wal = server.data_dir / "pg_wal"
    old = wal / f"{1:08X}{0:08X}{1:08X}"
    # Fill the rest of this segment and the next two with old WAL.
    corrupt(server, end.bytes, old.read_bytes()[end.bytes % (1 << 24) :])
    for number in (end.bytes // (1 << 24) + 1, end.bytes // (1 << 24) + 2):
        shutil.copy(old, wal / f"{1:08X}{0:08X}{number:08X}")
    assert await end_of(server, start) == end


async def test_preallocated_empty_segments_are_ignored(crashed):
    server, start, end = crashed
    wal = server.data_dir / "pg_wal"
    for number in range(end.bytes // (1 << 24) + 1, end.bytes // (1 << 24) + 4):
        (wal / f"{1:08X}{0:08X}{number:08X}").write_bytes(bytes(1 << 24))
    assert await end_of(server, start) == end


async def test_finding_the_end_changes_no_files(crashed):
    server, start, _ = crashed

    def everything():
        return {
            str(f): (f.stat().st_mtime_ns, f.stat().st_size) for f in server.data_dir.rglob("*")
        }

    before = everything()
    await end_of(server, start)
    assert everything() == before


async def test_wal_end_after_a_large_logical_message_is_found_quickly(primary):
    """pg_waldump prints the message on one line, which a shell would take minutes to search.

    That line is read if the next record is incomplete, as after the disk has filled up.
    """
    servers.suspend_background_writers(primary)
    emit = "select pg_logical_emit_message(false, 'test', repeat('x', 1 << 20));"
    start = lsn(primary)
    end, _ = map(Lsn.parse, postgres.sql(primary, emit * 2).split())
    write(primary, 1)
    segment = postgres.sql(primary, f"select pg_walfile_name('{end}');")
    postgres.kill(primary)
    os.truncate(primary.data_dir / "pg_wal" / segment, (end.bytes % (16 << 20) // 8192 + 9) * 8192)
    answer = await wal_end(primary, start)
    assert answer.done, answer.run.output
    assert Lsn.parse(answer.field("wal_end")) == end
    assert answer.run.duration_s < 10


@pytest.fixture(params=servers.each_major())
def filled(request, installations, work_dir, running):
    """Provide a server whose last record continues in a segment that could not be created."""
    server = running(servers.start_primary(installations(request.param), work_dir))
    write(server)
    servers.suspend_background_writers(server)
    start = lsn(server)
    emit = "select pg_logical_emit_message(false, 'test', repeat('x', 300000));"
    ends = [Lsn.parse(word) for word in postgres.sql(server, emit * 60).split()]
    write(server, 1)
    postgres.kill(server)
    segment = start.bytes >> 24
    for file in (server.data_dir / "pg_wal").glob("0" * 7 + "1" + "?" * 16):
        if int(file.name[8:], 16) > segment:
            file.unlink()
    return server, start, max(end for end in ends if end.bytes >> 24 == segment)


async def test_end_of_a_full_last_segment_is_found_without_printing_all_of_it(filled):
    server, start, end = filled
    printed = server.directory / "printed"
    script = f'"$real" "$@" >>{printed}.new; status=$?; tee -a {printed} <{printed}.new'
    script += f"; rm {printed}.new; exit $status"
    bin_dir = servers.programs_with_stand_in(server, "pg_waldump", script)
    answer = await wal_end(server, start, bin_dir=bin_dir)
    assert answer.field("wal_end") == str(end), answer.run.output
    assert printed.read_text().count("\n") < 10


@pytest.mark.campaign
async def test_output_that_a_timeout_cut_short_is_not_taken_for_the_end(filled):
    server, start, _ = filled
    script = (
        'case $* in *" -r "* | *" -n "*) exec "$real" "$@" ;; esac; "$real" -n 1 "$@"; sleep 30'
    )
    bin_dir = servers.programs_with_stand_in(server, "pg_waldump", script)
    answer = await wal_end(server, start, bin_dir=bin_dir, seconds="2")
    assert (answer.field("verdict"), answer.field("wal_end")) == ("unread", "")
