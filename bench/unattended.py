"""Measures outages and lost commits in the unattended scenarios, for failoverd and Patroni.

    python -m bench.unattended [--trials 5] [--labs 3] [--scenarios 1,4] [--write FILE]
    python -m bench.unattended --keeper

Several labs run at once because they mostly wait, but only one is being built at any time, since
building takes a whole core. A cluster is used for another trial if all its nodes stream again once
its hosts have booted. `failoverd ack` is run in between, so that none inherits a cooldown.
Needs root.

With --keeper, failoverd runs alone, with the keeper and `synchronous: strict`. A lost commit of
either client then fails the run.
"""

import argparse
import multiprocessing
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Mapping, MutableSequence, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from bench import patroni
from bench.page import medians, write
from bench.patroni_cluster import PatroniCluster
from tests.lab.harness.clusters.booted import BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.sites import recommended
from tests.lab.harness.lab import Lab
from tests.lab.unattended.scenarios import SCENARIOS, Outcome, Scenario, Wait, measure, play

FAILOVERD, PATRONI = "failoverd", "Patroni"
SETTINGS = {"rejoin_delay": "5s"}
POLL_PERIOD_S = {FAILOVERD: 1, PATRONI: 10}
"""The manager's polling period. Each fault is injected at a random moment within it."""
AFTERMATH_S = 5
"""How long the clients keep running after the application can write again."""
REPAIR_S = 30
Results = Mapping[tuple[int, str], Sequence[Outcome | None]]
"""The trials by scenario number and manager. None means that the cluster did not recover."""


Trial = tuple[Scenario, str]
"""A scenario and the manager that it is played against."""


def build(lab: Lab, manager: str, *, keeper: bool, sites: bool) -> BootedCluster:
    if sites:
        return recommended(lab, SETTINGS)
    if manager == FAILOVERD:
        return InstalledCluster.build(lab, settings=SETTINGS, keeper=keeper)
    return PatroniCluster.build(lab)


def run_trial(scenario: Scenario, manager: str, cluster: BootedCluster) -> Outcome | None:
    time.sleep(2 + random.uniform(0, POLL_PERIOD_S[manager]))
    try:
        since = play(scenario, cluster)
        cluster.wait_until_protected() if manager == PATRONI else cluster.wait_until_recovered()
        time.sleep(AFTERMATH_S)
        cluster.wait_for_writes()
        outcome = measure(cluster, since)
    except AssertionError as error:
        print(f"{scenario.name}, {manager}: {error}\n{cluster.lab.evidence()}", file=sys.stderr)
        return None
    print(f"{scenario.name}, {manager}: {outcome}", file=sys.stderr, flush=True)
    return outcome


def repair(cluster: BootedCluster) -> bool:
    """Boot the lost hosts, and return whether the cluster becomes ready for another fault."""
    try:
        cluster.power_on(*cluster.hosts)
        cluster.wait_until_recovered(REPAIR_S)
        if isinstance(cluster, InstalledCluster):
            cluster.wait_until(
                lambda: not cluster.monitor.failoverd("ack", check=False).returncode, 10, "ack"
            )
        cluster.wait_until_protected(REPAIR_S)
    except AssertionError:
        return False
    return True


def take_trial(pending: MutableSequence[Trial], lock, manager: str | None) -> Trial | None:
    """Remove and return the next trial, or the next one for `manager` if that is given."""
    with lock:
        indexes = (n for n, (_, each) in enumerate(pending[:]) if manager in (None, each))
        index = next(indexes, None)
        return None if index is None else pending.pop(index)


def run_lab(
    pending: MutableSequence[Trial], pending_lock, build_lock, layout: Mapping[str, bool]
) -> list[tuple[Trial, Outcome | None]]:
    """Run trials until none is pending."""
    results = []
    while trial := take_trial(pending, pending_lock, None):
        with (
            tempfile.TemporaryDirectory(prefix="failoverd-bench-") as directory,
            Lab.start(Path(directory)) as lab,
        ):
            lab.allow_two_primaries("each outcome counts them")
            with build_lock:
                cluster = build(lab, trial[1], **layout)
            while trial:
                results.append((trial, outcome := run_trial(*trial, cluster)))
                if outcome is None or not pending or not repair(cluster):
                    break
                trial = take_trial(pending, pending_lock, trial[1])
    return results


def run_trials(
    scenarios: Sequence[Scenario], managers: Sequence[str], trials: int, labs: int, **layout: bool
) -> Results:
    def waits_s(scenario: Scenario) -> float:
        return sum(step.seconds for step in scenario.steps if isinstance(step, Wait))

    longest_first = sorted(scenarios, key=waits_s, reverse=True)
    pending = [(s, manager) for s in longest_first for _ in range(trials) for manager in managers]
    results: dict[tuple[int, str], list[Outcome | None]] = {}
    context = multiprocessing.get_context("spawn")
    with context.Manager() as sharing, ProcessPoolExecutor(labs, context) as pool:
        shared = sharing.list(pending), sharing.Lock(), sharing.Lock(), layout
        for future in [pool.submit(run_lab, *shared) for _ in range(labs)]:
            for (scenario, manager), outcome in future.result():
                results.setdefault((scenario.number, manager), []).append(outcome)
    return results


