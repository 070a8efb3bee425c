"""Measure what the keeper costs, each time alternating with what PostgreSQL alone would do.

    python -m bench.keeper [--parts commits,failover] [--rounds 5] [--seconds 4]
                           [--megabytes 256] [--failovers 5] [--write docs/performance.md]

The labs are in TMPDIR, which must be on a real disk. Needs root.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from bench.page import medians, write
from failoverd.core.facts.cluster import Lsn
from failoverd.keeper.control import Order, Source, encode_order
from tests.lab.harness import python_tree
from tests.lab.harness.cluster import Watched
from tests.lab.harness.held_back import fill
from tests.lab.harness.host import UNPRIVILEGED
from tests.lab.harness.keeper import IS_KEEPER, KEEPER_DIR, kept, wait_for_receivers
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import run
from tests.lab.harness.monitor import STATE_DIR
from tests.lab.harness.planned import REPLICATION, planned
from tests.lab.harness.server import (
    DATA_DIR,
    HOME,
    PORT,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    DatabaseHost,
)

MEGABYTE = 1 << 20
LIMIT_S = 900
CLIENTS = (1, 16)
STANDBY, BOTH, KEEPER = "one synchronous standby", "standby and keeper", "keeper alone"
BACKLOG_DIR, SEGMENTS_DIR = f"{STATE_DIR}/backlog", f"{STATE_DIR}/segments"
LATENESS = "failoverd_round_late_seconds"
NOT_ON_PAGE = re.compile("standby away|lateness|storing")

Samples = defaultdict[tuple[str, str], list[float]]
"""The measured values by quantity and contender."""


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


# Commits.


def measure_commits(samples: Samples, rounds: int, seconds: int) -> None:
    with new_lab() as lab:
        servers = lab.pair(synchronous=False)
        for server in reversed(servers):
            server.configure({"shared_buffers": "512MB", "max_wal_size": "20GB"})
            server.configure({"checkpoint_timeout": "1h"})
            server.pg_ctl_stop()
            server.start()
        pgbench(servers[0], "--initialize", f"--scale={max(CLIENTS)}", "--init-steps=dtGvp")
        w = planned(lab, servers=servers, auto_recovery=False)
        w.ledger.stop()
        for number in range(rounds):
            for contender in in_turn((STANDBY, BOTH, KEEPER), number):
                choose_receivers(w, contender)
                late_s, polls = lateness(w)
                for clients in CLIENTS:
                    options = f"--client={clients}", f"--time={seconds}", "--protocol=prepared"
                    tps = re.search(r"tps = ([\d.]+)", pgbench(w.pg1, "--no-vacuum", *options))
                    record(samples, f"tps {clients}", contender, float(tps[1]) if tps else 0.0)
                total_late_s, total_polls = lateness(w)
                late_ms = 1000 * (total_late_s - late_s) / (total_polls - polls)
                record(samples, "late ms", contender, late_ms)


def pgbench(primary: DatabaseHost, *options: str) -> str:
    command = [f"{primary.bin_dir}/pgbench", *options]
    return primary.run(command, user="postgres", timeout_s=LIMIT_S).stdout


def lateness(w: Watched) -> tuple[float, float]:
    return w.lab.monitor.metric(f"{LATENESS}_sum"), w.lab.monitor.metric(f"{LATENESS}_count")


def choose_receivers(w: Watched, contender: str) -> None:
    """Make commits wait for these receivers, and wait until they and the disk are idle."""
    sections = {"synchronous": "strict", "replication": REPLICATION, "failover": {"restart": False}}
    keeper = {} if contender == STANDBY else {"keeper": {}}
    w.lab.monitor.write_config(w.lab.servers, auto_recovery=False, **sections, **keeper)
    w.lab.monitor.failoverd("reload")
    if w.pg2.postmaster is None and contender != KEEPER:
        w.pg2.start()
    elif w.pg2.postmaster is not None and contender == KEEPER:
        w.pg2.pg_ctl_stop("fast", LIMIT_S)
    count = 2 if contender == BOTH else 1
    w.pg1.wait_for_sql("select count(*) from pg_stat_replication", str(count), LIMIT_S)
    wait_for_receivers(w.pg1, count)
    wait_until_caught_up(w.pg1, "true")
    os.sync()


def wait_until_caught_up(primary: DatabaseHost, receivers: str) -> None:
    """Wait until the matching receivers have flushed, and if they can, replayed the current WAL."""
    primary.sql(
        f"""do $$ declare goal pg_lsn := pg_current_wal_flush_lsn(); begin
          while (select bool_and(coalesce(least(flush_lsn, replay_lsn) >= goal, false))
                 from pg_stat_replication where {receivers}) is not true loop
            perform pg_sleep(0.02), pg_stat_clear_snapshot();
          end loop; end $$""",
        timeout_s=LIMIT_S,
    )


# A backlog of WAL, and a failover that needs it.


def measure_failover(samples: Samples, megabytes: int, number: int, backlog_rounds: int) -> None:
    with new_lab() as lab:
        w = kept(lab, auto_recovery=False, limits={"salvage": f"{LIMIT_S}s"})
        w.ledger.stop()
        lab.part(w.pg1, w.pg2)
        by_hand = detached_standby(w)
        w.pg1.sql(
            "select pg_create_physical_replication_slot('backlog', true);"
            " alter system set fsync = off; alter system set max_wal_size = '100GB';"
            " select pg_reload_conf()"
        )
        fill(w.pg1, megabytes)
        w.pg1.sql("create table last_commit ()", timeout_s=LIMIT_S)
        wait_until_caught_up(w.pg1, IS_KEEPER)
        lab.monitor.run(["cp", "-a", KEEPER_DIR, SEGMENTS_DIR], timeout_s=LIMIT_S)
        measure_backlog(samples, w, backlog_rounds)
        contenders: dict[str, Callable[[], float]] = {
            KEEPER: lambda: failover_s(w),
            "ssh": lambda: by_hand_s(w, by_hand),
        }
        for name in in_turn(list(contenders), number):
            os.sync()
            record(samples, "failover s", name, contenders[name]())


def detached_standby(w: Watched) -> DatabaseHost:
    """Start a standby that failoverd does not know, and that receives no WAL."""
    standby = w.lab.database_host("pg3", "192.0.2.13")
    standby.clone_from(w.pg1, start=False)
    (standby.data / "postgresql.auto.conf").write_text("")
    standby.start()
    return standby


def measure_backlog(samples: Samples, w: Watched, rounds: int) -> None:
    """Time a second keeper and pg_receivewal from their start until they have flushed all WAL."""
    monitor = w.lab.monitor
    slot = "select restart_lsn from pg_replication_slots where slot_name = 'backlog'"
    start = Lsn.parse(w.pg1.sql(slot)).bytes
    megabytes = (Lsn.parse(w.pg1.sql("select pg_current_wal_lsn()")).bytes - start) / MEGABYTE
    identifier = w.pg1.sql("select system_identifier from pg_control_system()")
    source = Source(w.pg1.address, PORT, REPLICATION_ROLE, REPLICATION_PASSWORD, identifier, 1)
    order = encode_order(Order(BACKLOG_DIR, 1 << 40, STATE_DIR, source, start)).decode()
    login = f"host={w.pg1.address} user={REPLICATION_ROLE} passfile=/etc/failoverd/pgpass"
    monitor.private_file("pgpass", f"*:*:*:*:{REPLICATION_PASSWORD}\n")
    environment = [f"{name}={value}" for name, value in python_tree.ENVIRONMENT.items()]
    commands = {
        KEEPER: ["env", *environment, python_tree.PYTHON, "-m", "failoverd.keeper"],
        "pg_receivewal": [
            f"{w.pg1.bin_dir}/pg_receivewal", "--synchronous", "--no-loop", "--slot=copy",
            "-D", BACKLOG_DIR, "-d", login,
        ],
    }  # fmt: skip
    others = w.pg1.sql("select string_agg(pid::text, ',') from pg_stat_replication")
    is_new = f"pid not in ({others})"
    for number in range(rounds):
        for name in in_turn(list(commands), number):
            monitor.run(["mkdir", BACKLOG_DIR], user=UNPRIVILEGED)
            w.pg1.sql("select pg_copy_physical_replication_slot('backlog', 'copy')")
            os.sync()
            began = time.monotonic()
            command = ["sh", "-c", 'echo $$; exec "$@"', "sh", *commands[name]]
            process = monitor.spawn(command, user=UNPRIVILEGED)
            process.stdin.write(order)
            process.stdin.flush()
            wait_until_caught_up(w.pg1, is_new)
            record(samples, "MB/s", name, megabytes / (time.monotonic() - began))
            pid = process.stdout.readline().strip()
            status = monitor.run(["cat", f"/proc/{pid}/status"]).stdout
            record(samples, "peak MB", name, int(status.partition("VmHWM:")[2].split()[0]) / 1024)
            monitor.run(["sh", "-c", f"kill -KILL {pid}"])
            process.communicate()
            w.pg1.wait_for_sql(f"select count(*) from pg_stat_replication where {is_new}", "0")
            w.pg1.sql("select pg_drop_replication_slot('copy')")
            monitor.run(["rm", "-r", BACKLOG_DIR])


def failover_s(w: Watched) -> float:
    """Kill the primary without its WAL, and return the time from the decision to the promotion."""
    w.pg1.sigstop_all()
    (w.pg1.data / "pg_wal").rename(w.pg1.data / "pg_wal.lost")
    w.pg1.kill9_all()
    w.lab.monitor.wait_until(
        lambda: '"state": "settling"' in w.daemon.log_text, LIMIT_S, "promoted", interval_s=0.5
    )
    w.daemon.kill()
    w.pg2.sql("table last_commit")
    w.pg2.kill9_all()
    entered: dict[str, datetime] = {}
    for entry in map(json.loads, w.daemon.log_text.splitlines()):
        if "from_state" in entry:
            entered.setdefault(entry["state"], datetime.fromisoformat(entry["timestamp"]))
    return (entered["confirming"] - entered["fencing"]).total_seconds()


def by_hand_s(w: Watched, standby: DatabaseHost) -> float:
    """Send the keeper's segments through ssh, sync them, and promote, which replays them."""
    etc = "/etc/failoverd"
    ssh = f"ssh -o UserKnownHostsFile={etc}/known_hosts -i {etc}/id_ed25519"
    receive = f"mkdir {HOME}/in && cd {HOME}/in && tar x && sync 0* && mv 0* {DATA_DIR}/pg_wal"
    script = f"cd {SEGMENTS_DIR} && tar c 0* | {ssh} postgres@{standby.address} '{receive}'"
    began = time.monotonic()
    w.lab.monitor.run(["sh", "-c", script], user=UNPRIVILEGED, timeout_s=LIMIT_S)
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
            (f"`pgbench -c {clients}`{away}, commits/s", f"tps {clients}", contender, STANDBY)
            for contender, away in ((BOTH, ""), (KEEPER, ", standby away"))
            for clients in CLIENTS
        ),
        ("mean lateness of probes during `pgbench`, ms", "late ms", BOTH, STANDBY),
        (f"storing a backlog of {wal}, MB/s", "MB/s", KEEPER, "pg_receivewal"),
        ("peak memory while storing it, MB", "peak MB", KEEPER, "pg_receivewal"),
        (f"failover that needs {wal} from the keeper, s", "failover s", KEEPER, "ssh"),
    ]
    names = {"pg_receivewal": "`pg_receivewal --synchronous`", "ssh": "`ssh`, then replay"}
    lines = [
        "| measurement | keeper | baseline | ratio | the baseline is |",
        "|---|---|---|---|---|",
    ]
    for title, quantity, contender, baseline in comparisons:
        ours, theirs = samples[quantity, contender], samples[quantity, baseline]
        if ours:
            ratio = f"{statistics.median(ours) / statistics.median(theirs):.2f}"
            cells = title, figures(ours), figures(theirs), ratio, names.get(baseline, baseline)
            lines.append(f"| {' | '.join(cells)} |")
    method = (
        f"Median (range) of {options.rounds} rounds, or of {options.failovers} failovers. Each"
        f" `pgbench` run takes {options.seconds} s. All hosts share {os.cpu_count()} cores and one"
        " disk."
    )
    return "\n".join([*lines, "", method])


