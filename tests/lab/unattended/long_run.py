"""Plays the scenarios in seeded random order on one cluster, with no command typed. Needs root.

    python -m tests.lab.unattended.long_run [--faults 200] [--seed 1] [--directory DIR]

After each fault the lost hosts boot, and the next fault follows as soon as every node streams and
the dead-man switch is armed. The run fails if the cluster does not recover or has two primaries.

With --directory the run can be resumed. When it reaches --faults or --minutes, or receives SIGINT
or SIGTERM, it cuts the power between two faults and saves the hosts' disks. The same command boots
them again and continues, provided that the commit is the same.
"""

import argparse
import itertools
import json
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

from tests.lab.harness.clusters.installed import InstalledCluster
from tests.lab.harness.hosts.powered import DebianServer, PgdgServer
from tests.lab.harness.lab import Lab
from tests.lab.harness.python_tree import CHECKOUT
from tests.lab.unattended.scenarios import (
    SCENARIOS,
    SHORTENED_SETTINGS,
    Scenario,
    Wait,
    survive_and_repair,
)

UNITS = {"debian": DebianServer, "pgdg": PgdgServer}


@dataclass
class Progress:
    """The progress of a run, which is saved with the hosts' disks so that it can be resumed."""

    commit: str
    seed: int
    standbys: int
    synchronous: bool
    unit: str
    outages_s: list[float] = field(default_factory=list)
    """The outage of each fault that the cluster has survived."""


def order(seed: int) -> Iterator[Scenario]:
    """Yield the scenarios for ever. Each round has all of them, in another order."""
    shuffler = random.Random(seed)
    while True:
        yield from shuffler.sample(SCENARIOS, len(SCENARIOS))


def describe_shortening() -> str:
    lines = [f"Settings changed after setup: {json.dumps(SHORTENED_SETTINGS)}", "Waits shortened:"]
    for scenario in SCENARIOS:
        waits = [step for step in scenario.steps if isinstance(step, Wait)]
        if changes := ", ".join(f"{wait.seconds:g} s to {wait.at_least_s:g} s" for wait in waits):
            lines.append(f"  {scenario.name}: {changes}")
    lines.append("Detection, the dead-man switch's TTL and all rate limits are as installed.")
    return "\n".join(lines)


def current_commit() -> str:
    command = ["git", "-C", str(CHECKOUT), "describe", "--always", "--dirty", "--exclude=*"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def load_progress(saved: Path, fresh: Progress) -> Progress:
    """Return the saved progress, or `fresh` if there is none. Exit if it is of another run."""
    file = saved / "progress.json"
    if not file.exists():
        return fresh
    progress = Progress(**json.loads(file.read_text()))
    for name in ("commit", "seed", "standbys", "synchronous", "unit"):
        if getattr(progress, name) != getattr(fresh, name):
            sys.exit(
                f"The saved run has {name} {getattr(progress, name)}, not {getattr(fresh, name)}."
                f"\nTo start again: rm -r {saved}"
            )
    return progress


def start_cluster(lab: Lab, progress: Progress, saved: Path) -> InstalledCluster:
    if not progress.outages_s:
        synchronous = {"synchronous": "managed"} if progress.synchronous else {}
        settings = {**SHORTENED_SETTINGS, **synchronous}
        return InstalledCluster.build(
            lab, standbys=progress.standbys, kind=UNITS[progress.unit], settings=settings
        )
    cluster = InstalledCluster(lab, progress.standbys, UNITS[progress.unit])
    cluster.power_off(*cluster.hosts)
    for host in cluster.hosts:
        host.restore_disks(saved / host.name)
    # Delete the saved state, so that a run that fails cannot be resumed from before its failure.
    shutil.rmtree(saved)
    cluster.power_on(*cluster.hosts)
    cluster.start_clients()
    cluster.wait_until_protected()
    return cluster


def save(cluster: InstalledCluster, progress: Progress, saved: Path) -> None:
    cluster.power_off(*cluster.hosts)
    shutil.rmtree(saved, ignore_errors=True)
    for host in cluster.hosts:
        host.save_disks(saved / host.name)
    (saved / "progress.json").write_text(json.dumps(asdict(progress)))


def play_faults(cluster: InstalledCluster, progress: Progress, faults: int, minutes: float) -> None:
    interrupted = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: interrupted.set())
    deadline = time.monotonic() + minutes * 60
    for scenario in itertools.islice(order(progress.seed), len(progress.outages_s), faults):
        if interrupted.is_set() or time.monotonic() > deadline:
            break
        began = time.monotonic()
        report(f"{len(progress.outages_s) + 1:3} {scenario.name:28}", end="")
        outcome = survive_and_repair(scenario, cluster)
        progress.outages_s.append(outcome.outage_s)
        report(
            f" outage {outcome.outage_s:5.1f} s, {outcome.lost} lost,"
            f" primary {cluster.primary.name}, ready again after {time.monotonic() - began:.0f} s"
        )
    cluster.assert_never_two_primaries()


def report(text: str, end: str = "\n") -> None:
    sys.stdout.write(text + end)
    sys.stdout.flush()


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--faults", type=int, default=200, help="in total, with resumed ones")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=float("inf"), help="stop after this long")
    parser.add_argument("--standbys", type=int, default=1)
    parser.add_argument("--synchronous", action="store_true", help="use synchronous: managed")
    parser.add_argument("--unit", choices=UNITS, default="debian", help="pgdg starts faster")
    parser.add_argument("--directory", type=Path, help="where the run is saved and resumed from")
    options = parser.parse_args()
    logs = Path(tempfile.mkdtemp(prefix="failoverd-long-run-"))
    saved = (options.directory or logs).resolve() / "saved"
    fresh = Progress(
        current_commit(), options.seed, options.standbys, options.synchronous, options.unit
    )
    progress = load_progress(saved, fresh)
    report(f"Commit {progress.commit}, seed {progress.seed}, logs in {logs}")
    report(describe_shortening())
    if len(progress.outages_s) < options.faults:
        with Lab.start(logs) as lab:
            try:
                cluster = start_cluster(lab, progress, saved)
                play_faults(cluster, progress, options.faults, options.minutes)
            except AssertionError as error:
                report(f"\n{lab.evidence()}\nFAILED: {error}")
                return 1
            if options.directory and progress.outages_s:
                save(cluster, progress, saved)
    shutil.rmtree(logs)
    outages_s = progress.outages_s or [0.0]
    report(
        f"{len(progress.outages_s)} of {options.faults} faults survived, never two primaries."
        f" Outage: median {statistics.median(outages_s):.1f} s, longest {max(outages_s):.1f} s."
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
