"""The report says what was seen, what was done, and what is left to do."""

from __future__ import annotations

import json
import stat
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from failoverd.core.facts.cluster import Evidence
from failoverd.core.policy import Mode
from failoverd.core.reporting.journal_entry import incident_of_step
from failoverd.core.state.events import (
    OperatorAdopts,
    OperatorPause,
    OperatorSwitchover,
    OperatorVouches,
    Replied,
)
from failoverd.core.state.results import DivergenceMeasured, EffectFailed, Salvaged, StillAlive
from failoverd.core.state.states import StateName
from failoverd.core.wanted_effects import effects_of_state
from failoverd.journal.records import TimedEntry, false_alarms
from failoverd.observability import incident_report as parted
from failoverd.observability import incident_report as report
from failoverd.observability import log
from failoverd.observability.headline import HISTORY, history_row
from failoverd.observability.incident_report import MOST_STEPS, ProcedureStep
from failoverd.observability.metrics import exposition
from failoverd.observability.status_document import status_document
from failoverd.text import span
from tests.support.builders import PAIR, PG2, WORDS, dead, healthy, watching
from tests.support.divergence import divergence
from tests.support.incident_teller import Teller
from tests.support.scripted_failover import PG1, POLICY, Story, failover
from tests.support.split_brain import counts, isolated

NEVER = {PG1: POLICY.nodes[PG1], PG2: POLICY.nodes[PG2]}


def told(story):
    """As the journal gives it: from the first suspicion to the end of the incident."""
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    first = next(n for n, (_, entry) in enumerate(rows) if entry.to_state == "suspect")
    return rows[first:]


@pytest.fixture
def succeeded():
    return told(failover())


def done(rows):
    return {step: done for step, done, _ in report.procedure(rows)}


def test_a_failover_is_summed_up_in_a_line(succeeded):
    line = report.summary("main", 1, succeeded)
    assert line["outcome"] == "succeeded"
    assert line["trigger"] == "automatic"
    assert line["diagnosis"] == "crashed"
    assert line["sentence"].startswith("pg2 is the primary now, on timeline 2")
    assert line["suspected"] < line["began"] < line["ended"]
    assert 0 < line["duration_s"] < 2


def test_each_line_of_the_procedure_is_done_or_says_why_not(succeeded):
    lines = {step: (was, said) for step, was, said in report.procedure(succeeded)}
    assert done(succeeded) == {
        ProcedureStep.FENCE: True,
        ProcedureStep.FREEZE: True,
        ProcedureStep.SALVAGE: False,
        ProcedureStep.PROMOTE: True,
        ProcedureStep.READ_LOG: True,
        ProcedureStep.CONFIRM: True,
        ProcedureStep.REDIRECT: False,
        ProcedureStep.REPOINT: True,
        ProcedureStep.REJOIN: False,
    }
    assert lines[ProcedureStep.SALVAGE][1] == "salvage: not configured"
    assert lines[ProcedureStep.REDIRECT][1] == "redirect: not configured"
    assert lines[ProcedureStep.REPOINT][1] == "there is no other standby"


def test_before_it_has_been_tried_nothing_is_called_not_configured(succeeded):
    upto = [row for row in succeeded if row[1].from_state not in ("salvaging", "settling")]
    lines = {step: said for step, _, said in report.procedure(upto)}
    assert lines[ProcedureStep.REDIRECT] == "not done"


def test_what_was_seen_is_there_with_who_saw_it_and_how_old_it_was(succeeded):
    text = report.markdown("main", 1, succeeded)
    assert "- pg1: a new connection: refused (Connection refused), 0.01 s before" in text
    assert "- pg1: its host: no process of the data directory, does not listen" in text


def test_a_loss_that_is_estimated_is_said_to_be(succeeded):
    assert "Estimated, in bytes of WAL" in report.markdown("main", 1, succeeded)


def test_the_new_primarys_own_lines_are_quoted(succeeded):
    assert "LOG:  selected new timeline ID: 2" in report.markdown("main", 1, succeeded)


def test_output_that_looks_like_markdown_cannot_break_out_of_its_block(succeeded):
    lines = report.markdown("main", 1, succeeded).splitlines()
    start = lines.index("kill -0 70")
    end = lines.index("````", start)
    assert "no such process `70`" in lines[start:end]
    assert "```" in lines[start:end]


def test_a_password_is_in_neither_form(succeeded):
    text = report.markdown("main", 1, succeeded) + json.dumps(report.document("main", 1, succeeded))
    assert "hunter2" not in text


