"""Plays pairs of a situation and an ending, with an operator who does only what `status` says.

The operator first brings the writes back (on_call.py), and then the protection (way_back.py).

    python -m tests.lab.ways_out.campaign [--seeds 100] [--first 1] [--labs 3] [--only WORD...]
                                          [--again] [--drawn [--patroni]]

With `--drawn`, each seed instead draws a load, and one or two faults or commands (drawn_faults.py).

Needs root. Each pair leaves result.json and transcript.txt in a directory of its own, and the logs
of the daemon and the servers if it failed. A pair that has a result is not played again, so the
same command resumes a run, and several commands can share one. The default directory is named after
failoverd's source code, so a change to the code starts afresh.

`--again` also replays the failed ones. An attempt that failed, or in which the lab failed, is kept
in a subdirectory, and still counts in the summary.
"""

# ruff: noqa: T201

import argparse
import compileall
import contextlib
import fcntl
import json
import multiprocessing
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import patroni
from bench.patroni_cluster import PatroniCluster
from bench.saved_results import results_directory
from tests.lab.harness.hosts.disk import NoLoopDevicesError, require_loop_devices
from tests.lab.harness.lab import Lab
from tests.lab.harness.python_tree import CHECKOUT
from tests.lab.ways_out.clusters import PREPARED_TRANSACTIONS, boot_cluster
from tests.lab.ways_out.drawn_faults import DrawnCase
from tests.lab.ways_out.pairs import Outcome, Pair, Result
from tests.lab.ways_out.verdict import Finding
from tests.lab.ways_out.world import World


