"""A report uses the latest result of each verification of the new primary."""

from __future__ import annotations

import pytest

from failoverd.core.facts.cluster import Epoch, TargetName, WallTime
from failoverd.core.facts.logical_slots import Obstacle, SlotFate, SlotOutcome
from failoverd.core.readiness.end_to_end import Duty, Reach, Verification
from failoverd.core.state.machine import Machine
from failoverd.daemon.handover import DutyResult, slot_faults
from failoverd.observability import end_to_end_report as report
from tests.support.logical_slots import CDC


def record(duty, reach, text, lost=""):
    result = DutyResult(TargetName(duty), Verification(reach, text), Epoch(1), lost)
    return WallTime(0.0), result.entry(Machine())


def test_later_result_replaces_an_earlier_one_and_only_failures_need_a_step():
    records = [
        record(Duty.ARCHIVE, Reach.VERIFIED, "pg2 archives WAL"),
        record(Duty.DATA, Reach.UNVERIFIED, "pg2 was not compared with pg1"),
        record(Duty.DATA, Reach.FAILED, "pg2 lacks 2 MB of t", "2 MB of t"),
    ]
    assert [(duty["duty"], duty["result"]) for duty in report.handover(records)] == [
        ("data", "failed"),
        ("archive", "verified"),
    ]
    (step,) = report.next_steps(records)
    assert step.startswith("pg2 lacks 2 MB of t. Save that data first")
    assert report.with_missing_data("the slot s", records) == "2 MB of t and the slot s"
    assert report.with_missing_data("", records[:2]) == ""
    assert report.document(records) == []


@pytest.mark.parametrize(
    ("outcome", "why", "present", "fault"),
    [
        (SlotOutcome.KEPT, "", ["cdc"], ""),
        (SlotOutcome.KEPT, "", [], "lacks pg1's replication slot cdc"),
        (SlotOutcome.AT_RISK, "", ["cdc"], "may skip changes for the consumer of cdc"),
        (SlotOutcome.LOST, Obstacle.AHEAD.value, ["cdc"], "lacks pg1's replication slot cdc"),
        (SlotOutcome.LOST, Obstacle.DROPPED.value, [], ""),
    ],
)
def test_slot_is_verified_only_if_it_exists_and_has_no_gap(outcome, why, present, fault):
    assert slot_faults("pg1", [CDC], [SlotFate("cdc", outcome, why)], present) == fault
