"""Renamed classes and fields keep their original names in journals and in etcd."""

import dataclasses
import json
import typing
from pathlib import Path

from failoverd.core.effect_results import RECORDER_BY_EFFECT
from failoverd.core.facts.storage import marks_of, stored
from failoverd.core.reporting.explanation import RULES
from failoverd.core.state.effect_traits import TRAITS
from failoverd.core.state.effects import Effect
from failoverd.core.state.events import Command
from failoverd.core.state.results import ANSWERS, Result
from failoverd.core.state.states import State, StateName, name_of
from failoverd.daemon.audit_log import ACTS
from failoverd.effects.perform import PERFORMED_BY
from failoverd.journal import stored_names
from failoverd.journal.codec import TAG, decode, encode
from failoverd.journal.stored_names import stored_class, stored_field
from tests.compatibility.stored_shape import reachable, stored_shape

FIRST_RELEASE = json.loads(Path(__file__).with_name("stored_shape.json").read_text())
LATER_CLASSES = json.loads(Path(__file__).with_name("later_classes.json").read_text())
PLAIN = {"null", "boolean", "integer", "number", "text", "list", "object"}


def test_stored_fields_of_first_release_keep_their_types():
    """A field may gain new classes of states, events or effects, but no other type."""
    now = stored_shape()["classes"]
    for name, was in FIRST_RELEASE["classes"].items():
        assert was.keys() - now[name].keys() == set(), name
        for field, kinds in was.items():
            added = set(now[name][field]) - set(kinds)
            assert set(kinds) <= set(now[name][field]), f"{name}.{field}"
            assert not added & PLAIN, f"{name}.{field}"


def test_enum_values_of_first_release_still_exist():
    now = [set(values) for values in stored_shape()["enumerations"]]
    gone = [
        was
        for was in FIRST_RELEASE["enumerations"]
        if not any(set(was) <= values_now for values_now in now)
    ]
    assert gone == []


def test_new_field_has_a_default_and_is_marked_as_added():
    """Without a default, an older journal could not be read."""
    for kind in filter(dataclasses.is_dataclass, reachable()):
        original = (FIRST_RELEASE["classes"] | LATER_CLASSES).get(stored_class(kind))
        for field in dataclasses.fields(kind) if original is not None else ():
            if stored_field(field) not in original:
                assert marks_of(field).get("added"), f"{kind.__name__}.{field.name}"
                defaults = (field.default, field.default_factory)
                assert defaults != (dataclasses.MISSING, dataclasses.MISSING), field.name


def test_renamed_classes_exist():
    assert set(stored_names.CLASSES) <= {kind.__name__ for kind in reachable()}


@dataclasses.dataclass
class Renamed:
    new: int = stored(name="old")
    later: tuple[int, ...] = stored((), added=True)


@dataclasses.dataclass
class Other:
    pass


def test_renamed_class_and_field_use_their_stored_names(monkeypatch):
    monkeypatch.setattr(stored_names, "CLASSES", {"Renamed": "Old"})
    assert encode(Renamed(1)) == {TAG: "Old", "old": 1}
    assert encode(Renamed(1, (2,))) == {TAG: "Old", "old": 1, "later": [2]}
    for value in (Renamed(1), Renamed(1, (2,))):
        assert decode(Renamed, encode(value)) == value
        assert decode(Renamed | Other, encode(value)) == value


def test_every_result_effect_command_and_state_has_an_external_name():
    assert set(ANSWERS) == set(typing.get_args(Result))
    assert set(ANSWERS.values()) >= set(FIRST_RELEASE["answers"])
    assert (
        set(TRAITS) == set(RECORDER_BY_EFFECT) == set(PERFORMED_BY) == set(typing.get_args(Effect))
    )
    assert set(ACTS) == set(typing.get_args(Command))
    assert set(ACTS.values()) >= set(FIRST_RELEASE["acts"])
    assert {name_of(kind) for kind in typing.get_args(State)} == set(StateName) == set(RULES)
