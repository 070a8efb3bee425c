"""Every condition of tried.md, on real servers and hosts.

`make lab` tries one condition of each diagnosis; `make detection` tries them all.
"""

from collections.abc import Iterator

import pytest

from tests.lab.detection.catalog import CONDITIONS
from tests.lab.detection.trial import try_condition

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]

TESTED_ELSEWHERE = ("crashed", "hung", "stopped", "unreachable", "split_brain")
"""Diagnoses that `make lab` reaches in tests/lab/failover or tests/lab/keeper."""


def cases() -> Iterator[object]:
    seen = set(TESTED_ELSEWHERE)
    for condition in CONDITIONS:
        marks = (pytest.mark.campaign,) if condition.diagnosis in seen else ()
        seen.add(condition.diagnosis)
        yield pytest.param(condition, id=condition.name, marks=marks)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("condition", tuple(cases()))
def test_condition_has_expected_diagnosis_and_outcome(pairs, condition):
    try:
        cluster = pairs.of(condition)
        try_condition(cluster, condition)
        pairs.settle(cluster, condition)
    except BaseException:
        pairs.spoil()
        raise
