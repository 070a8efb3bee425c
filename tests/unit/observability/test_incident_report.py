"""An incident report shows what was observed, what was done, and what is left to do."""

import json
import stat
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from failoverd.core.diagnosis.restores import rebooted_text, unwatched_text
from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.evidence import CommandRun, Evidence, ProofKind, WalLoss
from failoverd.core.facts.loss_statement import as_unverified, without_unverified_claims
from failoverd.core.policy import Mode
from failoverd.core.reporting.step_incident import incident_of_step
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import DisarmDeadMan, Fence
from failoverd.core.state.events import (
    OperatorAdopts,
    OperatorPause,
    OperatorSwitchover,
    OperatorVouches,
    Replied,
)
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import (
    ANSWERS,
    DivergenceMeasured,
    EffectFailed,
    Rejoined,
    Repointed,
    Salvaged,
    StillAlive,
)
from failoverd.core.state.states import StateName
from failoverd.core.wanted_effects import effects_of_state
from failoverd.journal.records import TimedEntry, false_alarms
from failoverd.observability import incident_records, log
from failoverd.observability import incident_report as report
from failoverd.observability.incident_checklist import ProcedureStep
from failoverd.observability.incident_summary import outcome as outcome_of
from failoverd.observability.incident_text import (
    HISTORY,
    account,
    history_row,
    lost_text,
    what_happened,
)
from failoverd.observability.incident_timeline import MOST_STEPS
from failoverd.observability.status_document import status_document
from failoverd.text import span
from tests.support.builders import (
    FAILED,
    PAIR,
    PG2,
    WORDS,
    cut_off,
    dead,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.dead_man import armed, well
from tests.support.divergence import divergence
from tests.support.incident_teller import Teller
from tests.support.reported import reported
from tests.support.scripted_failover import PG1, POLICY, Story, failover
from tests.support.split_brain import counts, isolated

NEVER = {PG1: POLICY.nodes[PG1], PG2: POLICY.nodes[PG2]}


def entries_of(story):
    """Return the entries as the journal would, from the first suspicion to the end."""
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    first = next(n for n, (_, entry) in enumerate(rows) if entry.to_state == "suspect")
    return rows[first:]


@pytest.fixture
def succeeded():
    return entries_of(failover())


def done(rows):
    return {step: done for step, done, _ in report.procedure(rows)}


def test_summary_has_outcome_trigger_diagnosis_and_times(succeeded):
    line = report.summary("main", 1, succeeded)
    assert line["outcome"] == "succeeded"
    assert line["trigger"] == "automatic"
    assert line["diagnosis"] == "crashed"
    assert line["sentence"].startswith("pg2 is now the primary, on timeline 2")
    assert line["suspected"] < line["began"] < line["ended"]
    assert 0 < line["duration_s"] < 2


def test_each_procedure_step_is_done_or_gives_a_reason(succeeded):
    lines = {step: (was, text) for step, was, text in report.procedure(succeeded)}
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
    assert lines[ProcedureStep.SALVAGE][1] == "not read: it was unavailable, or salvage is off"
    assert lines[ProcedureStep.REDIRECT][1] == "redirect: not configured"
    assert lines[ProcedureStep.REPOINT][1] == "there is no other standby"


def test_step_not_yet_reached_is_not_called_not_configured(succeeded):
    upto = [row for row in succeeded if row[1].from_state not in ("salvaging", "settling")]
    lines = {step: text for step, _, text in report.procedure(upto)}
    assert lines[ProcedureStep.REDIRECT] == "not done"


def test_report_lists_observations_with_source_and_age(succeeded):
    text = report.markdown("main", 1, succeeded)
    assert "- pg1: new connection: connection refused, 0.01 s earlier" in text
    assert "- pg1: host: 0 PostgreSQL processes, not listening" in text


def test_estimated_loss_is_labelled_as_estimated(succeeded):
    assert "Estimated (in bytes of WAL" in report.markdown("main", 1, succeeded)


def test_report_quotes_the_new_primarys_log(succeeded):
    assert "LOG:  selected new timeline ID: 2" in report.markdown("main", 1, succeeded)


def test_backticks_in_output_do_not_end_the_code_block(succeeded):
    lines = report.markdown("main", 1, succeeded).splitlines()
    start = lines.index("kill -0 70")
    end = lines.index("````", start)
    assert "no such process `70`" in lines[start:end]
    assert "```" in lines[start:end]


def test_report_contains_no_password(succeeded):
    text = report.markdown("main", 1, succeeded) + json.dumps(report.document("main", 1, succeeded))
    assert "hunter2" not in text


def test_cancelled_failover_with_pending_work_is_not_called_undone():
    story = Story().all_well().primary_dies().answers(StillAlive)
    before, event, after, _, now = story.steps[-1]
    pending = after.with_job(PG1, NodeJob(Job.OWED_UNGUARD, after.epoch))
    last = report_step(before, event, pending, story.policy).entry
    steps = report.document("main", 1, [*entries_of(story)[:-1], (now.wall, last)])["next"]
    assert "not yet back in its earlier state" in steps[0]


def test_cancelled_failover_reports_that_nothing_changed():
    rows = entries_of(Story().all_well().primary_dies().answers(StillAlive))
    assert outcome_of(rows) == "cancelled"
    assert not any(done(rows).values())
    text = report.markdown("main", 1, rows)
    assert "all changes were undone, and pg1 was not replaced" in text
    assert "a postmaster runs on pg1" in text
    assert text.splitlines()[2].startswith("The failover was cancelled and undone, and pg1 is")


def blocked_story():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    failed = EffectFailed(
        "timed_out", Evidence("no answer\nfrom pg1"), "failoverd confirm-fenced pg1"
    )
    story.happens(Replied(story.machine.visit, fence, failed))
    return story


def test_blocked_failover_is_reported_as_under_way():
    rows = entries_of(blocked_story())
    assert outcome_of(rows) == "under_way"
    assert "Promote pg2: failoverd confirm-fenced pg1" in report.markdown("main", 1, rows)


def test_report_names_operator_who_confirmed_the_fence():
    story = blocked_story()
    story.happens(OperatorVouches("alice", PG1, "I pulled its plug"))
    story.answers()
    rows = entries_of(story)
    assert outcome_of(rows) == "succeeded"
    text = next(text for _, _, text in report.procedure(rows))
    assert text.startswith("alice confirmed that pg1 is off: I pulled its plug")


def test_newline_in_evidence_does_not_start_a_new_line(succeeded):
    for line in report.markdown("main", 1, entries_of(blocked_story())).splitlines():
        assert not line.startswith("from pg1")


def test_unreadable_server_log_is_reported():
    rows = [
        (
            at,
            report.JournalEntry(
                **{**fields(entry), "server_log": (), "server_log_unreadable": "EACCES"}
            ),
        )
        for at, entry in entries_of(failover())
    ]
    assert "not readable: EACCES" in report.markdown("main", 1, rows)


def fields(entry):
    return {name: getattr(entry, name) for name in entry.__dataclass_fields__}


def test_report_is_written_privately_in_all_formats(tmp_path, succeeded):
    file = report.write(tmp_path / "reports", "main.eu", 7, succeeded)
    assert file.name == "main.eu-7.md"
    names = sorted(item.name for item in file.parent.iterdir())
    assert names == ["main.eu-7.json", "main.eu-7.md", "main.eu-7.svg"]
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert json.loads(file.with_name("main.eu-7.json").read_text())["id"] == 7


def test_rewritten_report_replaces_the_earlier_one(tmp_path, succeeded):
    report.write(tmp_path, "main", 1, succeeded[:3])
    file = report.write(tmp_path, "main", 1, succeeded)
    assert file.read_text() == report.markdown("main", 1, succeeded)


def false_alarms_of(story):
    """Return the entries of each suspicion that did not become an incident."""
    rows = [
        (n, incident_of_step(before, event, after) is not None, TimedEntry(now.wall, entry))
        for n, (before, event, after, entry, now) in enumerate(story.steps)
        if entry is not None
    ]
    return [[(item.at, item.entry) for item in doubt.told] for doubt in false_alarms(rows)]


def false_alarm():
    return Story().all_well().stumbles().all_well()


def test_primary_that_recovers_by_itself_is_reported_as_false_alarm():
    (rows,) = false_alarms_of(false_alarm())
    assert outcome_of(rows) == "false_alarm"
    text = report.markdown("main", "s7", rows)
    assert text.startswith("# False alarm s7 of cluster main\n")
    assert "pg1: new connection: timeout, 0.01 s earlier" in text
    assert "Failover checklist" not in text
    assert "failoverd took no action." in text


def test_ongoing_suspicion_is_reported_as_under_way():
    (rows,) = false_alarms_of(Story().all_well().stumbles())
    assert outcome_of(rows) == "under_way"


def test_suspicion_that_leads_to_failover_is_not_a_false_alarm():
    assert false_alarms_of(failover()) == []


def test_refused_failover_is_reported_with_its_reason():
    story = Story().all_well(1)
    story.policy = replace(
        POLICY, restart=False, nodes={n: replace(p, never=True) for n, p in NEVER.items()}
    )
    story.all_well().primary_dies()
    (rows,) = false_alarms_of(story)
    assert outcome_of(rows) == "refused"
    assert report.markdown("main", "s9", rows).startswith("# Refusal s9")
    assert "no standby can take over" in rows[-1][1].sentence


def test_observe_mode_gives_one_report_per_suspicion():
    story = Story(policy=replace(POLICY, mode=Mode.OBSERVE)).all_well().primary_dies()
    story.primary_dies().all_well()
    (rows,) = false_alarms_of(story)
    assert outcome_of(rows) == "observed"
    assert "failoverd would fail over from pg1" in report.summary("main", "s7", rows)["sentence"]


def test_next_steps_omit_what_is_already_done():
    rows = entries_of(failover())
    text = "\n".join(report.document("main", 1, rows)["next"])
    assert "reconnected to pg2." in text
    assert "Do not start pg1 by hand" in text
    assert "is streaming to" not in text
    back = replace(rows[-1][1], answer="Rejoined", sentence="pg1 streams from pg2", outcome=None)
    text = "\n".join(report.document("main", 1, [*rows, (rows[-1][0], back)])["next"])
    assert "Do not start pg1 by hand" not in text


def test_svg_names_states_nodes_and_milestones(succeeded):
    drawing = ET.fromstring(report.svg("main", 1, succeeded))
    words = "\n".join(drawing.itertext())
    for state in ("suspect", "fencing", "electing", "salvaging", "promoting", "confirming"):
        assert state in words, state
    assert "pg1" in words
    assert "Failover started: pg1 crashed" in words
    assert "pg2 accepts writes" in words


def test_svg_shapes_stay_inside_the_view_box(succeeded):
    drawing = ET.fromstring(report.svg("main", 1, succeeded))
    width, height = (float(number) for number in drawing.get("viewBox").split()[2:])
    for shape in drawing.iter("{http://www.w3.org/2000/svg}rect"):
        left, top = float(shape.get("x", 0)), float(shape.get("y", 0))
        assert left >= 0
        assert top >= 0
        assert left + float(shape.get("width")) <= width + 2
        assert top + float(shape.get("height")) <= height


def test_svg_escapes_server_output():
    rows = entries_of(failover())
    evil = replace(
        rows[2][1], sentence="<script>alert(1)</script> & more", to_state=StateName.BLOCKED
    )
    text = report.svg("main", 1, [*rows[:2], (rows[2][0], evil), *rows[3:]])
    assert "<script>" not in text
    assert "&lt;script&gt;" in text


def test_late_rejoin_does_not_change_the_svg():
    rows = entries_of(failover())
    late = replace(rows[-1][1], answer="Rejoined", sentence="pg1 streams from pg2", outcome=None)
    assert report.svg("main", 1, [*rows, (rows[-1][0] + 7200, late)]) == report.svg("main", 1, rows)


def switchover():
    """Return a switchover whose checkpoint takes 30 s, during which the old primary still works."""
    story = Story(policy=replace(POLICY, can_rejoin=True)).all_well()
    story.happens(OperatorSwitchover("ann"))
    story.at += 30
    return story.answers(Salvaged)


def test_switchover_outage_starts_when_old_primary_is_stopped():
    story = switchover()
    rows = [(now.wall, entry) for *_, entry, now in story.steps if entry is not None]
    line = report.summary("main", 1, rows[2:])
    assert line["new_primary"] == "pg2"
    assert line["old_primary"] == "pg1"
    assert line["duration_s"] > 30
    assert 0 < line["outage_s"] < 1
    assert f"Writes were unavailable for at most {span(line['outage_s'])}." in line["sentence"]
    assert "pg2 took over after an outage of at most 0." in account(line)


def test_switchover_clears_its_outage_start_time():
    story = switchover()
    assert story.machine.stopping_since is None


def test_short_report_fits_one_page_and_omits_evidence(succeeded):
    page = report.markdown("main", 1, succeeded, full=False)
    assert len(page.splitlines()) < 40
    assert "pg1 crashed, pg2 took over after an outage of 0.4 s" in page
    assert "## What to do next" in page
    assert "- +0.37 s pg2 is promoted" in page
    assert "kill -0 70" not in page
    assert "failoverd report 1 --full" in page
    assert "kill -0 70" in report.markdown("main", 1, succeeded)


def test_timeline_of_long_incident_is_truncated(succeeded):
    at, last = succeeded[-1]
    tried = [(at + n, replace(last, answer="Rejoined", sentence=f"try {n}")) for n in range(500)]
    steps = report.line("main", 1, [*succeeded, *tried])["course"]
    assert len(steps) == MOST_STEPS
    assert steps[-1]["what"] == "try 499"


def test_history_row_has_the_same_columns_for_every_outcome(succeeded):
    stories = [succeeded, *false_alarms_of(false_alarm()), entries_of(blocked_story())]
    stories.append(entries_of(Story().all_well().primary_dies().answers(StillAlive)))
    rows = [history_row(report.summary("main", n, story)) for n, story in enumerate(stories)]
    assert {len(row) for row in rows} == {len(HISTORY)}
    assert rows[0][1:] == (
        "failover: pg1 crashed", "pg1", "pg2", "0.4 s", "unknown", "0",
    )  # fmt: skip
    assert [row[1] for row in rows[1:]] == [
        "false alarm about pg1", "blocked: pg1 crashed", "failover cancelled: pg1 crashed",
    ]  # fmt: skip


def test_pruning_reports_affects_only_the_given_cluster(tmp_path):
    rows = [(now.wall, entry) for *_, entry, now in failover().steps if entry is not None]
    for cluster, number in (
        ("shop-staging", 1),
        ("shop-staging", 2),
        ("shop", "s7"),
        ("shop", "s8"),
    ):
        report.write(tmp_path, cluster, number, rows)
    report.forget_all_but(tmp_path, "shop", 1)
    assert sorted(item.name for item in tmp_path.glob("*.md")) == [
        "shop-s8.md",
        "shop-staging-1.md",
        "shop-staging-2.md",
    ]


# Split brain in the report, the status and the log.


COMMAND = "pg_waldump --path=/d/pg_wal --timeline=1 --start=0/64 --rmgr=Transaction"


@pytest.fixture
def split_brain_teller():
    """Script a split brain that is measured before and after the stale primary stops."""
    teller = Teller(isolated())
    daemon = teller.daemon.sees(healthy(), healthy(timeline=2))
    for running in (True, False):
        (effect,) = counts(daemon)
        measured = divergence(
            commits=5 if running else 7, running=running, commands=(COMMAND,), wal_bytes=900
        )
        daemon.happens(Replied(daemon.machine.visit, effect, DivergenceMeasured(measured, WORDS)))
        daemon.sees(dead(), healthy(timeline=2))
    return teller


def test_split_brain_report_gives_divergence_and_command_to_inspect_it(split_brain_teller):
    (number,) = {incident for incident, *_ in split_brain_teller.rows if incident}
    rows = split_brain_teller.of(number)
    text = report.markdown("main", number, rows)
    assert f"# Incident {number} of cluster main: split brain" in text
    assert "pg1 has 7 transactions and 900 bytes of WAL that pg2 lacks" in text
    assert f"      {COMMAND}" in text
    assert "pg1: accepts writes on timeline 1" in text
    assert "pg2: accepts writes on timeline 2" in text
    assert "Inspect the transactions that only pg1 has" in text
    assert ProcedureStep.FENCE not in text
    document = json.loads(json.dumps(report.document("main", number, rows)))
    assert [item["commits"] for item in document["divergences"]] == [7]
    assert document["outcome"] == "split_brain"
    assert document["diagnosis"] == "split_brain"


def test_latest_divergence_measurement_is_used(split_brain_teller):
    (latest,) = incident_records.latest([(at, entry) for _, at, entry in split_brain_teller.rows])
    assert (latest.commits, latest.running) == (7, False)


def test_report_counts_only_the_side_that_the_operator_gave_up():
    teller = Teller(watching())
    daemon = teller.daemon.sees(healthy(), healthy(timeline=2))
    for commits in (5, 7):
        (effect,) = counts(daemon)
        measured = divergence(node=effect.node, against=effect.against, commits=commits)
        daemon.happens(Replied(daemon.machine.visit, effect, DivergenceMeasured(measured, WORDS)))
        if commits == 5:
            daemon.told(OperatorAdopts("me", PG2)).sees(healthy(), healthy(timeline=2))
    number = daemon.machine.split_brain
    head = report.summary("main", number, teller.of(number))
    assert (head["old_primary"], head["diverged_commits"]) == (PG1, 7)
    assert list(daemon.machine.divergences) == [PG1]


@pytest.mark.parametrize(
    ("old", "expected"),
    [(healthy(), "Needs you: pg1 and pg2 accept writes"), (dead(), "pg2 was promoted")],
)
def test_status_names_a_node_that_was_promoted_during_a_pause(old, expected):
    daemon = watching().told(OperatorPause("me")).sees(old, healthy(timeline=2))
    daemon.sees(old, healthy(timeline=2), after=5)
    status = status_document("main", daemon.machine, daemon.now, PAIR)
    assert status["headline"][0].startswith(expected)
    assert status["writes_down_s"] is None


def test_paused_status_says_how_a_node_that_was_promoted_by_hand_is_adopted():
    daemon = watching().told(OperatorPause("me")).sees(dead(), healthy(timeline=2))
    status = status_document("main", daemon.machine, daemon.now, PAIR)
    assert status["details"][0] == "After `failoverd resume`, it is adopted if it has every commit."


def test_status_and_metrics_include_divergence(split_brain_teller):
    status = status_document(
        "main", split_brain_teller.daemon.machine, split_brain_teller.daemon.now, PAIR
    )
    assert status["nodes"]["pg1"]["divergence"]["commits"] == 7
    assert status["nodes"]["pg1"]["divergence"]["commands"] == [COMMAND]
    assert status["nodes"]["pg1"]["job"] == "superseded"
    assert status["nodes"]["pg2"]["divergence"] is None
    served = split_brain_teller.metrics.text()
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


def test_split_brain_is_logged_as_error_while_blocked_for_another_reason(capfd):
    daemon = watching()
    for _ in range(2):
        daemon.sees(dead(), dead(), after=0.21)
    assert "no_candidate" in str(daemon.state)
    teller = Teller(daemon)
    messages = errors(capfd, lambda: teller.daemon.sees(healthy(), healthy(timeline=2)))
    assert len(messages) == 1
    assert "are accepting writes" in messages[0]


def test_split_brain_is_logged_as_error_while_paused(capfd):
    teller = Teller(watching().told(OperatorPause("me")))
    messages = errors(capfd, lambda: teller.daemon.sees(healthy(), healthy(timeline=2)))
    assert len(messages) == 1
    assert "not the only server that accepts writes" in messages[0]


def test_advice_after_adopt_is_to_fence_the_other_primary():
    daemon = watching().sees(healthy(), healthy(timeline=2)).told(OperatorAdopts("me", PG2))
    daemon.sees(healthy(), healthy(timeline=2))
    assert daemon.state.advice == "failoverd fence pg1"


def test_split_brain_report_points_at_the_kept_wal_after_the_rewind(split_brain_teller):
    (number,) = {incident for incident, *_ in split_brain_teller.rows if incident}
    rows = split_brain_teller.of(number)
    at, last = rows[-1]
    rejoined = replace(
        last,
        answer=ANSWERS[Rejoined],
        sentence="pg1 was rewound. Its WAL is kept in /d.rejoin/wal-3.",
        runs=(CommandRun(PG1, "rejoin_finish", "", 0.1),),
    )
    text = report.markdown("main", number, (*rows, (at, rejoined)))
    assert "/d.rejoin/wal-3." in text
    assert "The transactions that only pg1 had" in text
    assert "Before pg1 is rebuilt" not in text
    assert COMMAND not in text


def test_history_counts_the_commits_of_a_stale_primary(split_brain_teller):
    (number,) = {incident for incident, *_ in split_brain_teller.rows if incident}
    rows = split_brain_teller.of(number)
    lost = [
        history_row(report.summary("main", number, rows[:end]))[HISTORY.index("LOST")]
        for end in range(1, len(rows) + 1)
    ]
    assert [*dict.fromkeys(filter(None, lost))] == ["unknown", "at least 5 commits", "7 commits"]


def test_synchronous_guarantee_alone_is_not_reported_as_no_data_lost():
    cluster = reported(replace(PAIR, restart=False), GateState.NONE)
    for _ in range(3):
        cluster.sees(healthy(sync="pg2", senders=(sender(PG2, "sync"),)), streaming())
    cluster.loses_primary_host().promotes_pg2(kind=ProofKind.POWERED_OFF)
    number = cluster.machine.epoch
    line = report.summary("main", number, [(r.at, r.entry) for r in cluster.happened[number]])
    assert (line["lost_bytes"], line["loss_proven"], line["synchronous_only"]) == (0, True, True)
    assert account(line).endswith("and no synchronous commit was lost.")
    assert history_row(line)[HISTORY.index("LOST")] == "nothing, unless synchronous_commit was off"
    assert "nothing" not in report.lost_text({**line, "loss_proven": False})


def test_repointing_is_done_only_when_every_other_standby_was_repointed(succeeded):
    at, elected = next(row for row in succeeded if row[1].election is not None)
    others = replace(elected.election, refused={"pg3": "is behind", "pg4": "is behind"})
    rows = [*succeeded, (at, replace(elected, election=others))]

    def repointed(node):
        runs = (CommandRun(node, "follow", "", 0.0),)
        return at, replace(elected, election=None, answer=ANSWERS[Repointed], runs=runs)

    assert not done([*rows, repointed("pg3")])[ProcedureStep.REPOINT]
    assert done([*rows, repointed("pg3"), repointed("pg4")])[ProcedureStep.REPOINT]


def test_split_brain_is_summarized_by_its_discarded_side(split_brain_teller):
    (number,) = {incident for incident, *_ in split_brain_teller.rows if incident}
    rows = split_brain_teller.of(number)
    assert "has not ended" in report.markdown("main", number, rows[:2])
    statement = report.summary("main", number, rows)["statement"]
    assert statement.startswith("pg1 accepted writes beside pg2. pg1 has 7 transactions")


def test_timeline_says_who_confirmed_the_fence_and_why():
    cluster = reported(replace(PAIR, restart=False), GateState.NONE).loses_primary_host()
    cluster.answered(Fence, FAILED).told(OperatorVouches("ann", PG1, "unplugged", 1 << 30))
    records = [(r.at, r.entry) for r in cluster.happened[cluster.machine.epoch]]
    assert "ann confirmed that pg1 is off: unplugged." in report.markdown(
        "main", 1, records, full=False
    )


def test_report_stops_promising_a_measurement_once_the_wal_is_gone(succeeded):
    assert "This report is updated once" in report.markdown("main", 1, succeeded)
    at, last = succeeded[-1]
    gone = replace(last, answer=ANSWERS[EffectFailed], of_incident=1)
    assert "remains unknown" in report.markdown("main", 1, [*succeeded, (at, gone)])


def test_counted_commits_replace_the_bytes_in_the_summary_of_a_failover(succeeded):
    at, last = succeeded[-1]
    counted = replace(last, loss=None, divergence=divergence(commits=113, running=False))
    head = report.summary("main", 1, [*succeeded, (at, counted)])
    assert lost_text(head) == "113 commits"
    assert account(head).endswith("and 113 commits were lost.")


def test_counted_commits_overrule_an_estimate_of_no_loss(succeeded):
    at, last = succeeded[-1]
    counted = divergence(commits=175, running=False, wal_bytes=900)
    rows = [*succeeded, (at, replace(last, loss=WalLoss(0, False, "estimate"), divergence=counted))]
    document = report.document("main", 1, rows)
    assert (document["lost_bytes"], document["lost_commits"]) == (900, 175)
    assert "Inform the owners of the data: pg1 has 175 transactions" in " ".join(document["next"])


def test_report_of_an_abandoned_upgrade_does_not_advise_a_rebuild(succeeded):
    rows = [(at, replace(e, lacks_data_directory=True, leaves_hold=True)) for at, e in succeeded]
    text = "\n".join(report.document("main", 1, rows)["next"])
    assert ("failoverd rebuild" in text, "the way to bring it back" in text) == (False, True)


def test_split_brain_entry_leaves_the_disarming_of_the_switch_to_the_log():
    teller = Teller(armed())
    teller.daemon.sees(well(), healthy(timeline=2))
    assert teller.daemon.asked(DisarmDeadMan)
    (entry,) = (entry for *_, entry in teller.rows if entry.split)
    assert entry.sentence.startswith("Blocked: ")


def test_report_names_a_lost_data_directory_and_refers_to_the_status_for_the_command():
    rows = [(at, replace(entry, lacks_data_directory=True)) for at, entry in entries_of(failover())]
    assert account(report.summary("main", 1, rows)).startswith("pg1 lost its data directory, ")
    text = "\n".join(report.document("main", 1, rows)["next"])
    assert "Mount the data directory of pg1" in text and "`failoverd status` for the way" in text
    assert "failoverd rejoin" not in text


@pytest.mark.parametrize("lost_bytes", [0, 100])
def test_old_primary_is_said_to_have_more_commits_only_if_it_may(lost_bytes):
    loss = WalLoss(lost_bytes, True, "measured")
    rows = [(at, replace(entry, loss=loss)) for at, entry in entries_of(failover())]
    text = "\n".join(report.document("main", 1, rows)["next"])
    assert ("may have commits" in text) == bool(lost_bytes)


def report_with(loss):
    cluster = reported(replace(PAIR, restart=False), GateState.NONE)
    cluster.sees(dead(), cut_off()).sees(dead(), cut_off()).promotes_pg2()
    rows = [(r.at, replace(r.entry, loss=loss)) for r in cluster.happened[cluster.machine.epoch]]
    return report.markdown("main", 1, rows)


def test_advice_after_a_sign_of_a_restore_names_the_evidence():
    why = "the WAL of pg1 had reached 0/3094440, but now ends at 0/307F8C0"
    text = report_with(as_unverified(WalLoss(0, False, "", is_restored=True), why))
    assert any("Inform the owners" in line and why in line for line in text.splitlines())


@pytest.mark.parametrize("why", [rebooted_text("pg1"), unwatched_text(["pg2"])])
@pytest.mark.parametrize("lost_bytes", [0, 500])
def test_unverified_loss_without_a_sign_of_a_restore_mentions_none(why, lost_bytes):
    text = report_with(without_unverified_claims(as_unverified(WalLoss(lost_bytes, True, ""), why)))
    assert f"not verified: {why}" in text
    assert ("restore" in text, "image" in text) == (False, False)
    assert ("Inform the owners" in text) == bool(lost_bytes)


def summary_with(succeeded, **changes):
    return report.document("main", 1, [(at, replace(entry, **changes)) for at, entry in succeeded])


def test_history_does_not_call_an_abandoned_restore_a_crash(succeeded):
    incident = summary_with(succeeded, leaves_hold=True)
    assert "abandoned the restore or upgrade of pg1" in history_row(incident)[1]
    assert what_happened(incident).startswith("An operator abandoned the restore")
    assert "crashed" not in history_row(incident)[1] + what_happened(incident)


@pytest.mark.parametrize(
    ("loss", "column", "clause"),
    [
        (WalLoss(0, False, "", least_bytes=0), "unknown", "the amount of data lost is unknown"),
        (WalLoss(2048, False, "", least_bytes=2048), "at least 2 kB", "at least 2 kB of WAL"),
        (WalLoss(2048, False, ""), "2 kB (estimate)", "an estimated 2 kB of WAL"),
        (WalLoss(0, False, "", unverified="why"), "none known", "that is not verified"),
    ],
)
def test_history_tells_an_estimate_from_a_lower_bound(succeeded, loss, column, clause):
    incident = summary_with(succeeded, loss=loss)
    assert history_row(incident)[5] == column
    assert clause in what_happened(incident)
