"""What happened in a step is worked out once, in the core."""

import ast
import logging
from pathlib import Path

import pytest

import failoverd
from failoverd.core.reporting.change_table import LogLevel
from failoverd.core.reporting.step_report import NOTHING_HAPPENED, report_step
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.events import Observed
from failoverd.core.state.states import Settling
from tests.support.builders import PAIR, healthy, streaming, watching
from tests.support.scripted_failover import failover

SOURCE = Path(failoverd.__file__).parent
RECORDS_DECISIONS = "daemon/journaled_machine.py"
"""The module that journals `StepDone.before`, so that a decision can be replayed."""


def nodes_outside_the_core():
    for path in sorted(SOURCE.rglob("*.py")):
        name, text = str(path.relative_to(SOURCE)), path.read_text()
        if not name.startswith("core/") and ("Machine" in text or "StepDone" in text):
            yield from ((name, node) for node in ast.walk(ast.parse(text)))


def machines_taken_by(function):
    arguments = (*function.args.posonlyargs, *function.args.args, *function.args.kwonlyargs)
    types = [ast.unparse(argument.annotation) for argument in arguments if argument.annotation]
    return sum(name in ("Machine", "Machine | None") for name in types)


@pytest.mark.long
def test_nothing_outside_the_core_compares_two_cluster_states():
    offenders = []
    for name, node in nodes_outside_the_core():
        is_function = isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))
        reads_before = isinstance(node, ast.Attribute) and node.attr == "before"
        reads_before = reads_before and ast.unparse(node) != "basis.before"  # That is a replay.
        if (is_function and machines_taken_by(node) > 1) or (
            reads_before and name != RECORDS_DECISIONS
        ):
            offenders.append(f"{name}:{node.lineno}")
    assert not offenders, "read the StepReport instead, and add to it what it lacks"


def test_uneventful_poll_builds_no_report():
    daemon = watching()
    before, after = daemon.machine, daemon.sees(healthy(), streaming()).machine
    assert report_step(before, Observed(after.view), after, PAIR) is NOTHING_HAPPENED
    assert report_step(before, Observed(after.view), after, PAIR, owed=True).entry is not None


def test_log_levels_are_those_of_the_logging_module():
    assert all(level == logging.getLevelNamesMapping()[level.name] for level in LogLevel)


def test_redirect_that_a_restarted_daemon_resumes_is_no_second_failover():
    story = failover()
    settling = next(after for _, _, after, *_ in story.steps if isinstance(after.state, Settling))
    story.machine = restore_machine(settling, story.now.monotonic)
    story.all_well(rounds=1)
    assert isinstance(story.machine.state, Settling)
    assert [entry.outcome for entry in story.entries if entry.outcome] == ["succeeded"]
