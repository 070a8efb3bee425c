"""The basic types that describe a cluster: WAL positions (LSNs) and probe outcomes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from failoverd.core.facts.cluster import SILENT, SPOKE, Outcome
from failoverd.core.facts.evidence import SavedSettings
from failoverd.core.facts.values import Lsn
from tests.support.builders import OWN, PG1, dead, gone, healthy, view


@given(st.integers(min_value=0, max_value=(1 << 64) - 1))
def test_lsn_round_trips_through_text(position):
    assert Lsn.parse(str(Lsn(position))) == Lsn(position)


def test_lsn_uses_postgresql_notation():
    assert str(Lsn.parse("16/B374D848")) == "16/B374D848"
    assert Lsn.parse("1/0") - Lsn.parse("0/FFFFFFFF") == 1


@pytest.mark.parametrize("text", ["", "/", "1", "1/", "/1", "x/1", "123456789/0", "0/123456789"])
def test_malformed_lsn_is_rejected(text):
    with pytest.raises(ValueError):
        Lsn.parse(text)


def test_reply_silence_and_local_fault_outcomes_are_disjoint():
    assert not SPOKE & SILENT
    assert not {Outcome.OUR_FAULT, Outcome.NOT_TRIED, Outcome.FAILING} & (SPOKE | SILENT)


def test_saved_settings_repr_hides_conninfo():
    assert "host" not in repr(OWN)
    assert "hunter2" not in repr(SavedSettings((("primary_conninfo", "password=hunter2"),)))


def test_node_answers_if_sql_or_host_probe_succeeds():
    seen = view(primary=dead(), standby=gone(), third=healthy(), at=5)
    assert [seen.report(n).answers for n in sorted(seen.nodes)] == [True, False, True]
    assert seen.report(PG1).host_of_now
