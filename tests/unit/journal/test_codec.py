"""Journaled values survive a round trip, and malformed records are rejected."""

import dataclasses
import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from failoverd.core.facts.cluster import Look, Outcome
from failoverd.core.facts.evidence import SavedSettings
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.facts.values import Lsn
from failoverd.core.reporting.journal_entry import JournalEntry
from failoverd.core.state.events import Event
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import Result
from failoverd.core.state.states import Blocked, State
from failoverd.journal.codec import TAG, RecordError, decode, dumps, encode, loads
from tests.support.scripted_failover import SAVED, failover

st.register_type_strategy(float, st.floats(allow_nan=False, allow_infinity=False))
st.register_type_strategy(Lsn, st.builds(Lsn, st.integers(0, 2**64 - 1)))


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "many"),
    [(Machine, 15), (Event, 60), (State, 60), (Result, 90)],
    ids=["machine", "event", "state", "result"],
)
def test_generated_values_round_trip(kind, many):
    @settings(max_examples=many, deadline=None, suppress_health_check=list(HealthCheck))
    @given(st.from_type(kind))
    def survives(value):
        assert decode(kind, json.loads(dumps(value))) == value

    survives()


def test_every_step_of_a_failover_round_trips():
    story = failover()
    for _, _, after, entry, _ in story.steps:
        assert loads(Machine, dumps(after)) == after
        assert entry is None or loads(JournalEntry, dumps(entry)) == entry


def test_string_with_nul_and_surrogate_round_trips():
    look = Look(Outcome.REJECTED, detail="\udcff\x00\n☃")
    assert loads(Look, dumps(look)) == look


def test_encoding_without_secrets_masks_the_password():
    machine = failover().steps[6][2]
    assert "hunter2" in dumps(machine)
    text = dumps(machine, secrets=False)
    assert "hunter2" not in text
    hidden = SavedSettings((("primary_conninfo", "***"),))
    assert set(loads(Machine, text).saved.values()) == {hidden}


def test_unset_setting_is_distinct_from_masked_setting():
    saved = SavedSettings((("primary_slot_name", None), *SAVED.values))
    assert encode(saved, secrets=False)["values"] == [
        ["primary_slot_name", None], ["primary_conninfo", "***"]
    ]  # fmt: skip


def test_keepers_service_adds_no_field_that_an_older_daemon_would_reject():
    plain = KeeperReport(KeeperState.STREAMING)
    marked = dataclasses.replace(plain, outlives_daemon=True, lacks_service=True)
    assert dumps(marked) == dumps(plain)


def test_missing_optional_field_takes_its_default():
    data = encode(Look(Outcome.OK))
    del data["detail"]
    assert decode(Look, data) == Look(Outcome.OK)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ({TAG: "Look", "outcome": "ok", "color": 1}, r"\$: Look has no color"),
        ({TAG: "Look", "outcome": "fine"}, r"\$\.outcome: 'fine' is not a valid Outcome"),
        ({TAG: "Look", "began_at": "1"}, r"\$\.began_at: expected float, not str"),
        ({TAG: "Look", "began_at": True}, r"\$\.began_at: expected float, not bool"),
        ({TAG: "Machine"}, r"\$: expected Look, not 'Machine'"),
        ([], r"\$: expected an object, not list"),
    ],
)
def test_decode_error_names_the_json_path(data, message):
    with pytest.raises(RecordError, match=message):
        decode(Look, data)


def test_unknown_state_is_rejected():
    with pytest.raises(RecordError, match=r"'Dreaming' is not one of \['Blocked'"):
        decode(State, {TAG: "Dreaming"})


def test_missing_required_fields_are_named():
    with pytest.raises(RecordError, match="Blocked lacks reason, retry_at, since, why"):
        decode(Blocked, {TAG: "Blocked"})


def test_decode_error_does_not_reveal_the_value():
    with pytest.raises(RecordError) as caught:
        decode(SavedSettings, {TAG: "SavedSettings", "values": "hunter2"})
    assert "hunter2" not in str(caught.value)


def test_non_finite_number_cannot_be_encoded():
    with pytest.raises(RecordError, match="not a finite number"):
        encode(float("nan"))


def test_unsupported_type_cannot_be_encoded():
    @dataclasses.dataclass
    class Odd:
        what: object

    with pytest.raises(RecordError, match="cannot encode a value of type object"):
        encode(Odd(object()))


def test_invalid_json_is_rejected():
    with pytest.raises(RecordError, match="not JSON"):
        loads(Machine, '{TAG: "Mach')
