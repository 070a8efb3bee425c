"""Measure what the keeper costs, each time alternating with what PostgreSQL alone would do.

    python -m bench.keeper [--parts commits,failover] [--rounds 55] [--seconds 0.15]
                           [--megabytes 256] [--failovers 5] [--write docs/performance.md]

For the commits, the benchmark starts the keeper itself, and the daemon only probes. Like
pg_receivewal, that keeper recycles no segments.

The labs are in TMPDIR, which must be on a real disk. Needs root.
"""

import argparse
import json
import os
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from random import sample
from typing import NamedTuple

from bench.page import write
from failoverd.core.facts.values import Lsn
from failoverd.keeper.control import Order, Source, encode_order
from tests.lab.harness import python_tree
from tests.lab.harness.clusters.keeper import IS_KEEPER, KEEPER_DIR, kept, wait_for_receivers
from tests.lab.harness.clusters.quick import QuickCluster
from tests.lab.harness.clusters.with_rejoin import planned
from tests.lab.harness.faults.standby_lag import fill
from tests.lab.harness.hosts.host import UNPRIVILEGED, Host
from tests.lab.harness.hosts.monitor import STATE_DIR
from tests.lab.harness.hosts.server import (
    DATA_DIR,
    HOME,
    PORT,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    DatabaseHost,
)
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import run

MEGABYTE = 1 << 20
LIMIT_S = 900
CLIENTS = (1, 16)
STANDBY, KEEPER, RECEIVEWAL = "standby", "keeper", "pg_receivewal"
LINEUPS = ((STANDBY,), (STANDBY, KEEPER), (STANDBY, RECEIVEWAL), (KEEPER,), (RECEIVEWAL,))
"""The sets of receivers that take turns. A commit waits for any one receiver of the set."""

BOTH = f"{STANDBY}+{KEEPER}"
COMPARED = ((BOTH, STANDBY), (BOTH, f"{STANDBY}+{RECEIVEWAL}"), (KEEPER, RECEIVEWAL))
SEGMENTS_DIR = f"{STATE_DIR}/segments"

Samples = defaultdict[tuple[str, str], list[float]]
"""The measured values by quantity and contender."""


class Receiver(NamedTuple):
    pid: int
    sender_pid: int
    catch_up_s: float


@contextmanager
def new_lab() -> Iterator[Lab]:
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        yield lab


def in_turn(contenders: Sequence, round_number: int) -> Sequence:
    """Reverse the order in every other round, so that a drift favors no contender."""
    return contenders[::-1] if round_number % 2 else contenders


def record(samples: Samples, quantity: str, contender: str, value: float) -> None:
    samples[quantity, contender].append(value)
    print(f"{quantity}, {contender}: {value:.2f}", flush=True)


@contextmanager
def receiver(cluster: QuickCluster, name: str, slot: str | None = None) -> Iterator[Receiver]:
    """Run a keeper or pg_receivewal on failoverd's host, and wait until it has flushed all WAL.

    Both begin with an empty directory, at the slot's segment or else at the current one.
    """
    monitor, directory = cluster.monitor, f"{STATE_DIR}/bench-{name}"
    identifier = cluster.pg1.sql("select system_identifier from pg_control_system()")
    source = Source(
        cluster.pg1.address, PORT, REPLICATION_ROLE, REPLICATION_PASSWORD, identifier, 1
    )
    start = slot_position(cluster.pg1, slot) if slot else None
    order = encode_order(Order(directory, 1 << 40, STATE_DIR, source, start)).decode()
    others = cluster.pg1.sql("select array(select pid from pg_stat_replication)")
    is_new = f"pid <> all ('{others}')"
    script = f'mkdir {directory}; echo $$; exec "$@"'
    began = time.monotonic()
    command = ["sh", "-ec", script, "sh", *command_of(cluster, name, directory, slot)]
    process = monitor.spawn(command, user=UNPRIVILEGED)
    process.stdin.write(order)
    process.stdin.flush()
    wait_until_caught_up(cluster.pg1, is_new)
    catch_up_s = time.monotonic() - began
    pid = outer_pid(monitor, process.stdout.readline())
    yield Receiver(pid, sender_pid(cluster.pg1, is_new), catch_up_s)
    os.kill(pid, signal.SIGKILL)
    process.communicate()
    cluster.pg1.wait_for_sql(f"select count(*) from pg_stat_replication where {is_new}", "0")
    monitor.run(["rm", "-r", directory])


