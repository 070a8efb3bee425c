"""The seeds of `make ways-out DRAWN=1` cover what the campaign claims to play."""

import os
import subprocess
import sys

import pytest

from tests.lab.harness.python_tree import CHECKOUT
from tests.lab.ways_out.aim import steps_in
from tests.lab.ways_out.drawn_faults import MOST_STEPS, DrawnCase, can_follow
from tests.lab.ways_out.events import (
    MONITOR,
    PRIMARY,
    PROMOTIONS,
    STANDBY,
    START,
    STOPS,
    Commands,
    Fault,
)
from tests.lab.ways_out.loads import BULK, IDLE, LIGHT, TRAFFIC
from tests.lab.ways_out.resources import CUT, ERRORS, GONE, HANGS, KINDS
from tests.lab.ways_out.unreplicated import PLANNED_WORK

HUNDRED = [DrawnCase.of_seed(seed) for seed in range(1, 101)]
MANY = [DrawnCase.of_seed(seed) for seed in range(1, 3001)]


def events_of(cases, kind):
    return [e for case in cases for e in (case.first, case.second) if isinstance(e, kind)]


def test_seed_draws_the_same_case_in_another_process():
    program = (
        "from tests.lab.ways_out.drawn_faults import DrawnCase\n"
        "print([DrawnCase.of_seed(seed) for seed in range(1, 101)])"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "1"}

    output = subprocess.check_output([sys.executable, "-c", program], cwd=CHECKOUT, env=environment)

    assert output.decode().strip() == repr(HUNDRED)


def test_hundred_seeds_cover_every_load_kind_of_fault_and_command():
    loads = {(case.load.size, name) for case in HUNDRED for name in case.load.beside or [""]}
    faults = events_of(HUNDRED, Fault)

    assert loads == {(IDLE, ""), *((s, name) for s in (LIGHT, BULK) for name in ("", *TRAFFIC))}
    assert {case.planned_work for case in HUNDRED} == {"", *PLANNED_WORK}
    assert {case.has_unlogged for case in HUNDRED if case.planned_work} == {False, True}
    assert {fault.kind for fault in faults} == set(KINDS)
    assert {f.target for f in faults if f.kind == "host"} == {PRIMARY, STANDBY, MONITOR}
    assert {n for e in events_of(HUNDRED, Commands) for n in e.names} == {
        *STOPS,
        *PROMOTIONS,
        START,
    }
    assert {(type(case.first), type(case.second)) for case in HUNDRED} == {
        (Fault, type(None)), (Fault, Fault), (Fault, Commands),
        (Commands, type(None)), (Commands, Fault),
    }  # fmt: skip


def test_every_case_has_the_default_replication_and_a_usable_name():
    assert all(case.layout.is_default and case.layout.has_keeper for case in MANY)
    assert all(len(str(case)) < 240 and "/" not in str(case) for case in MANY)


def test_commands_are_drawn_in_every_order():
    orders = {
        tuple((name in STOPS, name in PROMOTIONS) for name in event.names)
        for event in events_of(MANY, Commands)
    }

    assert len(orders) == 3 + 6 + 6


def test_second_event_is_aimed_at_every_step():
    assert {case.step for case in MANY if case.second} == set(range(1, MOST_STEPS[PRIMARY] + 1))


def test_no_case_loses_two_servers_for_good_or_begins_by_starting_a_running_one():
    for case in MANY:
        lost = [f for f in events_of([case], Fault) if (f.kind, f.way) == ("host", GONE)]
        assert sum(fault.target != MONITOR for fault in lost) <= 1, case
        assert isinstance(case.first, Fault) or case.first.names[0] != START, case


@pytest.mark.parametrize(
    ("second", "is_possible"),
    [
        (Commands(("pg_promote",), 0), True),
        (Commands(("pg_promote", "pg_ctl_stop"), 0), False),
        (Fault(PRIMARY, "process", "sshd", HANGS, 5), False),
        (Fault(STANDBY, "process", "sshd", HANGS, 5), True),
        (Fault(STANDBY, "link", "servers+in", ERRORS, 5), False),
        (Fault(STANDBY, "link", "monitor+in", ERRORS, 5), True),
    ],
    ids=str,
)
def test_second_event_needs_no_host_that_is_off(second, is_possible):
    assert can_follow(Fault(PRIMARY, "host", "power", CUT, 40), second) == is_possible


def test_steps_are_the_whole_log_lines_that_report_a_journal_entry():
    log = """
{"state": "fencing", "kind": "transition", "event": "Fencing pg1."}
{"kind": "readiness", "event": "A check fails."}
{"state": "electing", "ki
Traceback (most recent call last):
"""

    assert steps_in(log) == ["fencing: Fencing pg1."]
