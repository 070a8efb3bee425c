"""Only the collations in use make a standby unfit, unless nobody knows which those are."""

import pytest

from failoverd.core.diagnosis.memory import Memory
from failoverd.core.readiness.comparison.collations import nodes_with_other_collation
from failoverd.core.readiness.comparison.compare import compare
from failoverd.core.readiness.comparison.description import Trial
from tests.support.builders import PG1, PG2, healthy, streaming, view
from tests.support.descriptions import pair_of

VERSIONS, ORDER = "collation_versions:shop", "collation:shop.default"


@pytest.mark.parametrize("was_unfit", [False, True])
@pytest.mark.parametrize(
    ("primary", "standby", "library", "is_unfit"),
    [
        ({VERSIONS: "2.36"}, {VERSIONS: "2.41"}, "2.41", True),
        ({VERSIONS: "none"}, {VERSIONS: "none"}, "2.41", False),
        ({VERSIONS: "none", ORDER: "a B"}, {VERSIONS: "none", ORDER: "B a"}, "2.36", True),
        ({VERSIONS: "2.36"}, {}, "2.41", True),
        ({VERSIONS: "2.36"}, {}, "2.36", False),
        ({}, {}, "", None),
    ],
    ids=["in use", "unused", "other order", "older scripts", "same library", "unknown"],
)
def test_comparison_decides_whether_a_standby_has_another_collation(
    primary, standby, library, is_unfit, was_unfit
):
    trials = ({key: Trial(answer) for key, answer in node.items()} for node in (primary, standby))
    memory = Memory(PG1, other_collations=frozenset({PG2} if was_unfit else ()))
    seen = view(healthy(collations="2.36"), streaming(collations=library), None, 100)
    nodes = nodes_with_other_collation(memory, seen, {PG2: compare(pair_of("trials", *trials))})
    assert (PG2 in nodes) is (was_unfit if is_unfit is None else is_unfit)


@pytest.mark.parametrize(("library", "is_unfit"), [("2.36", False), ("2.41", True)])
def test_libraries_decide_until_the_standby_has_replayed_a_new_collation(library, is_unfit):
    standby = {VERSIONS: Trial("2.36"), ORDER: Trial("a B")}
    primary = {**standby, VERSIONS: Trial("153.120 2.36"), "collation:shop.de-x-icu": Trial("a B")}
    seen = view(healthy(collations="2.36"), streaming(collations=library), None, 100)
    comparisons = {PG2: compare(pair_of("trials", primary, standby))}
    assert (PG2 in nodes_with_other_collation(Memory(PG1), seen, comparisons)) is is_unfit
