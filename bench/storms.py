"""Measures the seconds without a write in storms of overlapping faults, for failoverd and Patroni.

    python -m bench.storms --seeds 80 --first 1001 [--labs 3] [--write FILE]
    python -m bench.storms --seeds 100 --first 101 --mix --without-patroni
    python -m bench.storms --seeds 50 --keeper
    python -m bench.storms --sites
    python -m bench.storms --harsh --seeds 60
    python -m bench.storms --waits --seeds 50

tests/lab/unattended/storms.py defines a storm. Needs root. After each storm, the figures and node
names in failoverd's reports are compared with the clients' records.

Each storm leaves its logs, a merged timeline.txt and result.json in a directory of its own. A storm
that has a result is not played again, so the same command resumes an interrupted run. The default
directory is named after failoverd's source code, so a change to the code starts afresh. Patroni's
is named after the benchmark's code instead, so its storms are not played again after such a change.

bench/storm_causes.py attributes each second without a write to a cause. That is computed from the
storm's facts.json whenever the command runs, also for the storms of an earlier run.

Seeds 1001 to 1080 give the published figure. Tune failoverd only on seeds below 1000. The reserved
ones are spent once the details of their storms have guided a change.

No setting is shortened. A cluster is reused for another storm if all its nodes stream again.
`failoverd ack` is run between two storms, so that none inherits a cooldown or a used-up
max_per_day. After a failover that lost commits, the verdict takes the 60 s of rejoin_delay.

bench/harsh_trial.py describes --harsh. It sets rejoin_delay to 0, and keeps the logs only of a
storm that failed, recovered slowly or needed a command other than `setup`.

bench/keeper_trial.py describes --waits, which plays keeper storms. It also sets rejoin_delay to 0.
"""

import argparse
import compileall
import contextlib
import json
import multiprocessing
import os
import random
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Mapping, MutableSequence, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import patroni
from bench.harsh_trial import HarshTrial
from bench.keeper_trial import KeeperTrial
from bench.page import medians, write
from bench.patroni_cluster import PatroniCluster
from bench.saved_results import results_directory
from bench.storm_causes import Cause, attribute, table
from bench.storm_facts import Facts
from bench.storm_ratio import ratio_of_totals
from bench.storm_trial import Outcome, Trial
from bench.unattended import FAILOVERD, PATRONI
from tests.lab.harness.clusters import sites
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.disk import NoLoopDevicesError, require_loop_devices
from tests.lab.harness.lab import Lab
from tests.lab.harness.operators.safeguards import kill_watcher
from tests.lab.harness.python_tree import CHECKOUT
from tests.lab.unattended.scenarios import SHORTENED_SETTINGS
from tests.lab.unattended.storms import STORM_S, harsh_schedule, keeper_schedule, schedule

MIX = ((1, False), (2, False), (1, True), (2, True))
"""The number of standbys and whether replication is synchronous, indexed by the seed modulo 4."""
SLOW_RECOVERY_S = 60
SETTLED_S = 2
"""The shortest time between the cluster's being ready and a storm's first fault."""
MEASURED_SEEDS = range(1001, 1081)
PATRONI_SOURCES = (
    "bench/patroni*.py",
    "bench/storm_trial.py",
    "tests/lab/unattended/storms.py",
)
LOOKAHEAD = 8
"""How far a lab looks ahead for a storm that fits its cluster. Both tools thus advance together."""


