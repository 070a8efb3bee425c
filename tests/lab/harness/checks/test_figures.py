"""The comparison of reports with the clients' records finds each false figure. It needs no lab."""

import pytest

from failoverd.clock import iso_time
from tests.lab.harness.checks.commits import Commit
from tests.lab.harness.checks.figures import ClientRecords, false_figures

COMMITS = [Commit(n, 1000 + n / 10, "pg1" if n <= 100 else "pg2", 1, 0) for n in range(400)]
RECORDS = ClientRecords([COMMITS[:101] + COMMITS[200:]], lost=COMMITS[98:101])
SIDE = {"node": "pg1", "commits": 3, "complete": True, "running": False, "sentence": "it has"}
TRUE = {
    "id": 1, "old_primary": "pg1", "new_primary": "pg2", "diagnosis": "crashed",
    "suspected": iso_time(1010.1), "began": iso_time(1011), "ended": iso_time(1019.9),
    "outage_s": 9.8, "outage_min_s": 9, "outage_max_s": 11, "outage_observed": True,
    "lost_bytes": 500, "loss_proven": True, "divergences": [SIDE],
}  # fmt: skip


def test_true_report_is_accepted():
    assert list(false_figures([TRUE], RECORDS)) == []


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"outage_s": 15}, "no client paused over 10.0 s"),
        ({"outage_s": 5}, "every client paused for 10.0 s"),
        ({"outage_observed": False, "outage_max_s": 5}, "every client paused for 10.0 s"),
        ({"outage_min_s": 15}, "at least 15 s"),
        ({"old_primary": "pg3"}, "the clients wrote to pg1"),
        ({"new_primary": "pg3"}, "the clients wrote to pg2"),
        ({"lost_bytes": 0}, "the clients lost 3 commits"),
        ({"synchronous_only": True}, "the clients lost 3 commits"),
        ({"loss_proven": False}, "still an estimate"),
        ({"divergences": [SIDE | {"commits": 70}]}, "the clients lost 3 commits"),
        ({"divergences": [SIDE | {"node": "pg2"}]}, "the new primary are counted"),
    ],
)
def test_false_figure_is_found(change, error):
    (message,) = false_figures([TRUE | change], RECORDS)
    assert error in message
