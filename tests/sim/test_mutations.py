"""Planted defects: each is detected or explained, and the recorded run still detects it."""

import contextlib
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.sim.mutations.catalog import MUTATIONS
from tests.sim.mutations.effect_checks import WITHOUT_DEFECT, unquoted_checks
from tests.sim.mutations.mutate import explained, forked, known, printed, survivors
from tests.sim.mutations.planting import file_of, plant

ROOT = Path(__file__).parents[2]
FOUND = [m for m in MUTATIONS if (score := known().get(m.name)) is not None and score.seed]
SAMPLE = FOUND[:: max(1, len(FOUND) // 8)]
"""A sample, spread over the catalog, of the defects that the simulator detects."""
LIMIT_S = 240.0


def test_catalog_is_large_and_has_unique_names():
    assert len(MUTATIONS) >= 40
    assert len({m.name for m in MUTATIONS}) == len(MUTATIONS)


@pytest.mark.long
def test_every_defect_quotes_source_text_that_exists_once():
    files = {m: file_of(m) for m in MUTATIONS}
    assert [m.name for m, file in files.items() if file is None] == []
    assert [m.name for m, file in files.items() if bool(m.test) != (file.suffix == ".sh")] == []


@pytest.mark.long
def test_no_defect_uses_a_name_that_its_file_lacks(tmp_path):
    """Such a defect would raise NameError, and so be detected without testing any rule."""
    for mutation in MUTATIONS:
        file = file_of(mutation)
        if file is not None and file.suffix == ".py":
            planted = file.read_text().replace(mutation.old, mutation.new)
            (tmp_path / f"{mutation.name}.py").write_text(planted)
    options = ["--isolated", "--no-cache", "--select=F821", "--output-format=concise"]
    options.append("--target-version=py315")
    command = [sys.executable, "-m", "ruff", "check", *options, tmp_path]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.long
def test_new_check_in_an_effect_has_a_planted_defect():
    for file in sorted((ROOT / "failoverd" / "effects").glob("*.py")):
        lines = unquoted_checks(file.read_text(), (m.old for m in MUTATIONS))
        assert len(lines) == WITHOUT_DEFECT.get(file.stem, 0), (
            f"No defect quotes the checks in lines {lines} of {file.name}. For a new check, add a"
            " defect to mutations/defects_in_effects.py and a run to scenarios/effects.py."
            " Otherwise, update mutations/effect_checks.py."
        )


@pytest.mark.parametrize(
    "source",
    [
        "old\nif new:\n    raise NoProof(why)",
        "old\nif new:\n    return 'a reason'",
        "old\nattempt.done(new)",
        "'''select old\n  and new'''",
    ],
)
def test_check_is_reported_until_a_defect_quotes_it(source):
    assert unquoted_checks(source, ["old\n"]) == [2]
    assert unquoted_checks(source, ["new"]) == []


def test_exactly_the_undetected_defects_are_explained():
    assert list(explained()) == survivors(known())
    assert [name for name, why in explained().items() if "not explained" in why] == []


@pytest.mark.long
def test_every_defect_was_tried():
    assert [m.name for m in MUTATIONS if m.name not in known()] == [], (
        "run python -m tests.sim.mutations.mutate --simulator --only NAME"
    )


def test_unit_test_that_detects_a_survivor_is_cited_and_exists():
    for name, why in explained().items():
        test = known()[name].unit
        if test:
            file, _, function = test.partition("::")
            function = function.partition("[")[0]
            assert function in why
            assert f"def {function}(" in (ROOT / file).read_text()


def test_defect_in_a_script_names_the_test_that_was_seen_to_fail():
    for mutation in MUTATIONS:
        if mutation.test and mutation.name not in explained():
            assert known()[mutation.name].unit.startswith(mutation.test), mutation.name
            file, _, function = mutation.test.partition("[")[0].partition("::")
            assert f"def {function}(" in (ROOT / file).read_text()


def test_score_fails_when_a_survivor_is_not_explained(capsys):
    scores = known()
    assert printed(scores) == 0
    lost = scores.pop("no-cooldown")
    assert printed(scores) == 1
    assert "not explained: no-cooldown" in capsys.readouterr().out
    assert printed({**scores, "no-cooldown": replace(lost, simulator="", explorer="")}) == 1


def test_time_limit_is_no_detection_even_if_the_finder_catches_it():
    def finder():
        with contextlib.suppress(BaseException):
            while True:
                pass
        return ["a test", "failed"]

    assert forked(finder, 0.01) == "no end in 0 s"


def rerun_with(mutation, run):
    plant(mutation)
    from tests.sim import hunt  # noqa: PLC0415 - must be imported after the defect is planted

    return hunt.simulated([run])


@pytest.mark.long
@pytest.mark.timeout(LIMIT_S + 60)
@pytest.mark.parametrize("mutation", SAMPLE, ids=lambda m: m.name)
@pytest.mark.sampled(8)
def test_recorded_run_detects_sampled_defect(mutation):
    run = known()[mutation.name].seed
    found = forked(lambda: rerun_with(mutation, run), LIMIT_S)
    assert isinstance(found, list), found


@pytest.mark.campaign
@pytest.mark.timeout(LIMIT_S + 60)
@pytest.mark.parametrize("mutation", [m for m in FOUND if m not in SAMPLE], ids=lambda m: m.name)
def test_recorded_run_detects_remaining_defect(mutation):
    run = known()[mutation.name].seed
    assert isinstance(forked(lambda: rerun_with(mutation, run), LIMIT_S), list)


def story_of_a_seed_with(mutation):
    plant(mutation)
    from tests.sim.model.plan import plan_of  # noqa: PLC0415
    from tests.sim.simulation import run, run_plan  # noqa: PLC0415
    from tests.sim.timeline import format_run, shrink  # noqa: PLC0415

    for seed in range(1, 80):
        plan = plan_of(seed)
        if len(plan.faults) > 2 and run(seed).broken:
            small = shrink(plan, 40)
            return [len(plan.faults), len(small.faults), format_run(run_plan(small), small)]
    return None


@pytest.mark.long
@pytest.mark.timeout(LIMIT_S + 60)
def test_seed_that_detects_a_defect_is_shrunk_and_printed():
    planted = next(m for m in MUTATIONS if m.name == "asks-before-it-writes")
    found = forked(lambda: story_of_a_seed_with(planted), LIMIT_S)
    assert isinstance(found, list), found
    before, after, story = found
    assert after < before
    assert "before the journal has it" in story
    assert "is started by its operator as a primary" in story
