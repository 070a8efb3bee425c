"""Measure what being watched costs a primary whose host has only a share of a core. Requires root.

Three asynchronous pairs on hosts that really boot run side by side: one that nobody watches, one as
`failoverd setup` leaves it, and one under Patroni with its default settings. Each primary is
throttled to the same share at the same time, under the lab's light client or a saturating pgbench.

    python -m bench.throttled [--trials 3] [--seconds 30] [--shares 2,5] [--loads light]
                              [--only failoverd] [--profile] [--write FILE]

`--profile` also prints which of the primary's processes used the CPU time.

Fails on a failover, or if failoverd misses one of the goals in `missed_goals`.
"""

import argparse
import contextlib
import itertools
import re
import statistics
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from bench import bounds, idle, patroni
from bench.page import write
from bench.patroni_cluster import PatroniCluster
from bench.unattended import FAILOVERD, PATRONI
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.server import APPLICATION_ROLE

SETUPS = {
    idle.NOBODY: idle.unmonitored,
    FAILOVERD: InstalledCluster.build,
    PATRONI: PatroniCluster.build,
}
LIGHT, SATURATING = "light", "pgbench"
CLIENTS, PROGRESS_FILE = 16, "/tmp/pgbench.log"
REST_S = 10
"""How long the hosts run unthrottled before each trial."""
SAMPLE_EVERY_S = 2
AMPLE_PERCENT = 10
"""From this share on, the baseline is the unwatched server. Below it, the baseline is Patroni."""
LEAST_RATIO = 0.9


class Condition(NamedTuple):
    load: str
    percent: int


@dataclass(frozen=True, slots=True)
class Trial:
    commits_per_s: float
    seconds_with_a_write: int
    protected: float
    """The share of samples in which the dead-man switch was armed and the verdict was `well`."""
    profile: idle.Measurement


Trials = Mapping[Condition, Sequence[Trial]]


def pgbench_target(cluster: BootedCluster) -> str:
    return f"host={cluster.servers[0].address} user={APPLICATION_ROLE} dbname=postgres"


def is_protected(cluster: BootedCluster) -> bool:
    if not isinstance(cluster, InstalledCluster):
        return False
    status = cluster.status()
    return bool(status["dead_man"]["armed"]) and status["verdict"]["level"] == "well"


@contextlib.contextmanager
def saturated(cluster: BootedCluster) -> Iterator[None]:
    """Run pgbench. Its logins are not what is measured, so they precede the block."""
    primary, sessions = (
        cluster.servers[0],
        "from pg_stat_activity where application_name = 'pgbench'",
    )
    options = ["-n", "-N", f"-c{CLIENTS}", "-T3600", "-P1", "--progress-timestamp"]
    script = f'exec pgbench "$@" 2>{PROGRESS_FILE}'
    load = cluster.monitor.spawn(["sh", "-c", script, "sh", *options, pgbench_target(cluster)])
    primary.wait_for_sql(f"select count(*) {sessions}", str(CLIENTS))
    yield
    primary.sql(f"select pg_terminate_backend(pid) {sessions}")
    load.communicate(timeout=60)


def run_trial(cluster: BootedCluster, condition: Condition, seconds: int, barrier) -> Trial:
    primary, samples, is_saturated = cluster.servers[0], [], condition.load == SATURATING

    def watch() -> None:
        # The last second that counts must lie wholly within the throttled period.
        while (left_s := began + seconds + 1.2 - time.time()) > 0:
            time.sleep(min(left_s, SAMPLE_EVERY_S))
            samples.append(is_protected(cluster))

    with saturated(cluster) if is_saturated else contextlib.nullcontext():
        barrier.wait()
        primary.limit_cpu(condition.percent / 100)
        began = time.time()
        used_s, elapsed_s = idle.cpu_during([primary], watch)
        primary.limit_cpu(None)
    if is_saturated:
        commits = pgbench_commits(cluster.monitor.run(["cat", PROGRESS_FILE]).stdout, began)
    else:
        ledgers = (client.commits_since(began) for client in cluster.clients)
        commits = Counter(int(commit.at - began) for commit in itertools.chain(*ledgers))
    counts = [commits[second] for second in range(seconds)]
    profile = idle.Measurement({who: s / elapsed_s for who, s in used_s.items()}, None, ())
    return Trial(sum(counts) / seconds, sum(map(bool, counts)), statistics.mean(samples), profile)


