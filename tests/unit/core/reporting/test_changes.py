"""The table of changes is complete, and each of its rows reaches the journal and the log."""

import inspect
from collections import defaultdict
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.diagnosis.memory import CommitWait
from failoverd.core.facts.cluster import LockSession, LockWait, Outcome
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.maintenance import Maintenance
from failoverd.core.facts.sync_guarantee import Fallback, Relaxation, SyncChange, SyncGuarantee
from failoverd.core.facts.values import Epoch, TargetName, WallTime
from failoverd.core.reporting import changes
from failoverd.core.reporting.change_table import LogLevel, StepFacts
from failoverd.core.reporting.changes import TABLE
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Redirect
from failoverd.core.state.events import DaemonStops, Observed, OperatorResume, Replied
from failoverd.core.state.jobs import TargetJob, TargetReport
from failoverd.core.state.recovery import RestartPhase, ServerRestart
from failoverd.core.state.results import EffectFailed
from failoverd.core.state.rolling_restart import RestartRequest, RollingRestart
from failoverd.core.state.states import Starting
from tests.support.builders import PAIR, PG1, PG2, crashed, says, streaming, watching
from tests.support.dead_man import armed
from tests.support.logical_slots import COPY, KEEP, Publishing, follower, publisher

CALM = watching().machine
PROBE = Observed(CALM.view)
PROXY = TargetName("proxy")
INFO, WARNING, ERROR = LogLevel.INFO, LogLevel.WARNING, LogLevel.ERROR


def remembering(machine=CALM, **memory):
    return replace(machine, memory=replace(machine.memory, **memory))


def step(*, before=CALM, event=PROBE, after=CALM):
    return before, event, after


def restarted_while_away():
    known = CALM.memory.calibrations[PG1]
    earlier = replace(known, postmaster_started="1600000000")
    return step(before=replace(remembering(calibrations={PG1: earlier}), state=Starting()))


def lock_found():
    before = watching().sees(says(Outcome.REJECTED), streaming()).machine
    report, wait = before.primary_report, LockWait(LockSession(7, "vacuum full", False), None)
    locked = replace(report, server=replace(CALM.primary_report.server, lock_wait=wait))
    view = replace(before.view, nodes={**before.view.nodes, PG1: locked})
    return step(before=before, after=replace(before, view=view))


def standby_released():
    waiting = Publishing(KEEP).watches(publisher("pg2"), follower(COPY)).machine
    return step(before=waiting, after=remembering(waiting, slots_wait_for={}))


FAILED = Replied(0, Redirect(PG2), EffectFailed("failed", Evidence("no answer")))
FORKED = {PG2: "has WAL that the primary lacks"}
GAVE_UP = {PG2: ServerRestart(RestartPhase.GAVE_UP, False, "pg2 does not start")}
LOWERED = SyncChange("", lowers=True)
FALLEN_BACK = replace(CALM, fallback=Fallback(CALM.memory.timeline, needs_standby=False))
IN_FORCE = SyncGuarantee("pg2", frozenset({"pg2"}), in_force=True)