@dataclass(frozen=True, slots=True)
class Cluster:
    tool: str
    standbys: int
    is_synchronous: bool
    has_keeper: bool = False
    has_sites: bool = False
    is_harsh: bool = False
    judges_waits: bool = False

    @property
    def is_benchmark(self) -> bool:
        """Whether the storms measure downtime, so that no setting or other lab may distort it."""
        return not (self.is_harsh or self.judges_waits)

    @property
    def layout(self) -> str:
        mode = "keeper" if self.has_keeper else "sync" if self.is_synchronous else "async"
        return f"{self.standbys + 1}-nodes-{mode}{'-sites' if self.has_sites else ''}"

    def build(self, lab: Lab) -> BootedCluster:
        if self.tool == PATRONI:
            return PatroniCluster.build(
                lab, standbys=self.standbys, synchronous=self.is_synchronous
            )
        if self.has_sites and self.standbys == 1:
            return sites.recommended(lab)
        if self.has_sites:
            settings = {**sites.AUTOMATIC, "synchronous_from": "other_site"}
            return sites.in_sites(lab, sites.TWO_AND_TWO, sites.NORTH, settings, keeper=True)
        settings = {} if self.is_benchmark else dict(SHORTENED_SETTINGS)
        if self.is_synchronous and not self.has_keeper:
            settings["synchronous"] = "managed"
        return InstalledCluster.build(
            lab, standbys=self.standbys, settings=settings, keeper=self.has_keeper
        )


def harsh_cluster(seed: int) -> Cluster:
    """Return the cluster for a harsh storm. Odd seeds have the keeper."""
    standbys, has_keeper = 1 + seed // 2 % 2, seed % 2 == 1
    return Cluster(FAILOVERD, standbys, has_keeper, has_keeper, is_harsh=True)


def keeper_cluster(seed: int) -> Cluster:
    """Return the cluster for a keeper storm. Odd seeds have a pair, and even ones three nodes."""
    return Cluster(FAILOVERD, 2 - seed % 2, is_synchronous=True, has_keeper=True, judges_waits=True)


@dataclass(frozen=True, slots=True)
class Storm:
    seed: int
    cluster: Cluster
    run_directory: Path

    @property
    def directory(self) -> Path:
        name = f"{self.seed:03}-{self.cluster.tool.lower()}-{self.cluster.layout}"
        prefix = (
            "harsh-" if self.cluster.is_harsh else "waits-" if self.cluster.judges_waits else ""
        )
        return self.run_directory / (prefix + name)

    def saved_outcome(self) -> Outcome | None:
        file = self.directory / "result.json"
        return Outcome(**json.loads(file.read_text())) if file.exists() else None

    def causes(self, outcome: Outcome) -> Counter[Cause]:
        """Return the seconds without a write by cause, or nothing if no facts were saved."""
        file = self.directory / "facts.json"
        if not file.exists():
            return Counter()
        return Counter(attribute(Facts.load(file), outcome.seconds_without_write).values())

    def play(self, cluster: BootedCluster) -> Outcome:
        self.directory.mkdir(parents=True, exist_ok=True)
        kind, draw = (HarshTrial, harsh_schedule) if self.cluster.is_harsh else (Trial, schedule)
        if self.cluster.judges_waits:
            kind, draw = KeeperTrial, keeper_schedule
        faults = draw(self.seed, self.cluster.standbys)
        # The faults' random times already spread them over Patroni's polling period of 10 s.
        time.sleep(max(0, SETTLED_S - faults[0].start_s) + random.random())
        trial, outcome = kind(cluster, faults), None
        try:
            outcome = trial.run()
        finally:
            if outcome is None or not self.cluster.is_harsh or self.is_notable(outcome):
                trial.save_evidence(self.directory)
        if self.cluster.is_benchmark:
            trial.facts().save(self.directory / "facts.json")
        unfinished = self.directory / "result.new"
        unfinished.write_text(json.dumps(asdict(outcome)) + "\n")
        unfinished.rename(self.directory / "result.json")
        return outcome

    def describe(self, outcome: Outcome) -> str:
        after_s = outcome.streaming_after_s
        causes = ", ".join(f"{cause} {seconds}" for cause, seconds in self.causes(outcome).items())
        facts = [
            f"{len(outcome.seconds_without_write):2} s without a write{causes and f' ({causes})'}",
            "NOT ALL STREAMING" if after_s is None else f"all streaming after {after_s:.0f} s",
            f"TWO PRIMARIES ({outcome.stale} commits)" if outcome.stale else "one primary",
            "NO WRITES"
            if outcome.lost is None
            else f"lost commits {outcome.lost} / {outcome.lost_by_second_client}",
            f"promotions {outcome.promotions}",
            f"faults up to {outcome.late_s:.1f} s late",
            *(f"FALSE FIGURE in {error}" for error in outcome.false_figures),
            *(f"VIOLATION: {violation}" for violation in outcome.violations),
            *(f"ran `{command}`" for command in outcome.commands),
        ]
        if outcome.needless_wait_s is not None:
            facts.append(f"longest needless wait {outcome.needless_wait_s:.1f} s")
            facts.append(f"keeper alone without a daemon {outcome.keeper_alone_s:.0f} s")
        return f"seed {self.seed:3} {self.cluster.tool:9} {self.cluster.layout}: {', '.join(facts)}"

    def is_notable(self, outcome: Outcome) -> bool:
        return (
            self.has_failed(outcome)
            or (outcome.streaming_after_s or 0) > SLOW_RECOVERY_S
            or any(not command.startswith("setup") for command in outcome.commands)
        )

    def has_failed(self, outcome: Outcome) -> bool:
        has_loss = bool(outcome.lost or outcome.lost_by_second_client)
        return (
            outcome.streaming_after_s is None
            or outcome.stale > 0
            or bool(outcome.false_figures)
            or bool(outcome.violations)
            or (self.cluster.is_synchronous and has_loss and not self.cluster.is_harsh)
        )


