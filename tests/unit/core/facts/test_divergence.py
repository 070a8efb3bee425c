"""The fork point of two timeline histories, and the WAL after it."""

import pytest

from failoverd.core.facts.cluster import Lsn
from failoverd.core.facts.divergence import Branch, branches, fork_point, lineage
from tests.support.divergence import T1, T2, T3, A, B, C, divergence

FIRST = lineage(T1, ())


@pytest.mark.parametrize(
    ("one", "other", "fork"),
    [
        (FIRST, lineage(T2, [(T1, A)]), A),
        (lineage(T2, [(T1, A)]), FIRST, A),
        (lineage(T2, [(T1, A)]), lineage(T3, [(T1, A), (T2, B)]), B),
        (lineage(T2, [(T1, A)]), lineage(T3, [(T1, B)]), A),
        (lineage(T3, [(T1, A)]), lineage(T2, [(T1, A)]), A),
        # Promoted independently, and both chose the same timeline ID.
        (lineage(T2, [(T1, A)]), lineage(T2, [(T1, B)]), A),
        (lineage(T2, [(T1, A)]), lineage(T2, [(T1, A)]), A),
        (FIRST, FIRST, None),
        (lineage(T3, [(T2, A)]), FIRST, None),
    ],
)
def test_the_fork_is_the_last_position_that_both_came_through(one, other, fork):
    assert fork_point(one, other) == fork


def test_what_lies_beyond_the_fork_is_read_timeline_by_timeline():
    assert branches(FIRST, A) == (Branch(T1, A, None),)
    came_far = lineage(T3, [(T1, A), (T2, B)])
    assert branches(came_far, C) == (Branch(T3, C, None),)
    assert branches(came_far, Lsn(50)) == (
        Branch(T1, Lsn(50), A),
        Branch(T2, A, B),
        Branch(T3, B, None),
    )
    # The timeline ends exactly at the fork, so none of its WAL has diverged.
    assert branches(came_far, A) == (Branch(T2, A, B), Branch(T3, B, None))


def test_it_says_how_sure_it_is():
    assert divergence().sentence == (
        "pg1 has 7 transactions and 900 bytes of WAL that pg2 lacks, from 0/64 on"
    )
    part = divergence(complete=False, running=True).sentence
    assert "at least 7 transactions and at least 900 bytes" in part
    assert part.endswith("and still takes writes")