def _median(outcomes: Sequence[Outcome | None], field: str) -> float | None:
    if not outcomes or None in outcomes:
        return None
    return statistics.median(getattr(outcome, field) for outcome in outcomes)


def _outage_cell(outcomes: Sequence[Outcome | None]) -> str:
    outage_s, avoidable_s = _median(outcomes, "outage_s"), _median(outcomes, "avoidable_s")
    if outage_s is None:
        return "**did not recover**" if outcomes else "-"
    return f"{outage_s:.1f}" + ("" if avoidable_s == outage_s else f" ({avoidable_s:.1f})")


def _loss_cell(outcomes: Sequence[Outcome | None]) -> str:
    recovered = [outcome for outcome in outcomes if outcome]
    if not recovered:
        return "-"
    fields = ("lost", "lost_by_second_client", "stale")
    return " / ".join(str(max(getattr(outcome, f) for outcome in recovered)) for f in fields)


def table(scenarios: Sequence[Scenario], results: Results, trials: int, labs: int) -> str:
    lines = [
        "| scenario | outage, failoverd | outage, Patroni | ratio | lost, failoverd"
        " | lost, Patroni |",
        "|---|---|---|---|---|---|",
    ]
    for scenario in scenarios:
        both = [results.get((scenario.number, manager), []) for manager in (FAILOVERD, PATRONI)]
        ours, theirs = (_median(outcomes, "avoidable_s") for outcomes in both)
        ratio = f"{ours / theirs:.2f}" if ours and theirs and max(ours, theirs) >= 0.5 else "-"
        cells = [*map(_outage_cell, both), ratio, *map(_loss_cell, both)]
        lines.append(f"| {scenario.number}. {scenario.description} | {' | '.join(cells)} |")
    counts = f"Trials per scenario and tool: {trials}. Labs running at once: {labs}"
    return "\n".join([*lines, "", f"{counts}, on {os.cpu_count()} cores."])


def page_text(text: str, results: Results, trials: int, labs: int) -> str:
    """Return the outages of the printed table, and each tool's largest loss."""
    lost: dict[str, int] = {}
    for (_, manager), outcomes in results.items():
        counts = [max(o.lost, o.lost_by_second_client) for o in outcomes if o]
        lost[manager] = max([lost.get(manager, 0), *counts])
    outages = medians([text], {0: "scenario", 1: FAILOVERD, 2: PATRONI})
    losses = ", ".join(f"{manager} {count}" for manager, count in lost.items())
    return f"{outages}\n\nTrials: {trials}. Parallel labs: {labs}. Most commits lost: {losses}."


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--labs", type=int, default=3, help="how many trials run at once")
    parser.add_argument("--scenarios", help="numbers, separated by commas; default: all")
    parser.add_argument("--without-patroni", action="store_true")
    parser.add_argument("--keeper", action="store_true", help="use `setup --keeper`")
    parser.add_argument("--sites", action="store_true", help="the same, in three distant sites")
    parser.add_argument("--write", type=Path)
    options = parser.parse_args()
    options.keeper |= options.sites
    if options.keeper and options.write:
        parser.error("the page has no table for --keeper")
    options.without_patroni |= options.keeper
    numbers = options.scenarios.split(",") if options.scenarios else None
    scenarios = [s for s in SCENARIOS if numbers is None or str(s.number) in numbers]
    if numbers is not None and len(scenarios) != len(numbers):
        parser.error(f"--scenarios takes distinct numbers from 1 to {len(SCENARIOS)}")
    if not options.without_patroni and not patroni.is_installed():
        parser.error("Patroni could not be installed. Pass --without-patroni to go on without it.")
    managers = [FAILOVERD] if options.without_patroni else [FAILOVERD, PATRONI]
    results = run_trials(
        scenarios,
        managers,
        options.trials,
        options.labs,
        keeper=options.keeper,
        sites=options.sites,
    )
    text = table(scenarios, results, options.trials, options.labs)
    print(text)
    if options.write is not None:
        write(options.write, page_text(text, results, options.trials, options.labs), "unattended")
    ours = [outcome for s in scenarios for outcome in results[s.number, FAILOVERD]]
    has_loss = any(outcome and outcome.lost + outcome.lost_by_second_client for outcome in ours)
    has_failed = any(outcome is None or outcome.stale for outcome in ours)
    return int(has_failed or (options.keeper and has_loss))


if __name__ == "__main__":
    sys.exit(main())