def is_reusable(cluster: BootedCluster, kind: Cluster, outcome: Outcome) -> bool:
    """Return whether the cluster is as good as new, and wait until it is ready for a fault."""
    if outcome.streaming_after_s is None or outcome.stale:
        return False
    if outcome.violations and outcome.needless_wait_s is None:  # A wait leaves no damage.
        return False
    if (
        isinstance(cluster, InstalledCluster)
        and cluster.monitor.failoverd("ack", check=False).returncode
    ):
        return False
    try:
        if kind.tool == FAILOVERD and kind.is_benchmark:
            for server in cluster.servers:
                kill_watcher(server)  # Its successor has not used up any of its three restarts.
        cluster.wait_until_protected(120)  # On a busy machine, a new cluster takes longer still.
    except AssertionError:
        return False
    return True


def take_storm(pending: MutableSequence[Storm], lock, cluster: Cluster | None) -> Storm | None:
    """Remove and return the next storm, or the next one for `cluster` if that is given."""
    with lock:
        storms = pending[:]
        is_comparison = len({storm.cluster.tool for storm in storms}) > 1
        for index, storm in enumerate(storms[:LOOKAHEAD] if is_comparison else storms):
            if cluster in (None, storm.cluster):
                return pending.pop(index)
    return None


def run_lab(pending: MutableSequence[Storm], pending_lock, build_lock) -> None:
    """Play storms until none is pending.

    If the lab itself fails, even in its final checks, its last storm has no result.
    """
    while storm := take_storm(pending, pending_lock, None):
        try:
            with (
                tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
                Lab.start(Path(directory)) as lab,
            ):
                lab.allow_two_primaries("each outcome counts them")
                # Building takes a whole core, which would distort the other labs' figures.
                with build_lock if storm.cluster.is_benchmark else contextlib.nullcontext():
                    cluster = storm.cluster.build(lab)
                while True:
                    outcome = storm.play(cluster)
                    print(storm.describe(outcome), flush=True)
                    if not pending or not is_reusable(cluster, storm.cluster, outcome):
                        break
                    if not (following := take_storm(pending, pending_lock, storm.cluster)):
                        break
                    storm = following
        except Exception:  # noqa: BLE001 - the other storms are still worth playing
            (storm.directory / "result.json").unlink(missing_ok=True)
            print(f"The lab failed in {storm}:\n{traceback.format_exc()}", file=sys.stderr)