def command_of(cluster: QuickCluster, name: str, directory: str, slot: str | None) -> list[str]:
    if name == KEEPER:
        environment = [f"{key}={value}" for key, value in python_tree.ENVIRONMENT.items()]
        return ["env", *environment, str(python_tree.PYTHON), "-m", "failoverd.keeper"]
    return [
        "env", f"PGPASSWORD={REPLICATION_PASSWORD}", f"{cluster.pg1.bin_dir}/pg_receivewal",
        "--synchronous", "--no-loop", *([f"--slot={slot}"] if slot else []),
        "-D", directory, "-h", cluster.pg1.address, "-U", REPLICATION_ROLE,
    ]  # fmt: skip


def outer_pid(host: Host, pid: str) -> int:
    return next(process.outer_pid for process in host.processes() if process.pid == int(pid))


def sender_pid(primary: DatabaseHost, condition: str) -> int:
    return outer_pid(primary, primary.sql(f"select pid from pg_stat_replication where {condition}"))


def slot_position(primary: DatabaseHost, slot: str) -> int:
    query = f"select restart_lsn from pg_replication_slots where slot_name = '{slot}'"
    return Lsn.parse(primary.sql(query)).bytes


# Commits.


def measure_commits(samples: Samples, rounds: int, seconds: float) -> None:
    """Compare the lineups in short turns, because the speed of a machine drifts within seconds.

    The WAL senders of the other receivers are stopped during a turn, and catch up after it.
    """
    with new_lab() as lab, ExitStack() as stack:
        cluster = pgbench_pair(lab)
        senders = {STANDBY: sender_pid(cluster.pg1, "true")}
        receivers = {
            name: stack.enter_context(receiver(cluster, name)) for name in (KEEPER, RECEIVEWAL)
        }
        senders |= {name: process.sender_pid for name, process in receivers.items()}
        wait_for_receivers(cluster.pg1, len(senders))
        for clients in CLIENTS:
            with stopped_pgbench(cluster.pg1, clients) as load:
                total = wait_until_caught_up(cluster.pg1, "true")
                for lineup in (x for _ in range(rounds) for x in sample(LINEUPS, len(LINEUPS))):
                    absent = [pid for name, pid in senders.items() if name not in lineup]
                    measured = [receivers[name].pid for name in lineup if name != STANDBY]
                    used_us = cpu_us(measured)
                    took_s = take_turn(load, absent, seconds)
                    before, total = total, wait_until_caught_up(cluster.pg1, "true")
                    commits, contender = total - before, "+".join(lineup)
                    used_us = cpu_us(measured) - used_us
                    record(samples, f"tps {clients}", contender, commits / took_s)
                    record(samples, f"CPU {clients}", contender, used_us / max(1, commits))


def pgbench_pair(lab: Lab) -> QuickCluster:
    """Start a pair whose commits wait for any one receiver. The daemon only probes it."""
    servers = lab.pair(synchronous=False)
    for server in reversed(servers):
        server.configure({"shared_buffers": "512MB", "max_wal_size": "20GB"})
        server.configure({"checkpoint_timeout": "1h"})
        server.pg_ctl_stop()
        server.start()
    pgbench(servers[0], "--initialize", f"--scale={max(CLIENTS)}", "--init-steps=dtGvp")
    cluster = planned(lab, servers=servers, auto_recovery=False)
    cluster.ledger.stop()
    cluster.pg1.sql(
        "alter system set synchronous_standby_names = 'ANY 1 (*)'; select pg_reload_conf()"
    )
    wait_until_caught_up(cluster.pg1, "true")
    os.sync()
    return cluster


