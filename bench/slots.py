"""Measure what keeping a logical slot adds to the write outage of a crash. Requires root.

python -m bench.slots [--trials 5] [--majors 13 16 18] [--write docs/performance.md]

Fails on a regression from the figures in bench/bounds.py. The baseline is the first version.
"""

import argparse
import statistics
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from bench import bounds
from bench.page import write
from tests.lab.harness.clusters.logical_consumers import feeding
from tests.lab.harness.lab import Lab

SYNCHRONIZES_SLOTS = 17
"""The first version whose standbys keep a copy of a slot by themselves."""
HEAD = "| PostgreSQL | slots | trials | outage |\n|---|---|---|---|"


def trial(major: int, slots: int) -> float:
    """Return the longest gap between acknowledged commits, and check that none was lost."""
    with (
        tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
        Lab.start(Path(directory)) as lab,
    ):
        f = feeding(lab, major, auto_recovery=False)
        f.reader.sql("drop subscription warehouse")
        if slots:
            f.cluster.wait_until(
                lambda: len(f.cluster.status()["logical_slots"]) == 1, 30, "one slot is left"
            )
            f.wait_until_slots_survive("host_loss" if major >= SYNCHRONIZES_SLOTS else "crash")
        else:
            f.switch("pg_recvlogical", on=False)
            f.cluster.pg1.wait_for_sql(
                "select active from pg_replication_slots where slot_name = 'feed'", "f"
            )
            f.cluster.pg1.sql("select pg_drop_replication_slot('feed'); checkpoint")
            f.cluster.wait_until(lambda: not f.survives(), 30, "no slot is left")
        f.cluster.ledger.wait_for(250, 60)
        f.cluster.pg1.kill9_all()
        f.cluster.wait_until_failed_over()
        assert ("Slot feed continues" in f.report()) == bool(slots)
        account = f.cluster.ledger.check(f.cluster.pg2, enough=250)
        assert account.lost == (), f"acknowledged and lost: {account.lost}"
        return account.outage_ms / 1000


def regressions(outages_s: Mapping[int, float], without_slot_s: float) -> Iterator[str]:
    for major, outage_s in outages_s.items():
        bound = bounds.SYNCHRONIZED_SLOT if major >= SYNCHRONIZES_SLOTS else bounds.COPIED_SLOT
        yield from bound.regressions(outage_s, without_slot_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--majors", type=int, nargs="+", default=[16, 18])
    parser.add_argument("--write", type=Path)
    options, lines, medians = parser.parse_args(), [HEAD], []
    print(HEAD, flush=True)
    for major, slots in ((options.majors[0], 0), *((major, 1) for major in options.majors)):
        medians.append(statistics.median(trial(major, slots) for _ in range(options.trials)))
        lines.append(f"| {major} | {slots} | {options.trials} | {medians[-1]:.2f} |")
        print(lines[-1], flush=True)
    if options.write is not None:
        write(options.write, "\n".join(lines), "slots")
    bounds.exit_on(regressions(dict(zip(options.majors, medians[1:], strict=True)), medians[0]))


if __name__ == "__main__":
    main()
