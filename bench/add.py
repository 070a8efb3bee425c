"""Measure how long `failoverd add` takes, compared with a plain pg_basebackup of the same data.

Both copy the same primary to the same empty host, in alternating order. `add` is timed from the
start of the command until it reports that the node streams, which leaves out its closing checks.
pg_basebackup only copies. Requires root.

    python -m bench.add [--trials 5] [--megabytes 1024] [--write docs/performance.md]
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from bench.page import medians, write
from failoverd.text import size
from tests.lab.harness.hosts.server import (
    DATA_DIR,
    REPLICATION_PASSWORD,
    REPLICATION_ROLE,
    START_LOG,
    DatabaseHost,
)
from tests.lab.harness.lab import Lab
from tests.lab.harness.operators.add_and_remove import Growing

MOST_RATIO = 1.15
LIMIT_S = 1800
ROWS_PER_MEGABYTE = 128
HEAD = """\
| data | trials | `pg_basebackup` | `failoverd add` | of that, before the copy | ratio |
|---|---|---|---|---|---|"""
PAGE_COLUMNS = {0: "data", 1: "trials", 3: "`add`", 4: "of that, preparation", 2: "`pg_basebackup`"}


@dataclass(frozen=True, slots=True)
class Addition:
    total_s: float
    before_copy_s: float
    """The time spent inspecting and preparing the host, until the daemon has the request."""


def fill(primary: DatabaseHost, megabytes: int) -> None:
    """Write a table with one uncompressed row per page. To save time, no WAL is written for it."""
    primary.pg_ctl_stop()
    minimal = "-c wal_level=minimal -c max_wal_senders=0"
    primary.pg_ctl("start", "-w", "-s", "-l", START_LOG, "-o", minimal)
    statements = f"""
        begin;
        create table ballast (b text) with (autovacuum_enabled = false);
        alter table ballast alter b set storage plain;
        insert into ballast
        select repeat(md5(n::text), 250) from generate_series(1, {megabytes * ROWS_PER_MEGABYTE}) n;
        commit;
        checkpoint"""
    primary.sql(statements, timeout_s=LIMIT_S)
    primary.pg_ctl_stop()
    primary.start()


def empty(host: DatabaseHost) -> None:
    """Remove the host's copy, and let the disk finish its pending writes before the next trial."""
    host.run(["rm", "-rf", DATA_DIR], timeout_s=LIMIT_S)
    os.sync()


def time_base_backup(primary: DatabaseHost, host: DatabaseHost) -> float:
    command = [f"{host.bin_dir}/pg_basebackup", "-D", DATA_DIR, "-X", "stream", "-c", "fast"]
    command += ["-h", primary.address, "-U", REPLICATION_ROLE]
    began = time.monotonic()
    host.run(command, user="postgres", env={"PGPASSWORD": REPLICATION_PASSWORD}, timeout_s=LIMIT_S)
    took_s = time.monotonic() - began
    sys.stderr.write(f"pg_basebackup took {took_s:.1f} s.\n")
    empty(host)
    return took_s


def time_add(operator: Growing, host: DatabaseHost) -> Addition:
    began = time.monotonic()
    command = operator.starts(f"failoverd add {host.name} --yes")
    assert command.stdout is not None
    lines = [(time.monotonic() - began, line) for line in command.stdout]
    status = command.wait()
    transcript = "".join(f"{at_s:6.2f} {line}" for at_s, line in lines)
    assert status == 0, transcript
    assert host.sql("select status from pg_stat_wal_receiver") == "streaming"
    total_s = next(at_s for at_s, line in lines if f"{host.name} is a standby of" in line)
    if os.environ.get("VERBOSE"):
        sys.stderr.write(transcript)
    sys.stderr.write(f"failoverd add took {total_s:.1f} s.\n")
    before_copy_s = next(at_s for at_s, line in lines if "is being copied" in line)
    operator.runs(f"failoverd remove {host.name} --yes")
    empty(host)
    return Addition(total_s, before_copy_s)


def measure(megabytes: int, trials: int) -> tuple[str, float]:
    """Return the table's row, and the ratio of the median times."""
    plain: list[float] = []
    additions: list[Addition] = []
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        operator = Growing(lab)
        pg1, pg2 = lab.servers
        fill(pg1, megabytes)
        data_bytes = int(pg1.sql("select sum(pg_database_size(oid)) from pg_database"))
        operator.sets_up("pg1")
        empty(pg2)
        for trial in range(trials):
            if trial % 2:
                additions.append(time_add(operator, pg2))
            plain.append(time_base_backup(pg1, pg2))
            if not trial % 2:
                additions.append(time_add(operator, pg2))
    totals = [addition.total_s for addition in additions]
    before_s = statistics.median(addition.before_copy_s for addition in additions)
    ratio = statistics.median(totals) / statistics.median(plain)
    cells = (size(data_bytes), trials, _figures(plain), _figures(totals), f"{before_s:.1f}")
    return f"| {' | '.join(map(str, cells))} | {ratio:.2f} |", ratio


def _figures(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.1f} / {max(seconds):.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--megabytes", type=int, default=1024)
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    row, ratio = measure(options.megabytes, options.trials)
    print(f"{HEAD}\n{row}")
    print(f"The ratio is {'within' if ratio <= MOST_RATIO else 'ABOVE'} the goal of {MOST_RATIO}.")
    if options.write is not None:
        write(options.write, medians([HEAD, row], PAGE_COLUMNS), "add")


if __name__ == "__main__":
    main()