@contextmanager
def stopped_pgbench(primary: DatabaseHost, clients: int) -> Iterator[int]:
    """Yield the pid of a pgbench that has warmed up, and runs only when it is continued."""
    options = f"--client={clients}", "--time=86400", "--protocol=prepared", "--no-vacuum"
    # The shell stays in between, because nsenter would stop and continue along with its child.
    command = ["sh", "-c", '"$@"; exit', "sh", f"{primary.bin_dir}/pgbench", *options]
    process = primary.spawn(command, user="postgres")
    sessions = "select count(*) from pg_stat_activity where application_name = 'pgbench'"
    primary.wait_for_sql(sessions, str(clients))
    pid = primary.processes("pgbench")[0].outer_pid
    take_turn(pid, [], 1)
    yield pid
    os.kill(pid, signal.SIGKILL)
    process.communicate()


def take_turn(load: int, absent: Sequence[int], seconds: float) -> float:
    """Run the process `load` while the `absent` ones are stopped, and return for how long."""
    for pid in absent:
        os.kill(pid, signal.SIGSTOP)
    began = time.monotonic()
    os.kill(load, signal.SIGCONT)
    time.sleep(seconds)
    took_s = time.monotonic() - began
    os.kill(load, signal.SIGSTOP)
    for pid in absent:
        os.kill(pid, signal.SIGCONT)
    return took_s


def cpu_us(pids: Sequence[int]) -> float:
    return sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in pids) / 1000


def pgbench(primary: DatabaseHost, *options: str) -> str:
    command = [f"{primary.bin_dir}/pgbench", *options]
    return primary.run(command, user="postgres", timeout_s=LIMIT_S).stdout


def wait_until_caught_up(primary: DatabaseHost, receivers: str) -> int:
    """Wait until the matching receivers have flushed, and if they can, replayed the current WAL.

    Return the ID after that of the latest finished transaction, which serves to count commits.
    """
    next_id = primary.sql(
        f"""do $$ declare goal pg_lsn := pg_current_wal_flush_lsn(); begin
          while (select bool_and(coalesce(least(flush_lsn, replay_lsn) >= goal, false))
                 from pg_stat_replication where {receivers}) is not true loop
            perform pg_sleep(0.02), pg_stat_clear_snapshot();
          end loop; end $$; select txid_snapshot_xmax(txid_current_snapshot())""",
        timeout_s=LIMIT_S,
    )
    return int(next_id)


# A backlog of WAL, and a failover that needs it.


def measure_failover(samples: Samples, megabytes: int, number: int, backlog_rounds: int) -> None:
    with new_lab() as lab:
        cluster = kept(lab, auto_recovery=False, limits={"salvage": f"{LIMIT_S}s"})
        cluster.ledger.stop()
        lab.part(cluster.pg1, cluster.pg2)
        by_hand = detached_standby(cluster)
        cluster.pg1.sql(
            "select pg_create_physical_replication_slot('backlog', true);"
            " alter system set fsync = off; alter system set max_wal_size = '100GB';"
            " select pg_reload_conf()"
        )
        fill(cluster.pg1, megabytes)
        cluster.pg1.sql("create table last_commit ()", timeout_s=LIMIT_S)
        wait_until_caught_up(cluster.pg1, IS_KEEPER)
        lab.monitor.run(["cp", "-a", KEEPER_DIR, SEGMENTS_DIR], timeout_s=LIMIT_S)
        measure_backlog(samples, cluster, backlog_rounds)
        contenders: dict[str, Callable[[], float]] = {
            KEEPER: lambda: failover_s(cluster),
            "ssh": lambda: by_hand_s(cluster, by_hand),
        }
        for name in in_turn(list(contenders), number):
            os.sync()
            record(samples, "failover s", name, contenders[name]())


