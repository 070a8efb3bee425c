"""Measure outages and rejoins of the production-like cluster, for failoverd and Patroni.

    python -m bench.production [--trials 5] [--only failoverd] [--scale small] [--write FILE]

Each tool gets one cluster, in turn, whose buffers are made dirty before every fault. Patroni has
its fastest settings, pg_rewind, and a permanent slot for the backup server. `rejoin_delay` is 0.
A rejoin lasts from the new primary's first commit until the old one streams on the new timeline.
A lost host is powered on after that commit.

The part `footprint` compares the daemon with one that watches an empty database at the same time.

Every result is saved at once, so the same command resumes an interrupted run, unless the source
code has changed. The exit status is 1 for a broken promise, or at full scale for a regression from
the figures in bench/bounds.py. Needs root and 12 GB of memory.
"""

import argparse
import json
import multiprocessing
import random
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from bench import bounds, patroni
from bench.idle import SETTLED_S, process_cpu_s
from bench.page import write
from bench.patroni_cluster import RECEIVED_TIMELINE, PatroniCluster
from bench.saved_results import results_directory
from bench.unattended import FAILOVERD, PATRONI
from tests.lab.harness.clusters.booted import RECOVERY_S, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.production import SCALES, Production, Scale
from tests.lab.harness.hosts.powered import PoweredServer
from tests.lab.harness.lab import Lab
from tests.lab.harness.services.backups import ARCHIVE_SETTINGS, BackupServer
from tests.lab.unattended.scenarios import measure
from tests.support.waiting import wait_until

CRASH, LOST_HOST, SWITCHOVER = "crash", "lost host", "switchover"
FAULTS = (CRASH, LOST_HOST, SWITCHOVER)
FOOTPRINT, LARGE, EMPTY = "footprint", "large", "empty"
PARTS = (FAILOVERD, PATRONI, FOOTPRINT)
FOOTPRINT_PERIOD_S = 30
"""Five periods include one readiness probe."""
LIMIT_S = 300