def test_a_cancelled_failover_says_that_nothing_has_changed():
    rows = told(Story().all_well().primary_dies().answers(StillAlive))
    assert report.outcome(rows) == "cancelled"
    assert not any(done(rows).values())
    text = report.markdown("main", 1, rows)
    assert "Nothing has changed" in text
    assert "a postmaster runs on pg1" in text


def blocked_story():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine)
    failed = EffectFailed(
        "timed_out", Evidence("no answer\nfrom pg1"), "failoverd confirm-fenced pg1"
    )
    story.happens(Replied(story.machine.visit, fence, failed))
    return story


def test_one_that_waits_for_a_person_is_under_way():
    rows = told(blocked_story())
    assert report.outcome(rows) == "under_way"
    assert "To do: failoverd confirm-fenced pg1" in report.markdown("main", 1, rows)


def test_whoever_vouched_for_the_fence_is_named():
    story = blocked_story()
    story.happens(OperatorVouches("alice", PG1, "I pulled its plug"))
    story.answers()
    rows = told(story)
    assert report.outcome(rows) == "succeeded"
    said = next(said for _, _, said in report.procedure(rows))
    assert said.startswith("alice confirms that pg1 is off: I pulled its plug")


def test_a_sentence_stays_on_its_line(succeeded):
    for line in report.markdown("main", 1, told(blocked_story())).splitlines():
        assert not line.startswith("from pg1")


def test_a_log_that_could_not_be_read_is_said():
    rows = [
        (
            at,
            report.JournalEntry(
                **{**fields(entry), "server_log": (), "server_log_unreadable": "EACCES"}
            ),
        )
        for at, entry in told(failover())
    ]
    assert "not readable: EACCES" in report.markdown("main", 1, rows)


def fields(entry):
    return {name: getattr(entry, name) for name in entry.__dataclass_fields__}


def test_all_forms_are_written_whole_for_their_owner_alone(tmp_path, succeeded):
    file = report.write(tmp_path / "reports", "main.eu", 7, succeeded)
    assert file.name == "main.eu-7.md"
    names = sorted(one.name for one in file.parent.iterdir())
    assert names == ["main.eu-7.json", "main.eu-7.md", "main.eu-7.svg"]
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert json.loads(file.with_name("main.eu-7.json").read_text())["id"] == 7


def test_a_report_written_again_replaces_the_first(tmp_path, succeeded):
    report.write(tmp_path, "main", 1, succeeded[:3])
    file = report.write(tmp_path, "main", 1, succeeded)
    assert file.read_text() == report.markdown("main", 1, succeeded)


def kept(story):
    """As the journal numbers what never became an incident."""
    rows = [
        (n, incident_of_step(before, event, after) is not None, TimedEntry(now.wall, entry))
        for n, (before, event, after, entry, now) in enumerate(story.steps)
        if entry is not None
    ]
    return [[(one.at, one.entry) for one in doubt.told] for doubt in false_alarms(rows)]


def false_alarm():
    return Story().all_well().stumbles().all_well()


def test_a_primary_that_was_well_again_by_itself_is_a_false_alarm_with_a_report():
    (rows,) = kept(false_alarm())
    assert report.outcome(rows) == "false_alarm"
    text = report.markdown("main", "s7", rows)
    assert text.startswith("# False alarm s7 of cluster main: false alarm")
    assert "pg1: a new connection: timed out (no answer), 0.01 s before" in text
    assert "The procedure" not in text
    assert "Nothing was done." in text


def test_a_suspicion_that_is_not_over_is_under_way():
    (rows,) = kept(Story().all_well().stumbles())
    assert report.outcome(rows) == "under_way"


def test_a_suspicion_that_became_a_failover_is_told_there_alone():
    assert kept(failover()) == []


def test_a_failover_that_was_called_for_and_not_begun_has_a_report_with_its_reason():
    story = Story().all_well(1)
    story.policy = replace(POLICY, nodes={n: replace(p, never=True) for n, p in NEVER.items()})
    story.all_well().primary_dies()
    (rows,) = kept(story)
    assert report.outcome(rows) == "refused"
    assert report.markdown("main", "s9", rows).startswith("# Refusal s9")
    assert "no standby can take over" in rows[-1][1].sentence


def test_what_was_left_to_others_is_one_report_to_the_end_of_the_suspicion():
    story = Story(policy=replace(POLICY, mode=Mode.OBSERVE)).all_well().primary_dies()
    story.primary_dies().all_well()
    (rows,) = kept(story)
    assert report.outcome(rows) == "observed"
    assert "failoverd would fail over from pg1" in report.summary("main", "s7", rows)["sentence"]


