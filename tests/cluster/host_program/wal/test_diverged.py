"""Counting the commits that a server wrote after the timeline fork, from its own WAL."""

import asyncio
import dataclasses
import subprocess
from pathlib import Path

import pytest

from failoverd import host_program
from failoverd.core.facts.values import Lsn
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import host_client

pytestmark = pytest.mark.long

CURRENT_SEGMENT = "select pg_walfile_name(pg_current_wal_lsn());"


def split_brain(installation, work_dir, running):
    """Return two primaries of one cluster, by promoting pg2 while pg1 is running."""
    primary = running(servers.start_primary(installation, work_dir, autovacuum="off"))
    postgres.sql(primary, "create table t (n bigint);")
    standby = running(servers.start_standby(installation, work_dir, primary))
    postgres.sql(standby, "select pg_promote();")
    servers.wait_until(lambda: not servers.in_recovery(standby), "pg2 takes writes")
    return primary, standby


@pytest.fixture
def diverged(installation, work_dir, running):
    return split_brain(installation, work_dir, running)


@pytest.fixture(params=servers.each_major())
def diverged_each_major(request, installations, work_dir, running):
    return split_brain(installations(request.param), work_dir, running)


async def client_for(server):
    client = host_client(server)
    identifier = (await client.facts()).system_identifier
    return dataclasses.replace(
        client, arguments={**client.arguments, "system_identifier": identifier, "seconds": "10"}
    )


async def fork_of(server):
    answer = await (await client_for(server)).call("history", timeline="2")
    assert answer.done, answer.run.output
    (parent,) = answer.fields["parent"]
    assert parent.startswith("1 ")
    return parent.removeprefix("1 ")


async def count_while_idle(server, fork):
    """Return the count and the WAL position, retrying if PostgreSQL wrote WAL in the meantime."""
    where = "select pg_current_wal_lsn();"
    for _ in range(10):
        before = postgres.sql(server, where)
        counted = await (await client_for(server)).call("diverged", timeline="1", start=fork)
        if postgres.sql(server, where) == before:
            return counted, before
    raise AssertionError("not within ten counts: one in which nobody wrote")


def commits(server, count):
    for number in range(count):
        postgres.sql(server, f"insert into t values ({number});")


@pytest.mark.sampled(2)
async def test_commits_after_the_fork_are_counted_to_the_end_of_wal(diverged_each_major):
    primary, standby = diverged_each_major
    fork = await fork_of(standby)
    commits(primary, 7)
    commits(standby, 3)
    client = await client_for(primary)
    running, end = await count_while_idle(primary, fork)
    assert (running.field("commits"), running.field("complete")) == ("7", "yes"), running.run
    assert Lsn.parse(running.field("end")) == Lsn.parse(end)
    postgres.sql(primary, "insert into t select generate_series(1, 100000);")
    postgres.sql(primary, "begin; insert into t values (0); rollback;")
    end = postgres.sql(primary, "select pg_current_wal_lsn();")
    postgres.kill(primary)
    dead = await client.call("diverged", timeline="1", start=fork)
    assert (dead.field("commits"), dead.field("complete")) == ("8", "yes"), dead.run
    # Only a final flush after our query can extend past that position.
    assert 0 <= Lsn.parse(dead.field("end")) - Lsn.parse(end) < 8192
    command = dead.field("command")
    assert f"--timeline=1 --start={fork} --rmgr=Transaction" in command
    assert f"--path={primary.data_dir}/pg_wal" in command


@pytest.mark.campaign
async def test_segments_that_were_never_written_do_not_disturb_the_count(diverged_each_major):
    """pg_waldump takes the segment size from the first file that the directory lists."""
    primary, standby = diverged_each_major
    fork = await fork_of(standby)
    commits(primary, 2)
    until = postgres.sql(primary, "select pg_current_wal_lsn();")
    commits(primary, 1)
    postgres.kill(primary)
    wal = primary.data_dir / "pg_wal"
    for number in range(0x10, 0xF0):
        with (wal / f"{1:08X}{0:08X}{number:08X}").open("wb") as segment:
            segment.truncate(16 << 20)
    client = await client_for(primary)
    for bounds, count in (({"until": until}, "2"), ({"start": "0/20000000"}, "0"), ({}, "3")):
        answer = await client.call("diverged", timeline="1", **{"start": fork, **bounds})
        assert (answer.field("commits"), answer.field("complete")) == (count, "yes"), answer.run
    words = answer.field("command").split()
    listing = await asyncio.to_thread(subprocess.run, words, capture_output=True, check=False)
    assert listing.stdout.count(b" COMMIT ") == 3


async def test_server_without_writes_after_the_fork_has_no_commits_to_lose(diverged):
    primary, standby = diverged
    fork = await fork_of(standby)
    postgres.kill(primary)
    answer = await (await client_for(primary)).call("diverged", timeline="1", start=fork)
    assert answer.done
    assert (answer.field("commits"), answer.field("complete")) == ("0", "yes"), answer.run
    assert Lsn.parse(answer.field("end")) - Lsn.parse(fork) < 8192


async def test_transaction_that_is_still_prepared_counts_once(diverged):
    primary, standby = diverged
    fork = await fork_of(standby)
    postgres.sql(primary, "alter system set max_prepared_transactions = 3;")
    postgres.stop(primary)
    postgres.start(primary)
    for name in "abc":
        postgres.sql(primary, f"begin; insert into t values (1); prepare transaction '{name}';")
    postgres.sql(primary, "commit prepared 'a';")
    postgres.sql(primary, "rollback prepared 'b';")
    answer = await (await client_for(primary)).call("diverged", timeline="1", start=fork)
    assert answer.field("commits") == "2", answer.run


