"""A report uses the latest result of each verification of the new primary."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd.core.facts.logical_slots import Obstacle, SlotFate, SlotOutcome
from failoverd.core.facts.values import Epoch, TargetName, WallTime
from failoverd.core.readiness.end_to_end import Duty, Reach, Verification
from failoverd.core.readiness.survey import Findings
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.rebuild import RebuildRequest, RebuildResult
from failoverd.daemon import handover
from failoverd.daemon.handover import DutyResult, slot_faults
from failoverd.observability import end_to_end_report as report
from tests.support.builders import PG1, PG2, healthy, streaming, watching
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


@pytest.mark.parametrize("phase", ["untouched", "copying", "copied"])
async def test_old_primary_is_not_compared_once_a_rebuild_replaces_its_data(phase, monkeypatch):
    daemon, results = watching(), []
    machine = daemon.sees(healthy(), streaming()).machine
    watched = SimpleNamespace(machine=machine, nodes={PG1: None, PG2: None})
    afterwards = {
        "untouched": machine,
        "copying": machine.with_job(PG2, NodeJob(Job.REJOINING, 1, rebuild=RebuildRequest(1))),
        "copied": replace(machine, rebuilds={PG2: RebuildResult(True, "copied")}),
    }

    async def compare(*_):
        if results:
            return ()
        watched.machine = afterwards[phase]
        raise handover.NotCompared("its disk does not respond", is_transient=True)

    monkeypatch.setattr(handover, "missing_on_successor", compare)
    monkeypatch.setattr(handover, "RETRY_S", 0.0)
    verifier = handover.Handover(watched, lambda: None, results.append, Findings)
    verifier._change = handover._Change(Epoch(1), PG2, PG1, (), False, "", ())
    await verifier._data(verifier._change)
    assert (results[-1].result.reach is Reach.VERIFIED) == (phase == "untouched")
