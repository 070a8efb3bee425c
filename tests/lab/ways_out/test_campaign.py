"""A resumed campaign keeps every attempt, and its summary hides none of them."""

import json
from dataclasses import asdict

from tests.lab.ways_out.campaign import Trial, drawn_summary
from tests.lab.ways_out.drawn_faults import DrawnCase
from tests.lab.ways_out.pairs import Outcome, Result
from tests.lab.ways_out.verdict import Finding

PASSED = Result(Outcome.ALONE, {}, [], 0, 9)
ACCEPTED = Result(Outcome.WITH_STEPS, {}, ["failoverd adopt pg2"], 7, 50, "step 3, fencing")
LOST = Result(Outcome.FAILED, {Finding.LOST_COMMITS: "7"}, [], 7, 9)
SLOW = Result(Outcome.FAILED, {Finding.LONG_OUTAGE: "40 s"}, [], 0, 40)
LAB_FAILED = None


def trial_after(directory, seed, *attempts):
    trial = Trial(seed, DrawnCase.of_seed(seed), directory)
    for result in attempts:
        trial.reopen(again=True)
        assert trial.saved_result() is None
        if result is LAB_FAILED:
            (trial.directory / "error.txt").write_text("Traceback")
        else:
            (trial.directory / "result.json").write_text(json.dumps(asdict(result)))
    return trial


def test_summary_counts_first_attempts_and_lost_commits_apart(tmp_path):
    histories = [[PASSED], [ACCEPTED], [LOST, PASSED], [SLOW, SLOW], [LAB_FAILED, PASSED], []]
    trials = [trial_after(tmp_path, seed, *results) for seed, results in enumerate(histories)]

    lines = (line.rsplit(maxsplit=1) for line in drawn_summary(trials).splitlines())

    assert {name.strip(): int(count) for name, count in lines} == {
        "cases": 5,
        "passed at the first attempt": 2,
        "recovered alone": 1,
        "recovered with steps": 1,
        "passed at a later attempt": 2,
        "lost commits without a command": 1,
        "failed in another way": 2,
        "lab failed": 1,
        "long outage": 1,
        "passed with an accepted loss": 1,
        "second events at a step": 1,
    }


def test_resuming_replays_a_failed_case_only_on_request_and_never_one_that_passed(tmp_path):
    failed, passed = trial_after(tmp_path, 1, SLOW), trial_after(tmp_path, 2, PASSED)

    failed.reopen(again=False)
    assert failed.saved_result() == SLOW

    for trial in (failed, passed):
        trial.reopen(again=True)
    assert (failed.saved_result(), failed.attempts()) == (None, [SLOW])
    assert passed.saved_result() == PASSED


def test_case_that_another_lab_holds_is_left_alone(tmp_path):
    trial = trial_after(tmp_path, 1, SLOW)

    with trial.locked():
        trial.reopen(again=True)

    assert trial.saved_result() == SLOW