async def test_removed_wal_makes_the_count_incomplete(diverged):
    primary, standby = diverged
    fork = await fork_of(standby)
    commits(primary, 2)
    postgres.sql(primary, "select pg_switch_wal();")
    commits(primary, 4)
    postgres.kill(primary)
    client = await client_for(primary)
    segment = Lsn.parse(fork).bytes // (16 * 1024 * 1024)
    (primary.data_dir / "pg_wal" / f"{1:08X}{0:08X}{segment:08X}").unlink()
    answer = await client.call("diverged", timeline="1", start=fork)
    assert (answer.field("commits"), answer.field("complete")) == ("4", "no"), answer.run


@pytest.mark.parametrize("fate", ["zeroed", "zeroed after a crash", "partial"])
@pytest.mark.sampled(3)
async def test_wal_that_must_exist_but_is_not_found_makes_the_count_incomplete(diverged, fate):
    primary, _ = diverged
    commits(primary, 1)  # At its first byte, a zeroed segment looks like a preallocated one.
    bounds = {"start": postgres.sql(primary, "select pg_current_wal_lsn();")}
    commits(primary, 3)
    segment = primary.data_dir / "pg_wal" / postgres.sql(primary, CURRENT_SEGMENT)
    if fate != "partial":
        (postgres.stop if fate == "zeroed" else postgres.kill)(primary)
        segment.write_bytes(bytes(16 << 20))
    else:
        bounds["until"] = postgres.sql(primary, "select pg_current_wal_lsn();")
        postgres.kill(primary)
        segment.rename(f"{segment}.partial")  # As a promotion does with archive_mode on.
        for later in segment.parent.glob("?" * 24):
            if later.name > segment.name:
                later.unlink()
    answer = await (await client_for(primary)).call("diverged", timeline="1", **bounds)
    assert (answer.field("commits"), answer.field("complete")) == ("0", "no"), answer.run


@pytest.mark.campaign
async def test_count_works_with_a_non_default_segment_size(installations, work_dir, running):
    installation = installations(servers.binaries_by_major()[-1])
    server = installation.server("pg1", work_dir, autovacuum="off")
    postgres.initdb(server, "--wal-segsize=1")
    servers.start(running(server))
    postgres.sql(server, "create table t (n bigint);")
    start = postgres.sql(server, "select pg_current_wal_lsn();")
    for _ in range(3):
        commits(server, 2)
        postgres.sql(server, "select pg_switch_wal();")
    postgres.kill(server)
    answer = await (await client_for(server)).call("diverged", timeline="1", start=start)
    assert (answer.field("commits"), answer.field("complete")) == ("6", "yes"), answer.run


async def test_wal_of_another_cluster_is_not_read(diverged):
    client = host_client(diverged[0])
    for verb in ("history", "diverged"):
        more = {"timeline": "1", "start": "0/1", "system_identifier": "1"}
        answer = await client.call(verb, **more)
        assert answer.field("verdict") == "wrong_cluster"


async def test_missing_history_file_is_reported(diverged):
    _, standby = diverged
    (standby.data_dir / "pg_wal" / "00000002.history").unlink()
    answer = await (await client_for(standby)).call("history", timeline="2")
    assert not answer.done
    assert "00000002.history is missing" in answer.field("reason")


@pytest.mark.campaign
async def test_count_without_any_wal_is_not_complete(diverged):
    """The WAL volume may not be mounted after a reboot."""
    primary, standby = diverged
    fork = await fork_of(standby)
    commits(primary, 7)
    postgres.kill(primary)
    (primary.data_dir / "pg_wal").rename(primary.directory / "wal")
    answer = await (await client_for(primary)).call("diverged", timeline="1", start=fork)
    assert (answer.field("commits"), answer.field("complete")) == ("0", "no"), answer.run


async def test_count_that_times_out_is_not_complete(diverged):
    primary, standby = diverged
    fork = await fork_of(standby)
    commits(primary, 2)
    until = postgres.sql(primary, "select pg_current_wal_lsn();")
    bin_dir = servers.programs_with_stand_in(primary, "pg_waldump", "exec sleep 30")
    answer = await (await client_for(primary)).call(
        "diverged", timeline="1", start=fork, until=until, seconds="1", bin_dir=bin_dir
    )
    assert (answer.field("commits"), answer.field("complete")) == ("0", "no")


def test_prepared_transactions_with_large_ids_are_told_apart():
    prepare = "rmgr: Transaction len (rec/tot): 9/9, tx: {0}, lsn: 0/1, desc: PREPARE gid g{0}: now"
    abort = "rmgr: Transaction len (rec/tot): 9/9, tx: 0, lsn: 0/2, desc: ABORT_PREPARED {0}: now"
    lines = [prepare.format(3000000001), prepare.format(3000000002), abort.format(3000000001)]
    (script,) = Path(host_program.__file__).parent.glob("*/diverged.sh")
    counted = subprocess.run(
        ["sh", "-c", '. "$0"; count_commits', script],
        input="\n".join(lines), capture_output=True, text=True, check=True, timeout=20,
    )  # fmt: skip
    assert counted.stdout.splitlines() == ["commits=1"]
