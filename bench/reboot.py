"""Measure the outage of an unannounced reboot of the primary's host, for failoverd and Patroni.

    python -m bench.reboot [--trials 5] [--loads idle] [--tools failoverd] [--write FILE]

The host runs `reboot`, and boots once the other node has acknowledged a commit. Each tool gets one
pair for the loads `idle` and `pgbench`, and the cluster of bench/production.py for `large`.
failoverd's reboots alternate with `failoverd switchover`. Only one lab runs at a time.

Every result is saved at once, so the same command resumes an interrupted run, unless the source
code has changed. The exit status is 1 if failoverd loses a commit, or if its median outage is more
than 1 s longer than its switchover's, or longer than Patroni's with either of its settings.
Needs root, and 12 GB of memory for `large` at full scale.
"""

import argparse
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from bench import patroni, production
from bench.page import write
from bench.patroni_cluster import PatroniCluster
from bench.production import LIMIT_S, Results
from bench.saved_results import results_directory
from tests.lab.harness.clusters.booted import RECOVERY_S, BootedCluster
from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.clusters.production import SCALES, Scale
from tests.lab.harness.hosts.powered import Shutdown
from tests.lab.harness.hosts.server import APPLICATION_ROLE, DATABASE
from tests.lab.harness.lab import Lab
from tests.lab.harness.machine import BIN_DIR
from tests.lab.unattended.scenarios import measure

FAILOVERD, DEFAULT, FASTEST = "failoverd", "patroni-default", "patroni-fastest"
POLL_PERIOD_S = {FAILOVERD: 1, DEFAULT: 10, FASTEST: 1}
"""Each event begins at a random moment within the tool's polling period."""
TOOLS = tuple(POLL_PERIOD_S)
IDLE, PGBENCH, LARGE = "idle", "pgbench", "large"
LOADS = {IDLE: "idle", PGBENCH: "under `pgbench`", LARGE: "the large database"}
REBOOT, SWITCHOVER = "reboot", "switchover"
COLUMNS = {
    "failoverd": (FAILOVERD, REBOOT),
    "`failoverd switchover`": (FAILOVERD, SWITCHOVER),
    "Patroni, default": (DEFAULT, REBOOT),
    "Patroni, fastest": (FASTEST, REBOOT),
}
ALLOWANCE_S = 1.0
"""How much longer than a switchover's the outage may be."""
PGBENCH_CLIENTS = 8


class Pgbench:
    """Runs pgbench at full speed on the application's host, and again whenever it fails."""

    def __init__(self, cluster: BootedCluster) -> None:
        self._cluster = cluster
        hosts = ",".join(server.address for server in cluster.servers)
        conninfo = (
            f"host={hosts} user={APPLICATION_ROLE} dbname={DATABASE} connect_timeout=2"
            " target_session_attrs=read-write"
        )
        program = f"{BIN_DIR}/pgbench"
        cluster.primary.sql(f"grant create on schema public to {APPLICATION_ROLE}")
        cluster.lab.app.run([program, "-i", f"-s{PGBENCH_CLIENTS}", "-IdtGvp", conninfo])
        loop = 'while :; do "$@" >/dev/null 2>&1; sleep 0.2; done & read -r _'
        options = ["-n", f"-c{PGBENCH_CLIENTS}", "-T86400"]
        self._shell = cluster.lab.app.spawn(["sh", "-c", loop, "sh", program, *options, conninfo])
        cluster.lab.keep(self)

    def wait_until_running(self) -> None:
        sessions = "select count(*) from pg_stat_activity where application_name = 'pgbench'"
        self._cluster.primary.wait_for_sql(sessions, str(PGBENCH_CLIENTS), 60)

    def stop(self) -> None:
        """End the shell. The loop ends with its host."""
        with self._shell:
            self._shell.stdin.close()


def run_trial(cluster: BootedCluster, tool: str, event: str) -> dict[str, float]:
    old, (new,) = cluster.primary, cluster.standbys
    cluster.wait_until_protected()
    time.sleep(2 + random.uniform(0, POLL_PERIOD_S[tool]))
    figures, since = {}, time.time()
    if event == SWITCHOVER:
        cluster.monitor.failoverd("switchover", "--yes", timeout_s=LIMIT_S)
    else:
        cluster.shut_down(old, Shutdown.REBOOT)
        figures["shutdown_s"] = time.time() - since
    cluster.wait_until(lambda: cluster.primary is new, RECOVERY_S, "a new primary")
    cluster.power_on(old)
    booted_at = time.time()
    production.wait_for_rejoin(old, new)
    figures["rejoin_s"] = time.time() - booted_at
    outcome = measure(cluster, since)
    return {
        "outage_s": round(outcome.outage_s, 3),
        **{name: round(seconds, 3) for name, seconds in figures.items()},
        "lost": outcome.lost + outcome.lost_by_second_client,
        "stale": outcome.stale,
    }