@dataclass(frozen=True, slots=True)
class Trial:
    seed: int
    pair: Pair | DrawnCase
    run_directory: Path
    is_under_patroni: bool = False

    @property
    def directory(self) -> Path:
        return self.run_directory / f"{self.seed:03}-{self.pair}"

    def saved_result(self) -> Result | None:
        return _result_in(self.directory)

    def attempts(self) -> list[Result | None]:
        """Return the result of each finished attempt in order, or None where the lab failed."""
        directories = [*sorted(self.directory.glob("attempt-*")), self.directory]
        return [_result_in(d) for d in directories if _result_in(d) or (d / "error.txt").exists()]

    def reopen(self, *, again: bool) -> None:
        """Set the last attempt aside if the lab failed in it, or with `again` if it failed."""
        with self.locked() as is_ours:
            result = self.saved_result()
            has_failed = (self.directory / "error.txt").exists()
            if is_ours and (has_failed or (again and result and result.failures)):
                files = [f for f in self.directory.iterdir() if f.is_file() and f.name != "lock"]
                kept = self.directory / f"attempt-{len(self.attempts()):03}"
                kept.mkdir()
                for file in files:
                    file.rename(kept / file.name)

    @contextlib.contextmanager
    def locked(self) -> Iterator[bool]:
        """Lock the trial unless another lab is playing it, and yield whether that succeeded."""
        self.directory.mkdir(parents=True, exist_ok=True)
        with (self.directory / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                yield False
            else:
                yield True

    def _boot(self, lab: Lab, images: Path):
        if self.is_under_patroni:
            parameters = {"max_prepared_transactions": PREPARED_TRANSACTIONS}
            settings = {"postgresql": {"parameters": parameters}}
            return PatroniCluster.build(lab, synchronous=True, settings=settings)
        return boot_cluster(lab, self.pair.layout, images)

    def play(self, images: Path) -> Result:
        result, began_at = None, time.time()
        with tempfile.TemporaryDirectory(prefix="failoverd-") as place:
            try:
                with Lab.start(Path(place)) as lab:
                    world = World(self._boot(lab, images))
                    world.note(f"The cluster was ready after {time.time() - began_at:.0f} s.")
                    try:
                        result = self.pair.play(world)
                    finally:
                        (self.directory / "transcript.txt").write_text(world.transcript())
            finally:
                if result is None or result.failures:
                    for log in Path(place).glob("*.log"):
                        shutil.copy(log, self.directory)
        unfinished = self.directory / "result.new"
        unfinished.write_text(json.dumps(asdict(result)) + "\n")
        unfinished.rename(self.directory / "result.json")
        return result

    def describe(self, result: Result) -> str:
        facts = [f"seed {self.seed:3} {self.pair}: {result.outcome} after {result.took_s:.0f} s"]
        facts += [f"{result.lost_commits} commits lost"] if result.lost_commits else []
        facts += [f"struck at {result.aimed_at}"] if result.aimed_at else []
        facts += [f"steps: {'; '.join(result.steps)}"] if result.steps else []
        failures = (f"\n    {kind}: {detail}" for kind, detail in result.failures.items())
        return ", ".join(facts) + "".join(failures)


def _result_in(directory: Path) -> Result | None:
    file = directory / "result.json"
    return Result(**json.loads(file.read_text())) if file.exists() else None


def run_lab(trials: Sequence[Trial], images: Path) -> None:
    """Play each trial that has no result, unless another lab is playing it or has failed in it."""
    for trial in trials:
        error_file = trial.directory / "error.txt"
        with trial.locked() as is_ours:
            if not is_ours or trial.saved_result() or error_file.exists():
                continue
            try:
                print(trial.describe(trial.play(images)), flush=True)
            except Exception:  # noqa: BLE001 - the other pairs are still worth playing
                error_file.write_text(traceback.format_exc())
                print(f"The lab failed, so there is no result: {error_file}", flush=True)


def run_labs(trials: Sequence[Trial], labs: int, *, again: bool = False) -> None:
    # The images contain the host program, so they too are valid for one version of the source.
    images = results_directory("ways-out-images")
    for outdated in set(images.parent.glob("*")) - {images}:
        shutil.rmtree(outdated, ignore_errors=True)
    for trial in trials:
        trial.reopen(again=again)
    # An installation is precompiled. Lab hosts would compile the daemon again at each start.
    compileall.compile_dir(CHECKOUT / "failoverd", quiet=1)
    with ProcessPoolExecutor(labs, multiprocessing.get_context("spawn")) as pool:
        for future in [pool.submit(run_lab, trials, images) for _ in range(labs)]:
            future.result()


def summary(results: dict[Trial, Result]) -> str:
    """Return the counts, in all and with the keeper. A pair can fail in several ways."""
    counts = {name: Counter[bool]() for name in ("pairs", *Outcome)}
    for trial, result in results.items():
        for name in ("pairs", result.outcome, *(f"  {kind}" for kind in result.failures)):
            counts.setdefault(name, Counter())[trial.pair.layout.has_keeper] += 1
    lines = [f"{'':34}{'all':>5}{'with the keeper':>17}"]
    lines += [f"{name:34}{count.total():5}{count[True]:17}" for name, count in counts.items()]
    most = max((result.commands for result in results.values()), default=0)
    return "\n".join([*lines, f"The most commands that any pair needed: {most}"])


def drawn_summary(trials: Sequence[Trial]) -> str:
    """Return the counts of cases. A failure in any attempt counts, and a case can have several."""
    played = [attempts for trial in trials if (attempts := trial.attempts())]
    passes = [[result for result in attempts if _has_passed(result)] for attempts in played]
    first = Counter(attempts[0].outcome for attempts in played if _has_passed(attempts[0]))
    failures = [
        {kind for result in attempts for kind in (result.failures if result else ["lab failed"])}
        for attempts in played
    ]
    kinds = Counter(kind for kinds_of_case in failures for kind in kinds_of_case)
    counts = [
        ("cases", len(played)),
        ("passed at the first attempt", first.total()),
        *((f"  {outcome}", count) for outcome, count in sorted(first.items())),
        ("passed at a later attempt", sum(map(bool, passes)) - first.total()),
        ("lost commits without a command", kinds.pop(Finding.LOST_COMMITS, 0)),
        ("failed in another way", sum(bool(found - {Finding.LOST_COMMITS}) for found in failures)),
        *((f"  {kind}", count) for kind, count in sorted(kinds.items())),
        ("passed with an accepted loss", sum(any(r.lost_commits for r in rs) for rs in passes)),
        ("second events at a step", sum(any(r and r.aimed_at for r in rs) for rs in played)),
    ]
    return "\n".join(f"{name:34}{count:5}" for name, count in counts)


def _has_passed(result: Result | None) -> bool:
    return result is not None and not result.failures


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to play")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--labs", type=int, default=3, help="how many pairs run at once")
    parser.add_argument(
        "--only", nargs="+", default=[""], help="play the pairs whose name has one of these words"
    )
    parser.add_argument("--directory", type=Path, help="where to keep results and logs")
    parser.add_argument("--again", action="store_true", help="replay those that have failed")
    parser.add_argument("--drawn", action="store_true", help="play drawn cases instead of pairs")
    parser.add_argument(
        "--patroni", action="store_true", help="play those with a single fault under Patroni"
    )
    options = parser.parse_args()
    if options.patroni and not (options.drawn and patroni.is_installed()):
        parser.error("--patroni needs --drawn, and a package index to install Patroni from")
    if min(options.seeds, options.labs) < 1:
        parser.error("--seeds and --labs must be at least 1")
    try:
        require_loop_devices()
    except NoLoopDevicesError as error:
        parser.error(str(error))
    return options


def main() -> int:
    options = parse_options()
    name = "drawn-patroni" if options.patroni else "drawn-faults" if options.drawn else "ways-out"
    directory = (options.directory or results_directory(name)).resolve()
    seeds = range(options.first, options.first + options.seeds)
    of_seed = DrawnCase.of_seed if options.drawn else Pair.of_seed
    trials = [Trial(seed, of_seed(seed), directory, options.patroni) for seed in seeds]
    trials = [t for t in trials if any(word in t.directory.name for word in options.only)]
    trials = [t for t in trials if not options.patroni or t.pair.suits_any_manager]
    if not trials:
        sys.exit("No pair of these seeds matches --only.")
    print(f"Results and logs: {directory}", flush=True)
    with contextlib.suppress(KeyboardInterrupt):
        run_labs(trials, options.labs, again=options.again)
    results = {trial: result for trial in trials if (result := trial.saved_result())}
    failed = [trial for trial, result in results.items() if result.failures]
    print(f"\n{drawn_summary(trials) if options.drawn else summary(results)}")
    for trial in failed:
        print(f"FAILED: {trial.describe(results[trial])}")
    if missing := len(trials) - len(results):
        print(f"Pairs without a result: {missing}. Repeat the command to play them.")
    # A later pass does not make up for a lost commit.
    results_ever = (result for trial in trials for result in trial.attempts() if result)
    has_lost = any(Finding.LOST_COMMITS in result.failures for result in results_ever)
    return int(bool(failed or missing or has_lost))


if __name__ == "__main__":
    sys.exit(main())
