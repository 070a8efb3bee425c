"""Measure the outage when the primary keeps running but cannot commit.

    python -m bench.stalls [--trials 5] [--write FILE]

Each trial boots a new asynchronous pair with the settings of `setup`, and three run at once.
The same command resumes an interrupted run, unless the source code has changed. The exit status is
1 if a trial fails as it would in `make ways-out DRAWN=1`. Needs root.
"""

import argparse
import statistics
import sys
from pathlib import Path

from bench.page import write
from bench.saved_results import results_directory
from tests.lab.ways_out.campaign import Trial, run_labs
from tests.lab.ways_out.clusters import Layout
from tests.lab.ways_out.drawn_faults import DrawnCase
from tests.lab.ways_out.events import PRIMARY, Fault
from tests.lab.ways_out.resources import CRAWLS, ERRORS, HANGS

PAIR, LASTS_S, LABS = Layout(has_keeper=False), 31, 3
FAULTS = {
    "its data disk hangs": Fault(PRIMARY, "disk", "data", HANGS, LASTS_S),
    "its data disk returns I/O errors": Fault(PRIMARY, "disk", "data", ERRORS, 1),
    "half of its packets are lost": Fault(PRIMARY, "link", "all+both", CRAWLS, LASTS_S),
}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--directory", type=Path, default=results_directory("stalls"))
    parser.add_argument("--write", type=Path, help="the page to update")
    options = parser.parse_args()
    trials_of = {
        title: [Trial(n, DrawnCase(PAIR, fault), options.directory) for n in range(options.trials)]
        for title, fault in FAULTS.items()
    }
    run_labs([trial for trials in trials_of.values() for trial in trials], LABS)
    lines = ["| the primary's fault | trials | outage | longest |", "|---" * 4 + "|"]
    has_failed = False
    for title, trials in trials_of.items():
        results = [result for trial in trials if (result := trial.saved_result())]
        if len(results) < len(trials):
            sys.exit("The lab failed in some trials. Repeat the command to play them.")
        outages_s = [result.took_s for result in results]
        median_s = statistics.median(outages_s)
        lines.append(f"| {title} | {len(results)} | {median_s:.0f} | {max(outages_s):.0f} |")
        has_failed = has_failed or any(result.failures for result in results)
    print(text := "\n".join(lines))
    if options.write:
        write(options.write, text, "stalls")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
