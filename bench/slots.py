"""Measure what keeping a logical slot adds to the write outage of a crash. Requires root.

python -m bench.slots [--trials 5] [--majors 13 16 18]

Prints a table, and fails if one slot whose consumer keeps up adds more than 2 s.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from tests.lab.harness.consumers import feeding
from tests.lab.harness.lab import Lab

LIMIT_S = 2.0
SETUPS = {"no slot": ("report", 0), "no slot, `keep`": ("keep", 0), "one slot, `keep`": ("keep", 1)}


def trial(major: int, setup: str) -> float:
    """Return the longest gap between acknowledged commits, and check that none was lost."""
    key, slots = SETUPS[setup]
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        f = feeding(lab, major, logical_slots=key)
        f.reader.sql("drop subscription warehouse")
        if slots:
            f.w.wait(lambda: len(f.w.status()["logical_slots"]) == 1, 30, "one slot is left")
            f.wait_until_slots_survive("host_loss" if major >= 17 else "crash")
        else:
            f.switch("pg_recvlogical", on=False)
            f.w.pg1.wait_for_sql(
                "select active from pg_replication_slots where slot_name = 'feed'", "f"
            )
            f.w.pg1.sql("select pg_drop_replication_slot('feed'); checkpoint")
            f.w.wait(lambda: not f.survives(), 30, "no slot is left")
        f.w.ledger.wait_for(250, 60)
        f.w.pg1.kill9_all()
        f.w.wait_until_failed_over()
        assert ("Slot feed continues" in f.report()) == bool(slots)
        account = f.w.ledger.check(f.w.pg2, enough=250)
        assert account.lost == (), f"acknowledged and lost: {account.lost}"
        return account.outage_ms / 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--majors", type=int, nargs="+", default=[13, 16, 18])
    options = parser.parse_args()
    print(f"Median write outage in seconds, of {options.trials} crashes (`make bench-slots`).\n")
    print(f"| PostgreSQL | {' | '.join(SETUPS)} |\n|{'---|' * (len(SETUPS) + 1)}")
    added_s = []
    for major in options.majors:
        medians = [
            statistics.median(trial(major, setup) for _ in range(options.trials))
            for setup in SETUPS
        ]
        print(f"| {major} | {' | '.join(f'{median:.2f}' for median in medians)} |", flush=True)
        added_s.append(medians[-1] - medians[0])
    if max(added_s) > LIMIT_S:
        sys.exit(f"A slot adds {max(added_s):.2f} s, more than {LIMIT_S:g} s.")


if __name__ == "__main__":
    main()