def build_pair(lab: Lab, tool: str) -> BootedCluster:
    if tool == FAILOVERD:
        return InstalledCluster.build(lab)
    return PatroniCluster.build(lab, fastest=tool == FASTEST)


def build_large(lab: Lab, tool: str, scale: Scale) -> tuple[BootedCluster, Callable[[], None]]:
    """Return the cluster, and the function that restores its load before each trial."""
    manager = production.FAILOVERD if tool == FAILOVERD else production.PATRONI
    large = production.build(lab, manager, scale, fastest=tool == FASTEST)

    def prepare() -> None:
        large.dirty_buffers()
        large.wait_for_sessions()
        if tool == FAILOVERD:
            large.backup_server.wait_until_streaming(large.cluster.primary)

    return large.cluster, prepare


def pending_events(results: Results, tool: str, load: str, trials: int) -> list[str]:
    events = [event for each, event in COLUMNS.values() if each == tool]
    return [
        event
        for trial in range(trials)
        for event in events
        if trial >= len(results.trials(tool, f"{load} {event}"))
    ]


def measure_cluster(
    tool: str, loads: Sequence[str], scale: Scale, trials: int, results: Results
) -> None:
    """Measure the loads on one cluster: either `large` alone, or the others in their order."""
    pending = {load: pending_events(results, tool, load, trials) for load in loads}
    if not any(pending.values()):
        return
    with production.start_lab() as lab:
        try:
            is_large = LARGE in loads
            cluster, prepare = build_large(lab, tool, scale) if is_large else (None, None)
            cluster = cluster or build_pair(lab, tool)
            for load, events in pending.items():
                if load == PGBENCH and events:
                    prepare = Pgbench(cluster).wait_until_running
                for event in events:
                    if prepare is not None:
                        prepare()
                    results.add(tool, f"{load} {event}", run_trial(cluster, tool, event))
        finally:
            (lab.directory / "evidence.txt").write_text(lab.evidence())


def median(
    results: Results, load: str, tool: str, event: str, figure: str = "outage_s"
) -> float | None:
    case = f"{load} {event}"
    return results.median(tool, case, figure) if results.trials(tool, case) else None


def complete_trials(results: Results) -> int:
    return min(
        len(results.trials(tool, f"{load} {event}"))
        for load in LOADS
        for tool, event in COLUMNS.values()
    )


def page_text(results: Results) -> str:
    lines = [f"| cluster | {' | '.join(COLUMNS)} | rejoin |", "|---" * (len(COLUMNS) + 2) + "|"]
    for load, title in LOADS.items():
        figures = [median(results, load, *column) for column in COLUMNS.values()]
        figures.append(median(results, load, FAILOVERD, REBOOT, "rejoin_s"))
        cells = ("-" if figure is None else f"{figure:.1f}" for figure in figures)
        lines.append(f"| {title} | {' | '.join(cells)} |")
    return "\n".join([*lines, "", f"Trials: {complete_trials(results)}."])


def broken_promises(results: Results) -> Iterator[str]:
    for load in LOADS:
        for event in (REBOOT, SWITCHOVER):
            for trial in results.trials(FAILOVERD, f"{load} {event}"):
                if trial["stale"]:
                    yield f"{load}: two primaries in a {event}"
                if trial["lost"]:
                    yield f"{load}: {trial['lost']} lost commits in a {event}"
        outage_s = median(results, load, FAILOVERD, REBOOT)
        for title, (tool, event) in COLUMNS.items():
            other_s = median(results, load, tool, event)
            allowance_s = ALLOWANCE_S if event == SWITCHOVER else 0
            if outage_s is not None and other_s is not None and outage_s > other_s + allowance_s:
                yield f"{load}: the outage is {outage_s:.2f} s, against {other_s:.2f} s ({title})"


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--loads", choices=LOADS, nargs="+", default=list(LOADS))
    parser.add_argument("--tools", choices=TOOLS, nargs="+", default=TOOLS)
    parser.add_argument("--scale", choices=SCALES, default="full", help="of the large database")
    parser.add_argument("--directory", type=Path, default=results_directory("reboot"))
    parser.add_argument("--write", type=Path, help="the page to update once all parts have run")
    options = parser.parse_args()
    if options.write and options.scale != "full":
        parser.error("the page describes the full scale")
    if set(options.tools) != {FAILOVERD} and not patroni.is_installed():
        parser.error("Patroni could not be installed. Pass --tools failoverd to go on without it.")
    results = Results(options.directory / options.scale)
    for sharing in ((IDLE, PGBENCH), (LARGE,)):
        loads = [load for load in sharing if load in options.loads]
        for tool in options.tools:
            measure_cluster(tool, loads, SCALES[options.scale], options.trials, results)
    print(text := page_text(results))
    if options.write and complete_trials(results):
        write(options.write, text, "reboot")
    problems = list(broken_promises(results))
    for problem in problems:
        print(f"Failed: {problem}")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
