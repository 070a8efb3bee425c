"""`make mutations`: plant one defect at a time and report what detects it.

Each defect is planted in a forked process. The result is recorded in killed_by.json, and the run
that detected a defect is tried first next time. The command fails if a defect is neither detected
nor explained in not_found.md.
"""

import argparse
import contextlib
import json
import os
import re
import signal
import sys
import warnings
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from time import perf_counter

from tests.sim.mutations.catalog import MUTATIONS
from tests.sim.mutations.defect import Mutation

KILLED_BY = Path(__file__).parent / "killed_by.json"
PAGE = Path(__file__).parent / "not_found.md"
EXPLAINED = re.compile(r"^\| `(?P<name>[^`]+)` \| (?P<why>.+) \|$", re.MULTILINE)
IN_SCRIPTS = frozenset(m.name for m in MUTATIONS if m.test)


@dataclass(frozen=True, slots=True)
class Score:
    name: str
    seed: str = ""
    """The seed or scenario with which the simulator detected the defect."""
    simulator: str = ""
    world: str = ""
    """The scenario with which the explorer detected the defect."""
    explorer: str = ""
    unit: str = ""
    """The test that failed."""

    @property
    def killed(self) -> bool:
        return bool(self.simulator or self.explorer or (self.unit and self.name in IN_SCRIPTS))


class TooLong(BaseException):
    """The time limit passed. It is not an Exception, which would count as a detection."""


def forked(work: Callable[[], object], limit_s: float) -> object:
    """Run `work` in a forked process, which discards its imports, and return its result."""
    reading, writing = os.pipe()
    # Any other thread belongs to pytest, and the child does not use it.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if child == 0:
        os.close(reading)
        answer: object = None

        def time_is_up(*_: object) -> None:
            raise TooLong

        try:
            signal.signal(signal.SIGPROF, time_is_up)
            signal.setitimer(signal.ITIMER_PROF, limit_s)
            with Path(os.devnull).open("w") as nowhere, contextlib.redirect_stdout(nowhere):
                answer = work()
            if not signal.setitimer(signal.ITIMER_PROF, 0)[0]:
                time_is_up()  # pytest has taken the interruption for a failed test.
        except TooLong:
            answer = f"no end in {limit_s:.0f} s"
        except BaseException as bug:  # noqa: BLE001 - the defect may break an import
            answer = f"could not be run: {type(bug).__name__}: {bug}"
        os.write(writing, json.dumps(answer).encode())
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        said = pipe.read()
    os.waitpid(child, 0)
    return json.loads(said) if said else "the process ended"


def in_simulator(mutation: Mutation, first: list[str], every: int, seeds: range) -> object:
    from tests.sim.mutations.planting import plant  # noqa: PLC0415

    if not plant(mutation):
        return "does not apply"
    from tests.sim import hunt  # noqa: PLC0415 - must be imported after the defect is planted

    return hunt.simulated(hunt.runs(first, every, seeds))


def in_explorer(mutation: Mutation, first: list[str]) -> object:
    from tests.sim.mutations.planting import plant  # noqa: PLC0415

    if not plant(mutation):
        return "does not apply"
    from tests.sim import hunt  # noqa: PLC0415 - must be imported after the defect is planted

    return hunt.explored_in(hunt.small_worlds(first))


def in_tests(mutation: Mutation, tests: list[str]) -> object:
    from tests.sim.mutations.planting import plant  # noqa: PLC0415

    if not plant(mutation):
        return "does not apply"
    import pytest  # noqa: PLC0415 - its import hooks must follow the planted defect

    failed: list[str] = []

    class Watch:
        def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
            if report.failed and (report.when == "call" or not mutation.test):
                failed.append(report.nodeid)

    for asked in tests:
        words = ["-q", "-x", "-p", "no:cacheprovider", "-n", "0", asked]
        status = pytest.main(words, plugins=[Watch()])
        if mutation.test and not failed:
            continue  # A server that does not start, for example, says nothing about the defect.
        if status in (pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.INTERRUPTED):
            return [failed[0] if failed else "pytest", "failed"]
    return None


def try_defect(mutation: Mutation, before: Score, options: argparse.Namespace) -> Score:
    often = Counter(score.seed for score in known().values() if score.seed)
    promising = [name for name, _ in often.most_common(12)]
    score, began = before, perf_counter()
    if mutation.test:
        return replace(score, unit=_failing_test(mutation, [mutation.test], options, began))
    if options.simulator and not (options.missing and before.simulator):
        first = list(dict.fromkeys([*([before.seed] if before.seed else []), *promising]))
        seeds = range(options.first, options.first + options.seeds)
        found = forked(lambda: in_simulator(mutation, first, options.every, seeds), options.limit)
        run, what = found if isinstance(found, list) else ("", "")
        score = replace(score, seed=run, simulator=what[:200])
        _print_result(mutation, "simulator", found, began)
    is_settled = options.simulator and score.simulator and not before.world
    if options.explore and not is_settled and not (options.missing and score.killed):
        first = [before.world] if before.world else []
        # A search that is known to succeed must not be cut short on a slower machine.
        found = forked(lambda: in_explorer(mutation, first), options.limit * (10 if first else 1))
        world, what = found if isinstance(found, list) else ("", "")
        score = replace(score, world=world, explorer=what[:200])
        _print_result(mutation, "explorer", found, began)
    is_unit_due = options.verify or not score.killed
    if options.unit and is_unit_due and not (options.missing and before.unit):
        first = [before.unit] if before.unit else []
        score = replace(score, unit=_failing_test(mutation, [*first, "tests/unit"], options, began))
    return score


