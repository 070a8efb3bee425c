"""`setup`, `add`, `remove` and `setup --undo` make no change that they have not listed."""

import re
from pathlib import Path

import pytest

from failoverd import setup
from failoverd.setup.execution.confirmed_plan import ConfirmedPlan
from failoverd.setup.hosts.shell import SetupError, Shell
from failoverd.setup.record.record import Record
from failoverd.setup.steps.steps import new_file

SHELLS = {"": Shell(""), "pg1": Shell("")}
WAYS = {
    "in order": lambda plan, steps: list(plan.carry_out(steps, SHELLS)),
    "together": lambda plan, steps: plan.carry_out_together(steps, SHELLS),
}


def file_step(path):
    return new_file("pg1", f"the file {path.name}", str(path), "text", mode="600")


def decline(text):
    raise SetupError(text)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.long
def test_step_that_was_not_listed_is_shown_and_needs_its_own_confirmation(tmp_path, way):
    shown, first, second = [], file_step(tmp_path / "first"), file_step(tmp_path / "second")
    plan = ConfirmedPlan(shown.append, Record(Shell(""), str(tmp_path)))
    plan.propose([first], SHELLS)
    plan.confirm = decline
    WAYS[way](plan, [first])
    with pytest.raises(SetupError, match="the file second") as question:
        WAYS[way](plan, [first, second])
    assert "the file first" not in str(question.value)
    assert sorted(file.name for file in tmp_path.iterdir()) == ["first", "setup.json"]
    assert [file.name for file in tmp_path.iterdir() if file.name not in shown[0]] == []


def test_removal_that_was_not_listed_needs_confirmation(tmp_path):
    record, path = Record(Shell(""), str(tmp_path)), tmp_path / "first"
    ConfirmedPlan(print, record).carry_out_together([file_step(path)], SHELLS)
    with pytest.raises(SetupError, match="To be removed:\n  - pg1: the file first"):
        ConfirmedPlan(decline, record).undo(record.made[0], [Shell("")])
    assert path.exists()


def test_step_for_later_is_listed_although_it_could_not_succeed_yet(tmp_path):
    (tmp_path / "file").touch()
    shown, step = [], file_step(tmp_path / "file" / "inside")
    plan = ConfirmedPlan(shown.append, Record(Shell(""), str(tmp_path)))
    with pytest.raises(SetupError, match="is not a directory"):
        plan.propose([step], SHELLS)
    plan.propose([], SHELLS, later=[step])
    assert "the file inside" in shown[0]


def test_no_command_runs_a_step_except_through_its_plan():
    runs_step = re.compile(
        r"(?<!\.)\b(carry_out|carry_out_together|undo_entry)\(|run\(.*\.(act|take_back)\b"
    )
    mechanism = {"confirmed_plan.py", "run_steps.py", "undo_steps.py", "record.py"}
    bypasses = [
        (file.name, line.strip())
        for file in Path(setup.__file__).parent.rglob("*.py")
        for line in file.read_text().splitlines()
        if file.name not in mechanism and runs_step.search(line)
    ]
    # Every plan of `--undo` says that the daemon's sessions are ended and its slot is dropped.
    announced = [(name, re.findall("end_sessions|drop_slot", line)) for name, line in bypasses]
    assert announced == [("undo.py", ["end_sessions"]), ("undo.py", ["drop_slot"])]
