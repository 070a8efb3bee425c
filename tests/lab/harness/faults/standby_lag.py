"""Make standbys lag behind acknowledged commits, and measure how much WAL is really lost."""

import os
import re
import signal
from collections.abc import Iterable

from failoverd.core.facts.values import Lsn
from tests.lab.harness.hosts.host import Process
from tests.lab.harness.hosts.server import DATA_DIR, DatabaseHost
from tests.lab.harness.lab import Lab
from tests.support.waiting import wait_until


def hold_back(primary: DatabaseHost, *standbys: DatabaseHost) -> None:
    """Suspend the standbys' WAL senders, so that no further commit leaves the primary."""
    for standby in standbys:
        query = f"select pid from pg_stat_replication where application_name = '{standby.name}'"
        _suspend_without_a_lock(primary, int(primary.sql(query)))


def _suspend_without_a_lock(server: DatabaseHost, pid: int) -> None:
    """Suspend a WAL sender while it sleeps. With the SyncRep lock it would block every commit."""

    def sender() -> Process:
        return next(process for process in server.processes("postgres") if process.pid == pid)

    outer_pid = sender().outer_pid
    waits_for = f"select wait_event_type from pg_stat_activity where pid = {pid}"

    def try_to_suspend() -> bool:
        os.kill(outer_pid, signal.SIGSTOP)
        wait_until(lambda: sender().state == "T", 30, "the WAL sender is stopped")
        if server.sql(waits_for) in ("Activity", "Client"):
            return True
        os.kill(outer_pid, signal.SIGCONT)
        return False

    wait_until(try_to_suspend, 60, "the WAL sender is suspended while it sleeps")


TIMEOUTS = ("wal_sender_timeout", "wal_receiver_timeout")


def hold_back_by_filter(lab: Lab, primary: DatabaseHost, standbys: Iterable[DatabaseHost]) -> None:
    """Drop the primary's packets to the standbys. A 3 s timeout lets it still shut down cleanly."""
    for host in (primary, *standbys):
        for timeout in TIMEOUTS:
            host.sql(f"alter system set {timeout} = '3s'")
        host.sql("select pg_reload_conf()")
    for standby in standbys:
        lab.drop(primary, standby)


def release(lab: Lab) -> None:
    """Repair the network and reset the timeouts. `rebuild` deals with suspended processes."""
    lab.heal()
    for host in lab.servers:
        if host.postmaster is not None and "T" not in host.postmaster.state:
            for timeout in TIMEOUTS:
                host.sql(f"alter system reset {timeout}")
            host.sql("select pg_reload_conf()")


ROW_TEXT = "encode(sha512(n::text::bytea), 'hex') || repeat(md5(n::text), 6)"


def fill(primary: DatabaseHost, megabytes: int) -> None:
    """Commit about `megabytes` of WAL, which zstd compresses to a quarter."""
    primary.sql(
        "set synchronous_commit = local; create table if not exists filling (b text);"
        f" insert into filling select {ROW_TEXT} from generate_series(1, {megabytes * 2750}) n",
        timeout_s=60 + megabytes,
    )


def fill_quickly(primary: DatabaseHost, megabytes: int) -> None:
    """Commit as much WAL as `fill`, and as compressible, at the speed of the disk.

    It consists of logical messages of 4 MB each, which take no time to replay.
    """
    primary.sql(
        "set synchronous_commit = local; with message as materialized"
        f" (select string_agg({ROW_TEXT}, '')::bytea as content from generate_series(1, 13107) n)"
        " select count(pg_logical_emit_message(true, 'filling', content))"
        f" from message, generate_series(1, {megabytes // 4})",
        timeout_s=60 + megabytes,
    )


def true_end(host: DatabaseHost, timeline: int) -> Lsn:
    """Return the end of a stopped server's WAL, found by running pg_waldump over all segments."""
    wal = host.data / "pg_wal"
    prefix = f"{timeline:08X}"
    names = sorted(file.name for file in wal.glob(f"{prefix}????????????????"))
    command = [f"{host.bin_dir}/pg_waldump", "-p", f"{DATA_DIR}/pg_wal", names[0], names[-1]]
    errors = host.run(command, user="postgres", check=False).stderr
    match = re.search(r"invalid record length at ([0-9A-F]+/[0-9A-F]+)", errors)
    assert match, errors
    return Lsn.parse(match[1])


def switch_point(host: DatabaseHost) -> Lsn:
    """Return the LSN at which the primary's current timeline forked from the previous one."""
    history = (host.data / "pg_wal" / f"{host.timeline:08X}.history").read_text()
    return Lsn.parse(history.strip().splitlines()[-1].split()[1])


def rebuild(old: DatabaseHost, primary: DatabaseHost) -> None:
    """Recreate the old primary as a streaming standby with pg_basebackup."""
    old.sigcont_all()
    old.kill9_all()
    wait_until(lambda: not old.processes("postgres"), 10, f"{old.name} is down")
    empty(old)
    primary.sql(
        "select pg_drop_replication_slot(slot_name) from pg_replication_slots"
        f" where slot_name = '{old.name}'"
    )
    old.clone_from(primary, slot=old.name)


def empty(host: DatabaseHost) -> None:
    host.run(["sh", "-c", f"rm -rf {DATA_DIR}"], user="postgres")