def figures(values: Sequence[float]) -> str:
    median = statistics.median(values)
    digits = 0 if median >= 100 else 1
    return f"{median:.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--parts", default="commits,failover", help="failover includes the backlog")
    parser.add_argument("--rounds", type=int, default=5, help="of pgbench and of the backlog")
    parser.add_argument("--seconds", type=int, default=4, help="of each pgbench run")
    parser.add_argument("--megabytes", type=int, default=256, help="of WAL in the backlog")
    parser.add_argument("--failovers", type=int, default=5)
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    parts = set(options.parts.split(","))
    if not parts <= {"commits", "failover"}:
        parser.error("--parts takes commits, failover or both")
    if run(["stat", "-f", "-c", "%T", tempfile.gettempdir()]).stdout.strip() in ("tmpfs", "ramfs"):
        parser.error("a flush costs nothing in memory: set TMPDIR to a directory on a real disk")
    samples: Samples = defaultdict(list)
    if "commits" in parts:
        measure_commits(samples, options.rounds, options.seconds)
    for number in range(options.failovers if "failover" in parts else 0):
        measure_failover(samples, options.megabytes, number, 0 if number else options.rounds)
    text = table(samples, options)
    print(text)
    if options.write is not None:
        shown = [line for line in text.splitlines() if not NOT_ON_PAGE.search(line)]
        brief = medians(shown, {0: "measurement", 1: "keeper", 2: "baseline"})
        counts = f"Trials: {min(options.rounds, options.failovers)}."
        write(options.write, f"{brief}\n\n{counts}", "keeper")


if __name__ == "__main__":
    main()