def detached_standby(cluster: QuickCluster) -> DatabaseHost:
    """Start a standby that failoverd does not know, and that receives no WAL."""
    standby = cluster.lab.database_host("pg3", "192.0.2.13")
    standby.clone_from(cluster.pg1, start=False)
    (standby.data / "postgresql.auto.conf").write_text("")
    standby.start()
    return standby


def measure_backlog(samples: Samples, cluster: QuickCluster, rounds: int) -> None:
    """Time a second keeper and pg_receivewal from their start until they have flushed all WAL."""
    end = Lsn.parse(cluster.pg1.sql("select pg_current_wal_lsn()")).bytes
    megabytes = (end - slot_position(cluster.pg1, "backlog")) / MEGABYTE
    for number in range(rounds):
        for name in in_turn((KEEPER, RECEIVEWAL), number):
            cluster.pg1.sql("select pg_copy_physical_replication_slot('backlog', 'copy')")
            os.sync()
            with receiver(cluster, name, "copy") as process:
                record(samples, "MB/s", name, megabytes / process.catch_up_s)
                status = Path(f"/proc/{process.pid}/status").read_text()
                peak_kb = int(status.partition("VmHWM:")[2].split()[0])
                record(samples, "peak MB", name, peak_kb / 1024)
            cluster.pg1.sql("select pg_drop_replication_slot('copy')")


def failover_s(cluster: QuickCluster) -> float:
    """Kill the primary without its WAL, and return the time from the decision to the promotion."""
    cluster.pg1.sigstop_all()
    (cluster.pg1.data / "pg_wal").rename(cluster.pg1.data / "pg_wal.lost")
    cluster.pg1.kill9_all()
    cluster.monitor.wait_until(
        lambda: '"state": "settling"' in cluster.daemon.log_text,
        LIMIT_S,
        "promoted",
        interval_s=0.5,
    )
    cluster.daemon.kill()
    cluster.pg2.sql("table last_commit")
    cluster.pg2.kill9_all()
    entered: dict[str, datetime] = {}
    for entry in map(json.loads, cluster.daemon.log_text.splitlines()):
        if "from_state" in entry:
            entered.setdefault(entry["state"], datetime.fromisoformat(entry["timestamp"]))
    return (entered["confirming"] - entered["fencing"]).total_seconds()


def by_hand_s(cluster: QuickCluster, standby: DatabaseHost) -> float:
    """Send the keeper's segments through ssh, sync them, and promote, which replays them."""
    etc = "/etc/failoverd"
    ssh = f"ssh -o UserKnownHostsFile={etc}/known_hosts -i {etc}/id_ed25519"
    receive = f"mkdir {HOME}/in && cd {HOME}/in && tar x && sync 0* && mv 0* {DATA_DIR}/pg_wal"
    script = f"cd {SEGMENTS_DIR} && tar c 0* | {ssh} postgres@{standby.address} '{receive}'"
    began = time.monotonic()
    cluster.monitor.run(["sh", "-c", script], user=UNPRIVILEGED, timeout_s=LIMIT_S)
    standby.sql(f"select pg_promote(true, {LIMIT_S})", timeout_s=LIMIT_S)
    seconds = time.monotonic() - began
    standby.sql("table last_commit")
    standby.kill9_all()
    return seconds


# The table.