EXAMPLES = {
    "reply": (step(event=FAILED), EntryKind.REPLY, WARNING),
    "command": (step(event=OperatorResume("ann")), EntryKind.COMMAND, INFO),
    "new_state": (step(after=crashed().machine), EntryKind.TRANSITION, WARNING),
    "new_diagnosis": (
        step(after=replace(CALM, diagnosis=Diagnosis.READ_ONLY)), EntryKind.DIAGNOSIS, WARNING,
    ),
    "locked_logins": (lock_found(), EntryKind.DIAGNOSIS, WARNING),
    "misdirected_targets": (
        step(
            before=replace(CALM, targets={PROXY: TargetJob(PG1)}),
            after=replace(
                CALM, targets={PROXY: TargetJob()}, targets_seen={PROXY: TargetReport(PROXY)}
            ),
        ),
        EntryKind.TARGET, WARNING,
    ),
    "end_of_plan": (step(after=replace(CALM, plan_ended="It ended.")), EntryKind.KNOWLEDGE, INFO),
    "end_of_split_brain": (
        step(before=replace(CALM, split_brain=Epoch(1))), EntryKind.KNOWLEDGE, INFO,
    ),
    "maintenance": (
        step(before=remembering(maintenance={PG2: Maintenance("ann", WallTime(0))})),
        EntryKind.COMMAND, INFO,
    ),
    "unseen_restart": (restarted_while_away(), EntryKind.DIAGNOSIS, INFO),
    "threats_to_data": (step(after=remembering(forked=FORKED)), EntryKind.INTEGRITY, ERROR),
    "server_restarts": (step(after=replace(CALM, restarts=GAVE_UP)), EntryKind.RESTART, ERROR),
    "rolling_restart": (
        step(
            after=replace(
                CALM, rolling_restart=RollingRestart(1, "ann", RestartRequest(), PG1, (PG2,))
            )
        ),
        EntryKind.COMMAND, INFO,
    ),
    "dead_man_event": (step(event=DaemonStops()), EntryKind.DEAD_MAN, INFO),
    "dead_man_switch": (
        step(before=replace(CALM, dead_man=armed().machine.dead_man)), EntryKind.DEAD_MAN, WARNING,
    ),
    "end_of_relaxation": (
        step(before=replace(CALM, relaxed=Relaxation("ann", WallTime(0)))), EntryKind.COMMAND, INFO,
    ),
    "synchronous_standbys": (
        step(after=replace(CALM, synchronous=LOWERED)), EntryKind.SYNCHRONOUS, WARNING,
    ),
    "start_of_fallback": (step(after=FALLEN_BACK), EntryKind.INTEGRITY, WARNING),
    "end_of_fallback": (
        step(before=FALLEN_BACK, after=remembering(promise=IN_FORCE)), EntryKind.SYNCHRONOUS, INFO,
    ),
    "end_of_commit_wait": (
        step(before=remembering(commit_wait=CommitWait(7, None, 90.0, 99.0, is_certain=True))),
        EntryKind.SYNCHRONOUS, WARNING,
    ),
    "released_standbys": (standby_released(), EntryKind.SLOTS, WARNING),
    "bookkeeping": (step(after=remembering(highest_epoch=Epoch(9))), EntryKind.KNOWLEDGE, None),
}  # fmt: skip
"""For each row, a step that it reports, the kind of the entry, and the highest log level."""

ONLY_LOGGED = {"end_of_plan", "end_of_split_brain"}
"""The worded rows without a rank. Alone in a step, they reach only the journal and the log."""


def test_every_kind_of_entry_has_a_row():
    assert set(EntryKind) - {row.kind for row in TABLE.rows if row.rank is not None} == set()


def test_every_function_that_yields_messages_is_a_row():
    functions = inspect.getmembers(changes, inspect.isgeneratorfunction)
    own = {name for name, function in functions if function.__module__ == changes.__name__}
    missing = own - {row.describe.__name__ for row in TABLE.rows}
    assert not missing, "put @TABLE.row(...) above these functions"


def test_no_two_rows_have_the_same_rank():
    names = defaultdict(list)
    for row in TABLE.rows:
        names[row.rank].append(row.describe.__name__)
    assert {rank: rows for rank, rows in names.items() if rank and len(rows) > 1} == {}


@pytest.mark.parametrize("row", TABLE.rows, ids=lambda row: row.describe.__name__)
def test_row_reports_its_example(row):
    assert row.describe.__name__ in EXAMPLES, "add a step that this row reports to EXAMPLES"
    example, kind, level = EXAMPLES[row.describe.__name__]
    texts = [str(text) for text in row.describe(StepFacts(*example, PAIR, None, None))]
    report = report_step(*example, PAIR)
    assert texts
    assert report.entry is not None, "the step changes nothing durable, so it is not reported"
    assert report.entry.kind is kind
    assert all(text in report.entry.sentence for text in texts)
    assert report.entry.is_news or not any(texts) or row.describe.__name__ in ONLY_LOGGED, (
        "The live events and the reports hide an entry of kind KNOWLEDGE. Give the row a rank and"
        " another kind: DIAGNOSIS suits general news."
    )
    assert max((change.level for change in report.changes), default=None) is level


def test_only_bookkeeping_matches_an_unchanged_cluster():
    facts = StepFacts(CALM, PROBE, CALM, PAIR, None, None)
    assert [row.describe for row in TABLE.rows if list(row.describe(facts))] == [
        changes.bookkeeping
    ]


def test_lowest_rank_gives_the_kind_and_the_main_line():
    after = replace(CALM, synchronous=LOWERED, restarts=GAVE_UP, plan_ended="It ended.")
    report = report_step(CALM, PROBE, after, PAIR)
    assert report.entry.kind is EntryKind.RESTART
    assert [(change.kind, change.is_main) for change in report.changes] == [
        (EntryKind.COMMAND, False),
        (EntryKind.RESTART, True),
        (EntryKind.SYNCHRONOUS, False),
    ]
