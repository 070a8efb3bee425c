"""Measure the WAL salvage time and the write outage for different amounts of standby lag.

Each trial stops the standby's walsender, writes WAL and kills the primary, in a fresh lab. For
comparison, it then sends as many bytes through `ssh a cat | ssh b cat`. Requires root.

    python -m bench.salvage [--trials 3] [--megabytes 0,1,16,64,256] [--write docs/performance.md]
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from bench.failover import COMMITS_A_SECOND
from tests.lab.harness.cluster import Watched, watched
from tests.lab.harness.held_back import fill, hold_back
from tests.lab.harness.host import UNPRIVILEGED
from tests.lab.harness.lab import Lab
from tests.lab.harness.server import DATA_DIR, HOME

LIMIT_S = 120
BEGIN, END = "<!-- salvage: begin -->", "<!-- salvage: end -->"


@dataclass(frozen=True, slots=True)
class Trial:
    carried_bytes: float
    salvage_s: float
    """Time in the state `salvaging`."""
    outage_s: float
    piped_s: float
    """The time to copy as many bytes from the old primary with `ssh a cat | ssh b cat`."""


def trials(megabytes: int, count: int) -> Iterator[Trial]:
    for _ in range(count):
        with (
            tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
            Lab.start(Path(directory)) as lab,
        ):
            w = watched(lab, synchronous=False, rate=COMMITS_A_SECOND)
            if megabytes:
                hold_back(w.pg1, w.pg2)
                fill(w.pg1, megabytes)
                w.ledger.wait_for(COMMITS_A_SECOND, 30)
            w.pg1.kill9_all()
            w.ledger.wait_for_node("pg2", LIMIT_S)
            w.wait_until_failed_over(LIMIT_S)
            w.ledger.wait_for(COMMITS_A_SECOND, 30)
            account = w.ledger.check(w.pg2, enough=100)
            assert account.lost == (), f"acknowledged and lost: {account.lost}"
            carried = lab.monitor.metric("failoverd_wal_salvaged_bytes_total") or 0.0
            salvage_s = lab.monitor.metric("failoverd_step_duration_seconds_sum", step="salvage")
            yield Trial(
                carried, salvage_s or 0.0, account.outage_ms / 1000, piped_s(w, int(carried))
            )


def piped_s(w: Watched, size: int) -> float:
    """Time a copy through the monitor host, including the final sync, as salvage does it."""
    etc = "/etc/failoverd"
    ssh = f"ssh -o UserKnownHostsFile={etc}/known_hosts -i {etc}/id_ed25519 postgres@"
    read = f"cat {DATA_DIR}/pg_wal/0* | head -c {size}"
    write = f"cat >{HOME}/piped; sync {HOME}/piped"
    began = time.monotonic()
    script = f"{ssh}{w.pg1.address} '{read}' | {ssh}{w.pg2.address} '{write}'"
    w.lab.monitor.run(["sh", "-c", script], user=UNPRIVILEGED, timeout_s=LIMIT_S)
    return time.monotonic() - began


def row(megabytes: int, count: int) -> str:
    results = list(trials(megabytes, count))
    carried = statistics.median(trial.carried_bytes for trial in results) / 1024 / 1024
    salvage = _figures([trial.salvage_s for trial in results])
    outage = _figures([trial.outage_s for trial in results])
    piped = _figures([trial.piped_s for trial in results])
    return f"| {megabytes} MB | {count} | {carried:.1f} MB | {salvage} | {piped} | {outage} |"


def _figures(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.2f} / {max(seconds):.2f}"


def write(page: Path, table: str) -> None:
    before, _, rest = page.read_text().partition(BEGIN)
    page.write_text(f"{before}{BEGIN}\n{table}\n{END}{rest.partition(END)[2]}")


HEAD = """\
| behind by | trials | copied | in salvage, median / max | `ssh a cat \\| ssh b cat` \
| write outage, median / max |
|---|---|---|---|---|---|"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--megabytes", default="0,1,16,64,256")
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    print(HEAD, flush=True)
    rows = []
    for megabytes in options.megabytes.split(","):
        rows.append(row(int(megabytes), options.trials))
        print(rows[-1], flush=True)
    if options.write is not None:
        caption = "Times are in seconds. Measured with `make bench-salvage`."
        write(options.write, "\n".join([caption, "", HEAD, *rows]))


if __name__ == "__main__":
    main()