class Results:
    """The figures of each trial, by part and case, in a file that outlives the run."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._file = directory / "results.jsonl"
        self._file.touch()

    def add(self, part: str, case: str, figures: dict[str, float]) -> None:
        line = json.dumps({"part": part, "case": case, **figures})
        print(time.strftime("%T"), line, file=sys.stderr, flush=True)
        with self._file.open("a") as file:
            file.write(f"{line}\n")

    def trials(self, part: str, case: str) -> list[dict[str, Any]]:
        trials = map(json.loads, self._file.read_text().splitlines())
        return [trial for trial in trials if (trial["part"], trial["case"]) == (part, case)]

    def median(self, part: str, case: str, figure: str) -> float:
        return statistics.median(trial[figure] for trial in self.trials(part, case))

    def footprint(self, case: str, figure: str) -> float:
        """Return the mean, which unlike the median includes infrequent work."""
        return statistics.mean(trial[figure] for trial in self.trials(FOOTPRINT, case))

    def complete_trials(self) -> int:
        cases = [(tool, fault) for tool in (FAILOVERD, PATRONI) for fault in FAULTS]
        cases += [(FOOTPRINT, LARGE), (FOOTPRINT, EMPTY)]
        return min(len(self.trials(*case)) for case in cases)


def start_lab() -> Lab:
    """Start a lab whose logs stay after the run."""
    directory = tempfile.mkdtemp(prefix="failoverd-bench-")
    print(time.strftime("%T"), f"Logs: {directory}", file=sys.stderr, flush=True)
    return Lab.start(Path(directory))


def build(lab: Lab, tool: str, scale: Scale, *, fastest: bool = True) -> Production:
    """Return the cluster. `fastest` selects the timing of Patroni."""
    if tool == FAILOVERD:
        return Production.build(lab, scale, settings={"rejoin_delay": "0s"})
    settings = {
        "slots": {BackupServer.slot: {"type": "physical"}},
        "postgresql": {
            "use_pg_rewind": True,
            "parameters": {"max_connections": scale.max_connections},
            "recovery_conf": {"restore_command": ARCHIVE_SETTINGS["restore_command"]},
        },
    }
    return Production.build(lab, scale, PatroniCluster, fastest=fastest, settings=settings)


def wait_for_rejoin(old: PoweredServer, new: PoweredServer) -> None:
    state = f"select state from pg_stat_replication where client_addr = '{old.address}'"
    timeline = str(new.timeline)
    wait_until(
        lambda: new.sql(state) == "streaming" and old.sql(RECEIVED_TIMELINE) == timeline,
        LIMIT_S, f"{old.name} streams again", interval_s=0.2,
    )  # fmt: skip


def inject(fault: str, cluster: BootedCluster, old: PoweredServer, new: PoweredServer) -> None:
    if fault == CRASH:
        cluster.kill_postmasters(old)
    elif fault == LOST_HOST:
        cluster.power_off(old)
    elif isinstance(cluster, InstalledCluster):
        cluster.monitor.failoverd("switchover", "--yes", timeout_s=LIMIT_S)
    else:
        patroni.switch_over(old, new)


def run_trial(production: Production, fault: str) -> dict[str, float]:
    cluster = production.cluster
    old, (new,) = cluster.primary, cluster.standbys
    if isinstance(cluster, PatroniCluster):
        cluster.sync()  # A power cut must not tear the configuration that the last trial rewrote.
    production.dirty_buffers()
    production.wait_for_sessions()
    cluster.wait_until_protected()
    if isinstance(cluster, InstalledCluster):
        production.backup_server.wait_until_streaming(old)
        # End the cooldown after the previous trial.
        cluster.wait_until(
            lambda: not cluster.monitor.failoverd("ack", check=False).returncode, RECOVERY_S, "ack"
        )
    # Patroni must have published the standby's position. Then pick a moment in the polling cycle.
    time.sleep(2 + random.random())
    since = time.time()
    with ThreadPoolExecutor() as pool:
        injection = pool.submit(inject, fault, cluster, old, new)
        cluster.wait_until(
            lambda: cluster.primary is new or (injection.done() and injection.result()),
            RECOVERY_S,
            "a new primary",
        )
        if fault == LOST_HOST:
            injection.result()
            cluster.power_on(old)
        wait_for_rejoin(old, new)
        rejoined_at = time.time()
        injection.result()
    first = next(c for c in cluster.ledger.commits_since(since) if c.node == new.name)
    outcome = measure(cluster, since)
    return {
        "outage_s": round(outcome.outage_s, 3),
        "rejoin_s": round(rejoined_at - first.at, 3),
        "lost": outcome.lost + outcome.lost_by_second_client,
        "stale": outcome.stale,
    }


def measure_faults(tool: str, scale: Scale, trials: int, results: Results) -> None:
    pending = [
        fault
        for trial in range(trials)
        for fault in FAULTS
        if trial >= len(results.trials(tool, fault))
    ]
    if not pending:
        return
    with start_lab() as lab:
        try:
            production = build(lab, tool, scale)
            for fault in pending:
                results.add(tool, fault, run_trial(production, fault))
            if tool == FAILOVERD:
                production.archive.wait_until_complete(production.cluster.primary)
                production.backup_server.wait_until_complete(production.cluster.primary)
        finally:
            (lab.directory / "evidence.txt").write_text(lab.evidence())


def sample_daemon(case: str, scale: Scale, periods: int, results: Results, barrier: Any) -> None:
    with start_lab() as lab:
        try:
            cluster = (
                Production.build(lab, scale).cluster
                if case == LARGE
                else InstalledCluster.build(lab)
            )
        except BaseException:
            barrier.abort()
            raise
        pid = int(cluster.monitor.show("MainPID", cluster.monitor_unit))
        (daemon,) = (p.outer_pid for p in cluster.monitor.processes() if p.pid == pid)
        barrier.wait()
        time.sleep(SETTLED_S)
        for _ in range(periods):
            before_s = sum(process_cpu_s(daemon))
            time.sleep(FOOTPRINT_PERIOD_S)
            percent = 100 * (sum(process_cpu_s(daemon)) - before_s) / FOOTPRINT_PERIOD_S
            resident = re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{daemon}/status").read_text())
            results.add(FOOTPRINT, case, {"cpu": round(percent, 2), "mb": int(resident[1]) >> 10})


def measure_footprint(scale: Scale, trials: int, results: Results) -> None:
    cases = LARGE, EMPTY
    periods = trials - min(len(results.trials(FOOTPRINT, case)) for case in cases)
    if periods <= 0:
        return
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(len(cases), context) as pool:
        shared = scale, periods, results, manager.Barrier(len(cases))
        for future in [pool.submit(sample_daemon, case, *shared) for case in cases]:
            future.result()


def page_text(results: Results) -> str:
    lines = ["| fault | outage (Patroni) | rejoin (Patroni) |", "|---|---|---|"]
    for fault in FAULTS:
        cells = [
            f"{results.median(tool, fault, figure):.1f}"
            for figure in ("outage_s", "rejoin_s")
            for tool in (FAILOVERD, PATRONI)
        ]
        lines.append("| {} | {} ({}) | {} ({}) |".format(fault, *cells))
    large, empty = (
        f"{results.footprint(case, 'mb'):.0f} MB, {results.footprint(case, 'cpu'):.2f} %"
        for case in (LARGE, EMPTY)
    )
    footprint = f"Daemon: {large} CPU (empty database: {empty})."
    return "\n".join([*lines, "", f"Trials: {results.complete_trials()}. {footprint}"])


def regressions(results: Results) -> Iterator[str]:
    for figure, by_fault in (("outage_s", bounds.LARGE_OUTAGE), ("rejoin_s", bounds.LARGE_REJOIN)):
        for fault, bound in by_fault.items():
            medians_s = (results.median(tool, fault, figure) for tool in (FAILOVERD, PATRONI))
            yield from bound.regressions(*medians_s)
    for figure, bound in bounds.LARGE_FOOTPRINT.items():
        yield from bound.regressions(*(results.footprint(case, figure) for case in (LARGE, EMPTY)))


def broken_promises(results: Results) -> Iterator[str]:
    for fault in FAULTS:
        for trial in results.trials(FAILOVERD, fault):
            if trial["stale"]:
                yield f"{fault}: two primaries"
            if trial["lost"] and fault != LOST_HOST:  # Replication is asynchronous.
                yield f"{fault}: {trial['lost']} lost commits"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--only", choices=PARTS, action="append", help="measure this part")
    parser.add_argument("--scale", choices=SCALES, default="full")
    parser.add_argument("--directory", type=Path, default=results_directory("production"))
    parser.add_argument("--write", type=Path, help="the page to update once all parts have run")
    options = parser.parse_args()
    parts, scale = options.only or PARTS, SCALES[options.scale]
    if options.write and options.scale != "full":
        parser.error("the page describes the full scale")
    if PATRONI in parts and not patroni.is_installed():
        parser.error("Patroni could not be installed. Choose the other parts with --only.")
    results = Results(options.directory / options.scale)
    for part in parts:
        if part == FOOTPRINT:
            measure_footprint(scale, options.trials, results)
        else:
            measure_faults(part, scale, options.trials, results)
    problems = list(broken_promises(results))
    if results.complete_trials():
        problems += regressions(results) if options.scale == "full" else []
        print(text := page_text(results))
        if options.write:
            write(options.write, text, "production")
    for problem in problems:
        print(f"Failed: {problem}")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