def run_storms(storms: Sequence[Storm], labs: int) -> None:
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(labs, context) as pool:
        shared = manager.list(storms), manager.Lock(), manager.Lock()
        for future in [pool.submit(run_lab, *shared) for _ in range(min(labs, len(storms)))]:
            future.result()


PAGE_COLUMNS = {0: "tool", 2: "seconds down", 4: "recovered", 5: "two primaries", 6: "lost commits"}


def completed_by_all(
    outcomes: Mapping[Storm, Outcome], tools: Sequence[str]
) -> dict[str, dict[int, Outcome]]:
    """Return each tool's outcomes for the seeds that all have completed, so that sums compare."""
    plays = Counter(storm.seed for storm in outcomes)
    return {
        tool: {
            storm.seed: outcome
            for storm, outcome in outcomes.items()
            if storm.cluster.tool == tool and plays[storm.seed] == len(tools)
        }
        for tool in tools
    }


def ratio_text(outcomes: Mapping[Storm, Outcome]) -> str:
    ours, theirs = completed_by_all(outcomes, (FAILOVERD, PATRONI)).values()
    ratio = ratio_of_totals([
        (len(ours[seed].seconds_without_write), len(theirs[seed].seconds_without_write))
        for seed in ours
    ])  # fmt: skip
    return (
        f"failoverd's seconds without a write are **{ratio.value:.2f}** of Patroni's, with a 95 %"
        f" interval of {ratio.low:.2f} to {ratio.high:.2f}."
    )


def page_text(outcomes: Mapping[Storm, Outcome], labs: int) -> str:
    seeds = sorted({storm.seed for storm in outcomes})
    totals = medians([summary(outcomes, (FAILOVERD, PATRONI), labs)], PAGE_COLUMNS)
    method = f"Trials: {len(seeds)} storms, seeds {seeds[0]} to {seeds[-1]}. Parallel labs: {labs}."
    return f"{ratio_text(outcomes)}\n\n{totals}\n\n{method}"


def summary(outcomes: Mapping[Storm, Outcome], tools: Sequence[str], labs: int) -> str:
    """Return a table of the seeds that every tool has completed."""
    by_tool = completed_by_all(outcomes, tools)
    if not by_tool[tools[0]]:
        return "No seed was completed."
    lines = [
        "| tool | storms | seconds without a write | seconds with a write | all nodes streamed"
        " again | two primaries | lost commits |",
        "|---|---|---|---|---|---|---|",
    ]
    for tool in tools:
        results = by_tool[tool].values()
        down_s = sum(len(outcome.seconds_without_write) for outcome in results)
        cells = (
            tool,
            len(results),
            down_s,
            f"{100 - 100 * down_s / (STORM_S * len(results)):.0f} %",
            sum(outcome.streaming_after_s is not None for outcome in results),
            sum(outcome.stale > 0 for outcome in results),
            sum(outcome.lost or 0 for outcome in results),
        )
        lines.append(f"| {' | '.join(map(str, cells))} |")
    lines.append("")
    if len(tools) > 1:
        lines.append(ratio_text(outcomes))
    layouts = ", ".join(sorted({storm.cluster.layout for storm in outcomes}))
    lines.append(f"Clusters: {layouts}. Labs running at once: {labs}, on {os.cpu_count()} cores.")
    return "\n".join(lines)


def causes_summary(outcomes: Mapping[Storm, Outcome], tools: Sequence[str]) -> str:
    """Return a table of the seconds without a write by cause, for the same seeds as `summary`."""
    plays = Counter(storm.seed for storm in outcomes)
    seconds = {tool: Counter[Cause]() for tool in tools}
    for storm, outcome in outcomes.items():
        if plays[storm.seed] == len(tools):
            seconds[storm.cluster.tool] += storm.causes(outcome)
    return table(seconds)


