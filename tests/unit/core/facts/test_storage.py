"""Every timestamp in the cluster state declares its lifetime, and the marks work at any depth."""

import inspect
import re
import typing
from collections.abc import Mapping
from dataclasses import dataclass, fields, is_dataclass

from failoverd.core.facts.storage import (
    CLEAR,
    CUSTOM,
    DEADLINE,
    NOW,
    RETRY,
    marks_of,
    stored,
    types_in,
)
from failoverd.core.facts.values import Instant, Now, WallTime
from failoverd.core.state import daemon_restart
from failoverd.core.state.adaptation import after_clock_was_set
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Settling
from failoverd.core.timers import resume_due, wake_at
from tests.support.builders import PAIR


def unmarked(kind, timestamp, mark, outer=()):
    """Return the timestamps that have the mark neither themselves nor on a field around them."""
    names, annotations = set(), typing.get_type_hints(kind)
    for field in fields(kind):
        for part in () if mark in marks_of(field) else types_in(annotations[field.name]):
            if part is timestamp:
                names.add(f"{kind.__name__}.{field.name}")
            elif is_dataclass(part) and part not in outer:
                names |= unmarked(part, timestamp, mark, (*outer, kind))
    return names


def test_every_monotonic_timestamp_declares_on_restart():
    assert unmarked(Machine, Instant, "on_restart") == set()
    # This is the only state that survives a restart. It gets a new deadline when it is resumed.
    assert unmarked(Settling, Instant, "on_restart") == {"Settling.until"}


def test_every_monotonic_timestamp_declares_whether_it_is_a_timer():
    # With a mark, the type checker would take these required fields of the states for optional.
    required = {"Suspect.since", "Suspect.looked_at", "Blocked.since", "Blocked.retry_at"}
    required |= {"FenceProof.proved_at"}
    assert unmarked(Machine, Instant, "timer") == required, "add timer=RETRY, DEADLINE or None"


def test_every_wall_time_declares_whether_it_shifts():
    assert unmarked(Machine, WallTime, "shifts") == set()


def fields_of_machine():
    """Yield every field in the cluster state, with the parts of its annotation."""
    kinds = [Machine]
    for kind in kinds:
        annotations = typing.get_type_hints(kind)
        for field in fields(kind):
            parts = list(types_in(annotations[field.name]))
            kinds += [part for part in parts if is_dataclass(part) and part not in kinds]
            yield field, parts


def test_custom_restart_has_a_rule():
    assigned = set(re.findall(r"(\w+)=", inspect.getsource(daemon_restart)))
    custom = {f.name for f, _ in fields_of_machine() if marks_of(f).get("on_restart") is CUSTOM}
    assert custom - assigned == set(), "add a rule to core/state/daemon_restart.py"


def test_timer_is_a_monotonic_timestamp():
    """A wall time would be compared with the monotonic clock, and would never expire."""
    for field, parts in fields_of_machine():
        if marks_of(field).get("timer"):
            assert Instant in parts, f"make {field.name} an Instant, or give it a rule in wake_at"


def test_timestamp_is_not_a_plain_float():
    """A float would escape the tests that ask for its marks."""
    floats = {field.name for field, parts in fields_of_machine() if float in parts}
    timestamps = {name for name in floats if re.search(r"(^|_)(at|since|until|deadline)$", name)}
    assert timestamps == set(), "declare it as Instant or WallTime"


@dataclass(frozen=True)
class Task:
    retry_at: Instant | None = stored(None, on_restart=CLEAR, timer=RETRY)
    due_at: Instant | None = stored(None, on_restart=NOW, timer=DEADLINE)
    until: WallTime | None = stored(None, shifts=True)
    forgotten_at: Instant | None = None
    unwoken_at: Instant | None = stored(None, on_restart=CLEAR)
    seen_at: Instant = stored(6.0, on_restart=CLEAR, timer=None)


@dataclass(frozen=True)
class Extended(Machine):
    single: Task | None = None
    several: tuple[Task, ...] = ()
    by_name: Mapping[str, Task] = stored(factory=dict)
    nested: Mapping[str, tuple[Task, ...]] = stored(factory=dict)


TASK = Task(5.0, 7.0, 100.0)
PLACES = {"single": TASK, "several": (TASK,), "by_name": {"a": TASK}, "nested": {"a": (TASK,)}}


def tasks(machine):
    return {machine.single, machine.several[0], machine.by_name["a"], machine.nested["a"][0]}


def at(seconds):
    return Now(monotonic=Instant(seconds), wall=WallTime(0.0))


def test_timestamp_without_a_mark_is_found():
    assert "Task.forgotten_at" in unmarked(Extended, Instant, "on_restart")
    assert "Task.unwoken_at" in unmarked(Extended, Instant, "timer")


def test_new_timer_wakes_the_daemon():
    for name, value in PLACES.items():
        machine = Extended(**{name: value})
        assert [wake_at(machine, at(now), PAIR) for now in (4, 5, 7)] == [5, 7, None]


def test_expired_retry_is_cleared_and_expired_deadline_stays():
    assert tasks(resume_due(Extended(**PLACES), at(4))) == {TASK}
    assert tasks(resume_due(Extended(**PLACES), at(8))) == {Task(None, 7.0, 100.0)}


def test_restart_resets_new_timers():
    assert tasks(restore_machine(Extended(**PLACES), Instant(2.0))) == {Task(None, 2.0, 100.0)}


def test_clock_change_shifts_new_wall_time():
    assert tasks(after_clock_was_set(Extended(**PLACES), 60.0)) == {Task(5.0, 7.0, 160.0)}