def test_what_is_to_be_done_next_is_no_more_than_what_is_left():
    rows = told(failover())
    text = "\n".join(report.document("main", 1, rows)["next"])
    assert "See that applications find pg2, where no `redirect` leads them" in text
    assert "Never start pg1 by hand" in text
    assert "must be rejoined" not in text
    back = replace(rows[-1][1], answer="Rejoined", sentence="pg1 streams from pg2", outcome=None)
    text = "\n".join(report.document("main", 1, [*rows, (rows[-1][0], back)])["next"])
    assert "Never start pg1 by hand" not in text


def test_the_picture_is_well_formed_and_names_every_state_node_and_milestone(succeeded):
    drawing = ET.fromstring(report.svg("main", 1, succeeded))
    words = "\n".join(drawing.itertext())
    for state in ("suspect", "fencing", "electing", "salvaging", "promoting", "confirming"):
        assert state in words, state
    assert "pg1" in words
    assert "The failover begins: pg1 crashed" in words
    assert "pg2 takes writes" in words


def test_nothing_of_the_picture_lies_outside_of_it(succeeded):
    drawing = ET.fromstring(report.svg("main", 1, succeeded))
    width, height = (float(number) for number in drawing.get("viewBox").split()[2:])
    for shape in drawing.iter("{http://www.w3.org/2000/svg}rect"):
        left, top = float(shape.get("x", 0)), float(shape.get("y", 0))
        assert left >= 0
        assert top >= 0
        assert left + float(shape.get("width")) <= width + 2
        assert top + float(shape.get("height")) <= height


def test_a_picture_holds_what_a_server_said_and_nothing_that_it_could_run():
    rows = told(failover())
    evil = replace(
        rows[2][1], sentence="<script>alert(1)</script> & more", to_state=StateName.BLOCKED
    )
    text = report.svg("main", 1, [*rows[:2], (rows[2][0], evil), *rows[3:]])
    assert "<script>" not in text
    assert "&lt;script&gt;" in text


def test_a_rejoin_of_hours_leaves_the_procedure_its_room():
    rows = told(failover())
    late = replace(rows[-1][1], answer="Rejoined", sentence="pg1 streams from pg2", outcome=None)
    assert report.svg("main", 1, [*rows, (rows[-1][0] + 7200, late)]) == report.svg("main", 1, rows)


def switchover():
    """Its checkpoint takes 30 s, while the old primary still serves."""
    story = Story(policy=replace(POLICY, can_rejoin=True)).all_well()
    story.happens(OperatorSwitchover("ann"))
    story.at += 30
    return story.answers(Salvaged)


def test_the_outage_of_a_switchover_begins_when_the_old_primary_is_told_to_stop():
    story = switchover()
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    line = report.summary("main", 1, rows[2:])
    assert line["new_primary"] == "pg2"
    assert line["old_primary"] == "pg1"
    assert line["duration_s"] > 30
    assert 0 < line["outage_s"] < 1
    assert f"Nobody could write for {span(line['outage_s'])}." in line["sentence"]


def test_the_outage_of_a_failover_after_a_switchover_is_its_own():
    story = switchover()
    assert story.machine.stopping_since is None


def test_a_report_is_one_page_and_the_evidence_comes_on_request(succeeded):
    page = report.markdown("main", 1, succeeded, full=False)
    assert len(page.splitlines()) < 40
    assert "pg1 crashed, pg2 took over in 0.4 s" in page
    assert "## What to do next" in page
    assert "- +0.37 s pg2 is promoted" in page
    assert "kill -0 70" not in page
    assert "failoverd report 1 --full" in page
    assert "kill -0 70" in report.markdown("main", 1, succeeded)


def test_an_incident_of_days_is_told_in_a_few_steps(succeeded):
    at, last = succeeded[-1]
    tried = [(at + n, replace(last, answer="Rejoined", sentence=f"try {n}")) for n in range(500)]
    steps = report.line("main", 1, [*succeeded, *tried])["course"]
    assert len(steps) == MOST_STEPS
    assert steps[-1]["what"] == "try 499"


def test_the_history_is_a_table_whatever_happened(succeeded):
    stories = [succeeded, *kept(false_alarm()), told(blocked_story())]
    stories.append(told(Story().all_well().primary_dies().answers(StillAlive)))
    rows = [history_row(report.summary("main", n, told)) for n, told in enumerate(stories)]
    assert {len(row) for row in rows} == {len(HISTORY)}
    assert rows[0][1:] == (
        "failover: pg1 crashed", "pg1", "pg2", "0.4 s", "probably nothing", "0",
    )  # fmt: skip
    assert [row[1] for row in rows[1:]] == [
        "false alarm about pg1", "under way: pg1 crashed", "taken back, pg1 was left alone",
    ]  # fmt: skip