def harsh_summary(outcomes: Mapping[Storm, Outcome]) -> str:
    """Return the counts of the faults and of their results, and where each failure's logs are."""
    results = outcomes.values()
    failed = [storm for storm, outcome in outcomes.items() if storm.has_failed(outcome)]
    streaming = [outcome for outcome in results if outcome.streaming_after_s is not None]
    schedules = (harsh_schedule(storm.seed, storm.cluster.standbys) for storm in outcomes)
    faults = Counter(fault.kind for faults in schedules for fault in faults)
    counts = {
        "storms": len(outcomes),
        "with the keeper": sum(storm.cluster.has_keeper for storm in outcomes),
        "passed": len(outcomes) - len(failed),
        "faults": ", ".join(f"{kind} {count}" for kind, count in sorted(faults.items())),
        "promotions": sum(outcome.promotions for outcome in results),
        "recovered by themselves": sum(not outcome.commands for outcome in streaming),
        "recovered by commands from status": sum(bool(outcome.commands) for outcome in streaming),
        "did not recover": len(outcomes) - len(streaming),
        "with two primaries": sum(outcome.stale > 0 for outcome in results),
        "with lost commits": sum(bool(o.lost or o.lost_by_second_client) for o in results),
        "with a false statement about loss": sum(bool(o.false_figures) for o in results),
        "with another violation": sum(bool(outcome.violations) for outcome in results),
    }
    lines = [f"{name}: {count}" for name, count in counts.items()]
    return "\n".join([*lines, *(f"FAILED: {storm.directory}" for storm in failed)])


def keeper_summary(outcomes: Mapping[Storm, Outcome]) -> str:
    """Return what the keeper storms covered and found, and where each failure's logs are."""
    results = outcomes.values()
    failed = [storm for storm, outcome in outcomes.items() if storm.has_failed(outcome)]
    faults = Counter(kind for outcome in results for kind in outcome.daemon_faults)
    counts = {
        "storms": len(outcomes),
        "passed": len(outcomes) - len(failed),
        "faults": ", ".join(f"{kind} {count}" for kind, count in sorted(faults.items())),
        "promotions": sum(outcome.promotions for outcome in results),
        "did not recover": sum(outcome.streaming_after_s is None for outcome in results),
        "with two primaries": sum(outcome.stale > 0 for outcome in results),
        "with lost commits": sum(bool(o.lost or o.lost_by_second_client) for o in results),
        "with a needless stop or too long a wait": sum(
            bool(outcome.violations) for outcome in results
        ),
        "longest needless wait": f"{max((o.needless_wait_s for o in results), default=0):.1f} s",
        "keeper alone without a daemon": f"{sum(o.keeper_alone_s for o in results):.0f} s",
    }
    lines = [f"{name}: {count}" for name, count in counts.items()]
    return "\n".join([*lines, *(f"FAILED: {storm.directory}" for storm in failed)])


def option_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=20, help="how many seeds to play")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument(
        "--only", type=int, nargs="+", metavar="SEED", help="play these seeds instead"
    )
    parser.add_argument("--labs", type=int, default=3, help="how many storms run at once")
    tools = parser.add_mutually_exclusive_group()
    tools.add_argument("--without-patroni", action="store_true")
    tools.add_argument("--without-failoverd", action="store_true")
    parser.add_argument("--standbys", type=int, choices=(1, 2), default=1)
    parser.add_argument("--synchronous", action="store_true", help="use `synchronous: managed`")
    parser.add_argument("--mix", action="store_true", help="vary those two options by seed")
    parser.add_argument(
        "--keeper", action="store_true", help="failoverd alone, after `setup --keeper`"
    )
    parser.add_argument(
        "--sites", action="store_true", help="like --keeper, with three sites that fail as a whole"
    )
    parser.add_argument(
        "--harsh", action="store_true", help="failoverd alone, in harsh storms on varying clusters"
    )
    parser.add_argument(
        "--waits", action="store_true", help="failoverd alone, in keeper storms on varying clusters"
    )
    parser.add_argument("--directory", type=Path, help="where to keep results and logs")
    parser.add_argument("--write", type=Path, help="the page whose section on storms to update")
    return parser