def table(samples: Samples, options: argparse.Namespace) -> str:
    wal = f"{options.megabytes} MB"
    comparisons = [
        *(
            (f"`pgbench -c {clients}`, {contender}, commits/s", f"tps {clients}", contender, other)
            for contender, other in COMPARED
            for clients in CLIENTS
        ),
        *(
            (f"`pgbench -c {clients}`, CPU µs/commit", f"CPU {clients}", KEEPER, RECEIVEWAL)
            for clients in CLIENTS
        ),
        (f"storing a backlog of {wal}, MB/s", "MB/s", KEEPER, RECEIVEWAL),
        ("peak memory while storing it, MB", "peak MB", KEEPER, RECEIVEWAL),
        (f"failover that needs {wal} from the keeper, s", "failover s", KEEPER, "ssh"),
    ]
    lines = ["| measurement | keeper | baseline | ratio | the baseline is |", "|---" * 5 + "|"]
    for title, quantity, contender, baseline in comparisons:
        ours, theirs = samples[quantity, contender], samples[quantity, baseline]
        if ours:
            cells = title, figures(ours), figures(theirs), ratio(ours, theirs), baseline
            lines.append(f"| {' | '.join(cells)} |")
    method = (
        f"Median (range) of {options.rounds} turns of {options.seconds} s,"
        f" or of {options.failovers} failovers and backlogs. Ratios are of the means, with two"
        f" standard errors. All hosts share {os.cpu_count()} cores and one disk."
    )
    return "\n".join([*lines, "", method])


def page_section(samples: Samples, options: argparse.Namespace) -> str:
    lines = ["| receivers | baseline | 1 client | 16 clients |", "|---" * 4 + "|"]
    for pair in COMPARED:
        ratios = (ratio(*(samples[f"tps {n}", name] for name in pair)) for n in CLIENTS)
        lines.append(f"| {' | '.join((*pair, *ratios))} |")
    ours, theirs = (statistics.median(samples["failover s", name]) for name in (KEEPER, "ssh"))
    failover = (
        f"A failover that needs {options.megabytes} MB takes {ours:.1f} s, against"
        f" {theirs:.1f} s with `ssh` ({options.failovers} trials)."
    )
    return "\n".join([*lines, "", f"Trials: {options.rounds}. {failover}"])


def ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Compare the means, because medians would hide rare stalls such as a new segment."""
    estimate = sum(ours) / sum(theirs)
    if len(ours) == 1:
        return f"{estimate:.2f}"
    residuals = [value - estimate * baseline for value, baseline in zip(ours, theirs, strict=True)]
    error = statistics.stdev(residuals) / len(ours) ** 0.5 / statistics.mean(theirs)
    return f"{estimate:.2f}±{2 * error:.2f}"


def figures(values: Sequence[float]) -> str:
    median = statistics.median(values)
    digits = 0 if median >= 100 else 1
    return f"{median:.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--parts", default="commits,failover", help="failover includes the backlog")
    parser.add_argument("--rounds", type=int, default=55, help="of pgbench")
    parser.add_argument("--seconds", type=float, default=0.15, help="of each turn, at most 2")
    parser.add_argument("--megabytes", type=int, default=256, help="of WAL in the backlog")
    parser.add_argument("--failovers", type=int, default=5, help="and backlogs")
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    parts = set(options.parts.split(","))
    if not parts <= {"commits", "failover"}:
        parser.error("--parts takes commits, failover or both")
    if options.write is not None and len(parts) == 1:
        parser.error("--write needs both parts")
    if options.seconds > 2:
        parser.error("--seconds must be at most 2, or an absent keeper would reconnect")
    if run(["stat", "-f", "-c", "%T", tempfile.gettempdir()]).stdout.strip() in ("tmpfs", "ramfs"):
        parser.error("a flush costs nothing in memory: set TMPDIR to a directory on a real disk")
    samples: Samples = defaultdict(list)
    if "commits" in parts:
        measure_commits(samples, options.rounds, options.seconds)
    for number in range(options.failovers if "failover" in parts else 0):
        measure_failover(samples, options.megabytes, number, 0 if number else options.failovers)
    text = table(samples, options)
    print(text)
    if options.write is not None:
        write(options.write, page_section(samples, options), "keeper")


if __name__ == "__main__":
    main()
