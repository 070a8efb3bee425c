"""The oracle for data rejects every false or missing statement about a loss."""

import pytest

from tests.lab.ways_out.loss_claims import Report, Truth, wrong_claims

WELL = {"level": "well", "problems": []}
SUCCEEDED, WITH_LOSS = "# Incident 1: succeeded", "# Incident 1: completed with data loss"


def degraded(sentence="Data was lost when pg2 took over.", subject="data_loss"):
    return {"level": "degraded", "problems": [{"subject": subject, "sentence": sentence}]}


def report(text, **losses):
    unreplicated = [{"name": name, "kind": kind} for name, kind in losses.items()]
    return Report({"id": 1, "unreplicated": unreplicated, "divergences": []}, text)


NAMED = report(WITH_LOSS, feed="logical_slot")
LOST, INTACT = Truth(lost=["feed"]), Truth(intact=["feed"])


@pytest.mark.parametrize(
    ("truth", "verdict", "reports"),
    [
        (INTACT, WELL, []),
        (INTACT, WELL, [report(SUCCEEDED)]),
        (LOST, degraded(), [NAMED]),
        (LOST, degraded(), [report(SUCCEEDED), NAMED]),
        (INTACT, degraded("Data may have been lost."), [report("#", feed="slot_at_risk")]),
        (Truth(is_complete=False), degraded(), [report(WITH_LOSS, scratch="unlogged_table")]),
    ],
)
def test_true_statements_pass(truth, verdict, reports):
    assert wrong_claims(truth, verdict, reports) == []


@pytest.mark.parametrize(
    ("truth", "verdict", "reports", "complaint"),
    [
        (LOST, degraded(), [], "no report lists"),
        (LOST, degraded(), [report(f"{WITH_LOSS}\nSlot feed continues")], "no report lists"),
        (LOST, degraded(), [report(SUCCEEDED, feed="logical_slot")], "claims success"),
        (LOST, degraded(), [report("#\nno data was lost", feed="logical_slot")], "claims success"),
        (LOST, WELL, [NAMED], "not degraded"),
        (LOST, degraded("pg1 is down.", "node"), [NAMED], "not degraded"),
        (Truth(lost_commits=2), degraded(), [report(SUCCEEDED)], "no report admits"),
        (Truth(lost_commits=2), WELL, [report(WITH_LOSS)], "not degraded"),
        (Truth(intact=["feed"], is_complete=False), degraded(), [NAMED], "not true"),
        (INTACT, degraded(), [report(SUCCEEDED)], "nothing is missing"),
        (INTACT, WELL, [report(WITH_LOSS)], "nothing is missing"),
    ],
)
def test_false_or_missing_statement_is_a_complaint(truth, verdict, reports, complaint):
    (claim,) = wrong_claims(truth, verdict, reports)

    assert complaint in claim