def pgbench_commits(progress: str, began: float) -> Counter[int]:
    """Return the commits in each second, from the progress lines that cover only that period."""
    commits: Counter[int] = Counter()
    lines = [
        tuple(map(float, line)) for line in re.findall(r"progress: (\S+) s, (\S+) tps", progress)
    ]
    for (since, _), (until, per_s) in itertools.pairwise(lines):
        if since >= began:
            commits[int(since - began)] += round(per_s * (until - since))
    return commits


def measure(
    setup: str, conditions: Sequence[Condition], seconds: int, build_lock, barrier
) -> Trials:
    trials: dict[Condition, list[Trial]] = {}
    with idle.lab_beside_others(barrier) as lab:
        with build_lock:
            cluster = SETUPS[setup](lab)
            cluster.primary.sql(f"grant create on schema public to {APPLICATION_ROLE}")
            cluster.monitor.run(["pgbench", "-i", "-q", pgbench_target(cluster)], timeout_s=120)
        for condition in conditions:
            if condition.load == SATURATING:
                for client in cluster.clients:
                    client.stop()
            barrier.wait()
            time.sleep(REST_S)
            trial = run_trial(cluster, condition, seconds, barrier)
            if isinstance(cluster, InstalledCluster):
                cluster.wait_until(lambda: is_protected(cluster), 300, "all is well again")
            assert cluster.promotions() == [], f"a failover at {condition}:\n{cluster.evidence()}"
            trials.setdefault(condition, []).append(trial)
            print(f"{condition.load}, {condition.percent} %, {setup}: {cell([trial])}", flush=True)
    return trials


def median(trials: Sequence[Trial], figure: str) -> float:
    return statistics.median(getattr(trial, figure) for trial in trials)


def cell(trials: Sequence[Trial]) -> str:
    return f"{median(trials, 'commits_per_s'):.0f} ({median(trials, 'seconds_with_a_write'):.0f})"


def summary(results: Mapping[str, Trials]) -> str:
    rows = []
    for condition in next(iter(results.values())):
        cells = [cell(trials[condition]) for trials in results.values()]
        protected = (
            median(results[FAILOVERD][condition], "protected") if FAILOVERD in results else 0
        )
        rows.append([condition.load, f"{condition.percent} %", *cells, f"{100 * protected:.0f} %"])
    return idle.table(("load", "share", *results, "protected"), rows)


def missed_goals(results: Mapping[str, Trials]) -> Iterator[str]:
    if results.keys() != SETUPS.keys():
        return
    for condition, trials in results[FAILOVERD].items():
        where, is_ample = (
            f"{condition.load} at {condition.percent} %",
            condition.percent >= AMPLE_PERCENT,
        )
        baseline, unwatched = idle.NOBODY if is_ample else PATRONI, results[idle.NOBODY][condition]
        ratio = median(trials, "commits_per_s") / median(
            results[baseline][condition], "commits_per_s"
        )
        if ratio < LEAST_RATIO:
            yield f"With {where}, the commits are {ratio:.2f} of those watched by {baseline}."
        if median(trials, "seconds_with_a_write") < median(unwatched, "seconds_with_a_write"):
            yield f"With {where}, fewer seconds have a write than unwatched."
        if is_ample and condition.load == LIGHT and median(trials, "protected") < 1:
            yield f"With {where}, the cluster was not protected all the time."


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--shares", default="25,10,5,2", help="percent of a core")
    parser.add_argument("--loads", default=f"{LIGHT},{SATURATING}")
    parser.add_argument("--only", choices=list(SETUPS), action="append", help="measure this column")
    parser.add_argument("--profile", action="store_true")
    parser.add_argument("--write", type=Path, help="the page whose section to update")
    options = parser.parse_args()
    setups = list(dict.fromkeys(options.only or SETUPS))
    if PATRONI in setups and not patroni.is_installed():
        parser.error("Patroni could not be installed. Choose the other columns with --only.")
    conditions = [
        Condition(load, int(percent))
        for load in (LIGHT, SATURATING)
        if load in options.loads.split(",")
        for _ in range(options.trials)
        for percent in options.shares.split(",")
    ]
    results = idle.side_by_side(measure, setups, conditions, options.seconds)
    text = summary(results)
    print(text)
    for setup, trials in results.items() if options.profile else ():
        for condition, (first, *_) in trials.items():
            print(f"\n{condition}, watched by {setup}:\n\n{idle.breakdown(first.profile)}")
    if options.write is not None:
        write(
            options.write,
            f"{text}\n\nTrials: {options.trials} of {options.seconds} s.",
            "throttled",
        )
    bounds.exit_on(missed_goals(results))


if __name__ == "__main__":
    main()
