"""The fork point of two timeline histories, and the WAL after it."""

import pytest

from failoverd.core.facts.divergence import Branch, branches, fork_point, lineage
from failoverd.core.facts.values import Lsn
from tests.support.divergence import T1, T2, T3, A, B, C, divergence

FIRST = lineage(T1, ())


@pytest.mark.parametrize(
    ("first", "second", "fork"),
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
def test_fork_point_is_last_position_common_to_both_histories(first, second, fork):
    assert fork_point(first, second) == fork


def test_wal_after_fork_is_split_by_timeline():
    assert branches(FIRST, A) == (Branch(T1, A, None),)
    history = lineage(T3, [(T1, A), (T2, B)])
    assert branches(history, C) == (Branch(T3, C, None),)
    assert branches(history, Lsn(50)) == (
        Branch(T1, Lsn(50), A),
        Branch(T2, A, B),
        Branch(T3, B, None),
    )
    # The timeline ends exactly at the fork, so none of its WAL has diverged.
    assert branches(history, A) == (Branch(T2, A, B), Branch(T3, B, None))


def test_incomplete_count_is_described_as_lower_bound():
    assert divergence().sentence == (
        "pg1 has 7 transactions and 900 bytes of WAL that pg2 lacks, starting at 0/64"
    )
    incomplete = divergence(complete=False, running=True).sentence
    assert "at least 7 transactions and at least 900 bytes" in incomplete
    assert incomplete.endswith("and its processes have not exited")


def test_count_of_a_node_that_still_writes_is_a_lower_bound_without_a_last_commit():
    sentence = divergence(running=True, last_commit="09:53:43").sentence
    assert "at least 7 transactions and" in sentence
    assert "09:53:43" not in sentence


def test_incomplete_count_of_nothing_claims_neither_loss_nor_safety():
    assert divergence(complete=False, commits=0, wal_bytes=0).sentence == (
        "pg1 may have transactions that pg2 lacks (its WAL after 0/64 was not read in full)"
    )