def test_old_reports_of_one_cluster_are_forgotten_and_none_of_another(tmp_path):
    rows = [(now.wall, entry) for *_, entry, now in failover().steps if entry is not None]
    for cluster, number in (
        ("shop-staging", 1),
        ("shop-staging", 2),
        ("shop", "s7"),
        ("shop", "s8"),
    ):
        report.write(tmp_path, cluster, number, rows)
    report.forget_all_but(tmp_path, "shop", 1)
    assert sorted(one.name for one in tmp_path.glob("*.md")) == [
        "shop-s8.md",
        "shop-staging-1.md",
        "shop-staging-2.md",
    ]


# What the report, the status and the log say of a split brain.


COMMAND = "pg_waldump --path=/d/pg_wal --timeline=1 --start=0/64 --rmgr=Transaction"


@pytest.fixture
def split_brain_teller():
    """Seen, counted while it writes, stopped, counted again."""
    teller = Teller(isolated())
    daemon = teller.daemon.sees(healthy(), healthy(timeline=2))
    for running in (True, False):
        (asked,) = counts(daemon)
        found = divergence(
            commits=5 if running else 7, running=running, commands=(COMMAND,), wal_bytes=900
        )
        daemon.happens(Replied(daemon.machine.visit, asked, DivergenceMeasured(found, WORDS)))
        daemon.sees(dead(), healthy(timeline=2))
    return teller


def test_the_report_tells_how_much_only_the_stale_one_has_and_how_to_look_at_it(split_brain_teller):
    (number,) = {found for found, *_ in split_brain_teller.rows if found}
    rows = split_brain_teller.of(number)
    text = report.markdown("main", number, rows)
    assert f"# Incident {number} of cluster main: split brain" in text
    assert "pg1 has 7 transactions and 900 bytes of WAL that pg2 lacks" in text
    assert f"      {COMMAND}" in text
    assert "pg1: takes writes on timeline 1" in text
    assert "pg2: takes writes on timeline 2" in text
    assert "Before pg1 is rebuilt" in text
    assert ProcedureStep.FENCE not in text
    document = json.loads(json.dumps(report.document("main", number, rows)))
    assert [one["commits"] for one in document["divergences"]] == [7]
    assert document["outcome"] == "split_brain"
    assert document["diagnosis"] == "split_brain"


def test_what_was_counted_last_counts(split_brain_teller):
    (found,) = parted.latest([(at, entry) for _, at, entry in split_brain_teller.rows])
    assert (found.commits, found.running) == (7, False)


def test_status_and_metrics_have_the_figures(split_brain_teller):
    status = status_document(
        "main", split_brain_teller.daemon.machine, split_brain_teller.daemon.now, PAIR
    )
    assert status["nodes"]["pg1"]["divergence"]["commits"] == 7
    assert status["nodes"]["pg1"]["divergence"]["commands"] == [COMMAND]
    assert status["nodes"]["pg1"]["job"] == "superseded"
    assert status["nodes"]["pg2"]["divergence"] is None
    served = b"".join(exposition(split_brain_teller.metrics)).decode()
    assert 'failoverd_diverged_commits{cluster="main",node="pg1"} 7.0' in served
    assert 'failoverd_diverged_wal_bytes{cluster="main",node="pg1"} 900.0' in served
    assert 'failoverd_split_brains_total{cluster="main"} 1.0' in served


def errors(capfd, happens):
    log.start_logging("debug", "json")
    try:
        happens()
    finally:
        log.stop_logging()
    lines = [json.loads(line) for line in capfd.readouterr().out.splitlines()]
    return [line["event"] for line in lines if line["level"] == "error"]


def test_it_is_an_error_in_the_log_also_where_it_was_blocked_for_another_reason(capfd):
    daemon = watching()
    for _ in range(2):
        daemon.sees(dead(), dead(), after=0.21)
    assert "no_candidate" in str(daemon.state)
    teller = Teller(daemon)
    said = errors(capfd, lambda: teller.daemon.sees(healthy(), healthy(timeline=2)))
    assert len(said) == 1
    assert "take writes" in said[0]


def test_it_is_an_error_in_the_log_also_while_paused(capfd):
    teller = Teller(watching().told(OperatorPause("me")))
    said = errors(capfd, lambda: teller.daemon.sees(healthy(), healthy(timeline=2)))
    assert len(said) == 1
    assert "not the only server that takes writes" in said[0]


def test_an_adopted_one_is_named_in_the_advice():
    daemon = watching().sees(healthy(), healthy(timeline=2)).told(OperatorAdopts("me", PG2))
    daemon.sees(healthy(), healthy(timeline=2))
    assert daemon.state.advice == "failoverd fence pg1"