def _failing_test(
    mutation: Mutation, tests: list[str], options: argparse.Namespace, began: float
) -> str:
    """Return the first of the tests that fails with the defect, or ""."""
    found = forked(lambda: in_tests(mutation, tests), options.limit * 3)
    _print_result(mutation, "tests", found, began)
    return found[0] if isinstance(found, list) else ""


def _print_result(mutation: Mutation, who: str, found: object, began: float) -> None:
    what = " | ".join(map(str, found)) if isinstance(found, list) else found or "not found"
    took = perf_counter() - began
    print(f"{mutation.name:32} {who:10} {took:4.0f} s  {str(what)[:160]}", flush=True)  # noqa: T201


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=40)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--every", type=int, default=3, help="run one in this many timing variants")
    parser.add_argument("--only", nargs="*", default=[])
    parser.add_argument("--missing", action="store_true", help="only defects not yet detected")
    parser.add_argument("--simulator", action="store_true")
    parser.add_argument("--explore", action="store_true")
    parser.add_argument("--unit", action="store_true", help="ask the unit tests for the others")
    parser.add_argument(
        "--limit", type=float, default=300.0, help="CPU seconds a defect and finder (unit tests: 3)"
    )
    parser.add_argument(
        "--verify", action="store_true", help="record nothing, and fail if a defect is not detected"
    )
    options = parser.parse_args()
    chosen = [m for m in MUTATIONS if not options.only or m.name in options.only]
    if options.verify:
        return verify(chosen, options)
    for mutation in chosen:
        before = known().get(mutation.name, Score(mutation.name))
        if options.missing and before.killed and not options.unit:
            continue
        save_score(try_defect(mutation, before, options))
    return printed(known())


def verify(chosen: list[Mutation], options: argparse.Namespace) -> int:
    """Return 1 unless each defect is detected now. Its score only says where to look first."""
    detected = 0
    for mutation in chosen:
        hints = replace(known()[mutation.name], simulator="", explorer="")
        score = try_defect(mutation, hints, options)
        detected += bool(score.simulator or score.explorer or (options.unit and score.unit))
    print(f"{detected} of {len(chosen)} defects are detected")  # noqa: T201
    return int(detected < len(chosen))


def save_score(score: Score) -> None:
    """Merge a score into the file, rereading it in case another process wrote to it."""
    scores = {**known(), score.name: score}
    kept = {m.name: asdict(scores[m.name]) for m in MUTATIONS if m.name in scores}
    KILLED_BY.write_text(json.dumps(kept, indent=1) + "\n")


def known() -> dict[str, Score]:
    if not KILLED_BY.exists():
        return {}
    return {name: Score(**score) for name, score in json.loads(KILLED_BY.read_text()).items()}


def explained() -> dict[str, str]:
    """Return the explanation in not_found.md for each undetected defect."""
    return {row["name"]: row["why"] for row in EXPLAINED.finditer(PAGE.read_text())}


def survivors(scores: dict[str, Score]) -> list[str]:
    """Return the defects that count as undetected, including untried ones."""
    return [m.name for m in MUTATIONS if m.name not in scores or not scores[m.name].killed]


def printed(scores: dict[str, Score]) -> int:
    """Print the score. Return 1 if an undetected defect has no explanation."""
    tried_now = [scores[m.name] for m in MUTATIONS if m.name in scores]
    left, why = survivors(scores), explained()
    simulator = sum(bool(score.simulator) for score in tried_now)
    explorer = sum(bool(score.explorer) for score in tried_now)
    unit = sum(bool(score.unit) for score in tried_now if not score.killed)
    scripts = sum(score.killed for score in tried_now if score.name in IN_SCRIPTS)
    unexplained = [name for name in left if name not in why]
    print(  # noqa: T201
        f"{len(tried_now)} of {len(MUTATIONS)} defects tried: {len(MUTATIONS) - len(left)} found by"
        f" simulator ({simulator}), explorer ({explorer}) or the tests of scripts ({scripts}); unit"
        f" tests find {unit} of the other {len(left)}; not explained:"
        f" {', '.join(unexplained) or 'none'}"
    )
    return 1 if unexplained else 0


if __name__ == "__main__":
    sys.exit(main())