def parse_options() -> argparse.Namespace:
    parser = option_parser()
    options = parser.parse_args()
    if min(options.seeds, options.labs) < 1:
        parser.error("--seeds and --labs must be at least 1")
    varying = (options.mix, options.harsh, options.waits)
    if any(varying) and (options.synchronous or options.standbys != 1):
        parser.error("--mix, --harsh and --waits choose --standbys and --synchronous themselves")
    try:
        require_loop_devices()
    except NoLoopDevicesError as error:
        parser.error(str(error))
    options.keeper |= options.sites
    if sum(map(bool, (options.keeper, *varying, options.write))) > 1:
        parser.error("--keeper, --mix, --harsh, --waits and --write cannot be combined")
    options.without_patroni |= options.keeper or options.harsh or options.waits
    options.synchronous |= options.keeper
    options.seeds = sorted(set(options.only or range(options.first, options.first + options.seeds)))
    absent = {FAILOVERD: options.without_failoverd, PATRONI: options.without_patroni}
    options.tools = [tool for tool, is_absent in absent.items() if not is_absent]
    if not options.tools:
        parser.error("Patroni does not play these storms")
    is_usual_pair = options.standbys == 1 and not options.synchronous
    is_measurement = options.seeds == list(MEASURED_SEEDS) and is_usual_pair
    if options.write and (any(absent.values()) or not is_measurement):
        parser.error("the page compares both tools on asynchronous pairs, with the reserved seeds")
    if not options.without_patroni and not patroni.is_installed():
        parser.error("Patroni could not be installed. Pass --without-patroni to go on without it.")
    return options


def main() -> int:
    options = parse_options()
    tools = options.tools
    directories = {
        FAILOVERD: (options.directory or results_directory("storms")).resolve(),
        PATRONI: (options.directory or results_directory("storms", PATRONI_SOURCES)).resolve(),
    }
    layouts = MIX if options.mix else [(options.standbys, options.synchronous)]
    layouts = [(1, True), (3, True)] if options.sites else layouts
    cluster_of = harsh_cluster if options.harsh else keeper_cluster if options.waits else None
    storms = [
        Storm(
            seed,
            cluster_of(seed)
            if cluster_of
            else Cluster(tool, *layouts[seed % len(layouts)], options.keeper, options.sites),
            directories[tool],
        )
        for seed in options.seeds
        for tool in tools
    ]
    for tool in tools:
        print(f"Results and logs of {tool}: {directories[tool]}", flush=True)
    for storm in storms:
        if outcome := storm.saved_outcome():
            print(f"{storm.describe(outcome)} (earlier run)", flush=True)
    # An installation is precompiled. Lab hosts would compile the daemon again at each start.
    compileall.compile_dir(CHECKOUT / "failoverd", quiet=1)
    with contextlib.suppress(KeyboardInterrupt):
        run_storms([storm for storm in storms if not storm.saved_outcome()], options.labs)
    outcomes = {storm: outcome for storm in storms if (outcome := storm.saved_outcome())}
    summarize = harsh_summary if options.harsh else keeper_summary if options.waits else None
    if summarize:
        print(summarize(outcomes))
    else:
        print(f"\n{summary(outcomes, tools, options.labs)}\n\n{causes_summary(outcomes, tools)}")
    if missing := len(storms) - len(outcomes):
        print(f"Storms without a result: {missing}. Repeat the command to play them.")
        return 1
    if options.write is not None:
        write(options.write, page_text(outcomes, options.labs), "storms")
    ours = [storm for storm in storms if storm.cluster.tool == FAILOVERD]
    failed = [storm for storm in ours if storm.has_failed(outcomes[storm])]
    for storm in () if summarize else failed:
        print(f"FAILED: {storm.describe(outcomes[storm])}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
