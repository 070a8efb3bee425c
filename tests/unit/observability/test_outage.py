"""An outage is one figure, or a range if failoverd was not watching."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, GateState, Outcome
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.divergence import Divergence
from failoverd.core.facts.evidence import CommandRun
from failoverd.core.facts.values import Lsn
from failoverd.core.policy import TargetPolicy
from failoverd.core.readiness.end_to_end import HANDOVER_ANSWERS, Duty, Reach
from failoverd.core.reporting.journal_entry import ADOPTED
from failoverd.core.state.effects import Checkpoint, CloseTarget, Fence, Redirect, Unfence, Unguard
from failoverd.core.state.events import (
    Observed,
    OperatorAcknowledges,
    OperatorAdopts,
    OperatorFailover,
    OperatorHolds,
    OperatorPause,
    OperatorResume,
    OperatorSwitchover,
    OperatorUnfences,
    Trigger,
)
from failoverd.core.state.hold import HoldPurpose
from failoverd.core.state.jobs import restart_job
from failoverd.core.state.machine import Machine
from failoverd.core.state.recovery import RestartPhase, ServerRestart
from failoverd.core.state.results import (
    ANSWERS,
    Checkpointed,
    Promoted,
    Redirected,
    Rejoined,
    TargetClosed,
    Unfenced,
    Unguarded,
)
from failoverd.core.state.states import Blocked, Watching
from failoverd.observability.history import Incidents
from failoverd.observability.incident_report import markdown
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import account, cause, history_row, outage_text
from failoverd.observability.node_table import node_state
from failoverd.observability.ongoing_problems import Ongoing
from tests.support.builders import (
    ALIVE,
    HERE,
    PAIR,
    PG1,
    PG2,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    hung,
    look,
    says,
    sender,
    streaming,
)
from tests.support.failover_stages import CONFIRMED, NOTHING
from tests.support.promotion_by_hand import (
    adopt_pg2,
    complete_adoption,
    fence_with_wal_up_to,
    promoted_by_hand,
)
from tests.support.reported import reported
from tests.support.unattended import detached_standby, down_primary, on_host, primary, standby

NO_RESTARTS = replace(PAIR, restart=False)


def summary_of(cluster):
    number = cluster.machine.epoch
    return summary("main", number, [(r.at, r.entry) for r in cluster.happened[number]])


def crashed(cluster, rounds=2):
    for _ in range(rounds):
        cluster.sees(dead(), cut_off())
    return cluster


def test_outage_begins_between_the_last_good_probe_and_the_first_failed_one():
    row = summary_of(crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2())
    assert (row["outage_min_s"], row["outage_s"]) == (1.0, 1.0)
    assert outage_text(row) == "1.0 s"


def test_unreachable_primary_may_have_served_until_it_was_fenced():
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2()
    records = cluster.happened[cluster.machine.epoch]
    row = summary("main", 1, [(r.at, replace(r.entry, diagnosis="unreachable")) for r in records])
    assert (outage_text(row), row["outage_min_s"]) == ("at most 2.0 s", 0.0)


def test_report_says_what_its_figures_measure_and_history_gives_the_same_start():
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2()
    row, report = summary_of(cluster), cluster.reads()["report"]
    assert row["suspected"][:19] < row["began"][:19]
    assert "pg2 took over after an outage of 1.0 s," in report
    began = f"- Began {history_row(row)[0]} UTC, when failoverd noticed the fault,"
    assert f"{began} and ended 1.0 s later; automatic" in report
    assert "- Write outage: 1.0 s (from the fault itself until failoverd confirmed" in report


def test_outage_includes_the_time_blocked_by_the_cooldown():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    assert isinstance(crashed(cluster, 12).state, Blocked)
    crashed(cluster.told(OperatorAcknowledges("ann"))).promotes_pg2()
    assert outage_text(summary_of(cluster)) == "13.0 s"


def test_outage_of_a_healthy_primary_begins_when_it_is_stopped():
    order = OperatorFailover(Trigger.COMMAND, "ann", accept_loss_bytes=1 << 30)
    cluster = reported(NO_RESTARTS, GateState.NONE).told(order)
    cluster.sees(dead(), cut_off(), after=2)
    assert outage_text(summary_of(cluster.promotes_pg2())) == "at most 2.0 s"


async def test_outage_lasts_until_commits_no_longer_hang(tmp_path):
    async def reported_outage(name):
        journal = await cluster.written_to(tmp_path / name)
        row = Incidents(journal).latest("main")
        journal.close()
        return outage_text(row)

    cluster = crashed(reported(NO_RESTARTS, GateState.NONE))
    cluster.promotes_pg2(replace(CONFIRMED, sync_blocked=True)).answered(Redirect, NOTHING)
    cluster.sees(dead(), healthy(timeline=2, sync="pg1"), after=5)
    assert await reported_outage("hanging") == "over 1.0 s"
    assert cluster.status()["writes_down_s"] == 6
    resumed = healthy(timeline=2, sync="pg1", senders=(sender(PG1, "sync"),))
    cluster.sees(dead(), resumed, after=5)
    assert await reported_outage("resumed") == "11.0 s"


def test_outage_keeps_its_start_through_a_slow_shutdown():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for _ in range(40):
        cluster.sees(says(Outcome.SHUTTING_DOWN), streaming())
    assert cluster.status()["writes_down_s"] == 39
    crashed(cluster)
    assert cluster.status()["writes_down_s"] == 41
    assert outage_text(summary_of(cluster.promotes_pg2())) == "41.0 s"


def test_outage_is_a_range_if_it_began_while_the_daemon_was_stopped():
    cluster = reported(NO_RESTARTS, GateState.NONE).restarted(away_s=60)
    row = summary_of(crashed(cluster, 3).promotes_pg2())
    assert not row["outage_observed"]
    assert outage_text(row).startswith("at most 6")


def test_first_probe_after_a_quick_restart_is_no_evidence_that_the_primary_worked():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    last_seen = cluster.now.wall
    crashed(cluster.restarted(away_s=0.5), 3).promotes_pg2()
    assert summary_of(cluster)["outage_max_s"] >= cluster.now.wall - last_seen - 0.1


async def history_of(cluster, directory):
    journal = await cluster.written_to(directory)
    rows = Incidents(journal).listed("main")
    journal.close()
    return [(row["outcome"], outage_text(row), round(row["duration_s"])) for row in rows]


async def test_primary_that_comes_back_by_itself_has_an_outage(tmp_path):
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE), 1)
    for _ in range(5):
        cluster.sees(says(Outcome.STARTING_UP), cut_off())
    cluster.sees(healthy(), streaming())
    assert await history_of(cluster, tmp_path) == [("false_alarm", "6.0 s", 6)]


@pytest.mark.parametrize(
    "witness", [gone(), streaming(reach=Outcome.OK)], ids=["blind", "partitioned"]
)
@pytest.mark.parametrize("rounds", [2, 8])
@pytest.mark.parametrize("unseen", ["start", "middle", "end"])
@pytest.mark.long
async def test_time_out_of_sight_counts_only_toward_the_maximum(witness, rounds, unseen, tmp_path):
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE), unseen != "start")
    for _ in range(rounds):
        cluster.sees(gone(), witness)
    if unseen != "end":
        cluster.sees(says(Outcome.STARTING_UP), cut_off())
    journal = await cluster.sees(healthy(), streaming()).written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    journal.close()
    assert not row["outage_observed"]
    assert row["outage_min_s"] < 1 < rounds < row["outage_max_s"]


@pytest.mark.parametrize("has_fired", [False, True])
@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.long
async def test_minimum_begins_when_an_unreachable_primary_is_seen_down(
    has_fired, is_replaced, tmp_path
):
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for _ in range(2):
        cluster.sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    cluster.sees(down_primary(GateState.NONE, dead_man=FIRED) if has_fired else dead(), cut_off())
    if is_replaced:
        crashed(cluster, 1).promotes_pg2()
    else:
        cluster.sees(says(Outcome.STARTING_UP), cut_off()).sees(healthy(), streaming())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    journal.close()
    assert row["outage_min_s"] == pytest.approx(1, abs=0.1)
    assert row["outage_observed"] == (not has_fired)


def test_second_outage_during_a_fence_does_not_hide_the_first():
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE), 10).sees(healthy(), streaming())
    row = summary_of(crashed(cluster, 1).sees(healthy(), streaming()))
    assert outage_text(row) == "9.0 to 13.0 s"


def test_later_crash_does_not_prove_that_an_unreachable_primary_was_down():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for _ in range(10):
        cluster.sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    crashed(cluster.sees(healthy(), streaming()), 3)
    assert summary_of(cluster.sees(healthy(), streaming()))["outage_min_s"] == pytest.approx(2)


async def test_refused_failover_has_an_outage_once_the_primary_is_back(tmp_path):
    cluster = reported(NO_RESTARTS, GateState.NONE)
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    crashed(cluster, 12).sees(healthy(), streaming())
    assert await history_of(cluster, tmp_path) == [("refused", "12.0 s", 12)]


async def test_restart_after_a_refused_failover_covers_the_whole_outage(tmp_path):
    cluster = reported(NO_RESTARTS)
    cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    for _ in range(20):
        cluster.sees(down_primary(), detached_standby())
    assert isinstance(cluster.state, Blocked)
    cluster.policy = PAIR
    restart = ServerRestart(
        RestartPhase.STARTED, as_primary=True, why="crashed", since=cluster.now.monotonic
    )
    cluster.machine = replace(cluster.machine, restarts={PG1: restart})
    cluster.sees(primary(), standby())
    assert await history_of(cluster, tmp_path) == [("refused", "", 1), ("restarted", "20.0 s", 20)]


async def test_outage_without_a_failover_lasts_until_commits_no_longer_hang(tmp_path):
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE), 1)
    for _ in range(8):
        cluster.sees(healthy(sync="pg2", sync_waiters=1), cut_off())
    assert await history_of(cluster, tmp_path / "hanging") == [("false_alarm", "over 1.0 s", 1)]
    cluster.sees(healthy(), streaming())
    assert await history_of(cluster, tmp_path / "resumed") == [("false_alarm", "9.0 s", 9)]


async def test_outage_begins_when_commits_began_to_hang(tmp_path):
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for _ in range(8):
        cluster.sees(healthy(sync="pg2", sync_waiters=1), cut_off())
    crashed(cluster, 1).sees(healthy(), streaming())
    assert await history_of(cluster, tmp_path) == [("false_alarm", "9.0 s", 1)]


def test_primary_that_its_switch_stopped_is_not_said_to_have_crashed():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for _ in range(2):
        cluster.sees(down_primary(GateState.NONE, dead_man=FIRED), cut_off())
    assert cause(summary_of(cluster.promotes_pg2())) == "pg1 was stopped by its dead-man switch"
    assert cause(summary_of(crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2())) == (
        "pg1 crashed"
    )


def test_no_outage_is_reported_before_a_primary_is_known():
    ongoing, machine, now = Ongoing(), Machine(), reported().now
    ongoing.stepped(Observed(machine.view), machine, now)
    assert ongoing.write_outage(machine, now, NO_RESTARTS) is None


def test_outage_of_a_lost_host_keeps_its_start_while_commits_hang():
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE))
    cluster.promotes_pg2(replace(CONFIRMED, sync_blocked=True))
    records = cluster.happened[cluster.machine.epoch]
    rows = [(r.at, replace(r.entry, diagnosis="unreachable")) for r in records]
    assert "pg2 took over after 2.0 s (commits then hung)" in account(summary("main", 1, rows))
    assert "Write outage: over 2.0 s (commits then still waited" in markdown("main", 1, rows)


@pytest.mark.parametrize("obstacle", ["sync_blocked", "is_read_only"])
def test_failover_has_not_succeeded_while_applications_cannot_commit(obstacle):
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE))
    cluster.promotes_pg2(replace(CONFIRMED, **{obstacle: True}))
    rows = [(r.at, r.entry) for r in cluster.happened[cluster.machine.epoch]]
    report = markdown("main", 1, rows, full=False)
    assert report.startswith("# Incident 1 of cluster main: writes have not resumed")
    assert summary("main", 1, rows)["outage_max_s"] is None
    assert ("pg2 accepts writes" in report) is ("read-only" not in report)


def test_measured_loss_that_is_not_verified_is_a_lower_bound():
    row = summary_of(crashed(reported(NO_RESTARTS, GateState.NONE)).promotes_pg2())
    row |= {"lost_bytes": 8, "loss_proven": False, "loss_unverified": "pg1 has rebooted"}
    assert account(row).endswith("and at least 8 bytes of WAL were lost.")


HANGING = healthy(sync="pg2", sync_waiters=1)


def full(node):
    """Describe a primary that answers only in the session that failoverd already has."""
    refusing = says(Outcome.TOO_MANY_CONNECTIONS)
    return lambda name, at: replace(node(name, at), fresh=refusing(name, at).fresh)


@pytest.mark.parametrize(
    ("first", "then", "happened", "outage"),
    [
        (HANGING, full(HANGING), "writes were down on pg1", "40.0 s"),
        (full(healthy()), full(HANGING), "writes were down on pg1", "20.0 s"),
        (
            says(Outcome.TOO_MANY_CONNECTIONS),
            full(HANGING),
            "writes were down on pg1",
            "at least 19.0 s",
        ),
        (healthy(), full(healthy()), "pg1 did not accept new sessions", ""),
    ],
)
@pytest.mark.long
async def test_full_server_is_not_called_a_false_alarm(first, then, happened, outage, tmp_path):
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for node in [first] * 20 + [then] * 20:
        cluster.sees(node, cut_off())
    journal = await cluster.sees(healthy(), streaming()).written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    report = Incidents(journal).text("main", row["id"], "markdown")
    journal.close()
    assert history_row(row)[1:5] == (happened, "", "", outage)
    assert report.startswith("# Outage s")


async def test_hanging_logins_are_not_called_a_false_alarm(tmp_path):
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for _ in range(20):
        cluster.sees(hung(), streaming(age=-0.5))
    journal = await cluster.sees(healthy(), streaming()).written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    journal.close()
    assert history_row(row)[1] == "pg1 did not accept new sessions"


def frozen(name, at):
    return replace(healthy()(name, at), write=look(Outcome.TIMED_OUT, at))


@pytest.mark.parametrize(
    ("fault", "happened", "outage"),
    [
        (healthy(read_only=True), "pg1 was set to read-only", "at most 18.0 s"),
        (frozen, "writes were down on pg1", "16.0 to 28.0 s"),
    ],
)
async def test_primary_that_answers_but_takes_no_writes_is_listed(
    fault, happened, outage, tmp_path
):
    cluster = reported(replace(NO_RESTARTS, on_unwritable="alert"), GateState.NONE)
    for node in ([fault] * 17 + [healthy()] * 8) * 2:
        cluster.sees(node, streaming())
    journal = await cluster.written_to(tmp_path)
    rows = Incidents(journal).listed("main")
    report = Incidents(journal).text("main", rows[0]["id"], "markdown")
    journal.close()
    assert [history_row(row)[1:5] for row in rows] == [(happened, "", "", outage)] * 2
    assert report.startswith("# Outage s")


def after_crash(situation):
    """Return a cluster whose primary is down and has not been replaced."""
    cluster = reported(NO_RESTARTS, GateState.NONE)
    if situation == "refused":
        cluster.machine = replace(cluster.machine, last_confirmed=cluster.now.wall)
    if situation == "paused":
        cluster.told(OperatorPause("ann"))
    return crashed(cluster, 1 if situation == "suspected" else 3)


@pytest.mark.parametrize(
    ("situation", "row"),
    [("suspected", ("restarted", "1.0 s", 1)), ("refused", ("refused", "3.0 s", 3))],
)
async def test_outage_that_unfence_ends_is_listed(situation, row, tmp_path):
    cluster = after_crash(situation).told(OperatorUnfences("ann", PG1))
    cluster.answered(Unfence, Unfenced(WORDS)).sees(healthy(), streaming())
    assert await history_of(cluster, tmp_path) == [row]


@pytest.mark.parametrize(
    "situation", ["suspected", "refused", "paused", "fencing", "away", "split"]
)
@pytest.mark.long
async def test_promotion_by_hand_is_listed_once_and_has_a_report(situation, tmp_path):
    if situation in ("away", "split"):
        cluster = reported(NO_RESTARTS, GateState.NONE).restarted(away_s=60)
    else:
        cluster = after_crash(situation)
    for _ in range(4):
        cluster.sees(healthy() if situation == "split" else dead(), promoted_by_hand())
    if is_commanded := situation in ("paused", "split"):
        cluster.told(OperatorAdopts("ann", PG2))
    else:
        complete_adoption(fence_with_wal_up_to(cluster).sees(dead(), promoted_by_hand()))
    assert cluster.machine.memory.primary == PG2
    journal = await cluster.written_to(tmp_path)
    rows = Incidents(journal).listed("main")
    (row,) = [row for row in rows if row["outcome"] not in ("refused", "split_brain")]
    report = Incidents(journal).text("main", row["id"], "full")
    assert Incidents(journal).text("main", row["id"], "svg")
    journal.close()
    _, happened, old, new, outage, lost, _ = history_row(row)
    assert happened.startswith("promotion by hand")
    assert (old, new, lost) == ("pg1", "pg2", "unknown" if is_commanded else "nothing")
    assert situation == "split" or outage.endswith(" s")
    assert "pg2 was promoted by hand or by another program, and replaced pg1." in report


async def test_report_of_a_restore_claims_neither_an_outage_nor_two_nodes(tmp_path):
    cluster = reported(NO_RESTARTS).told(OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    crashed(cluster, 4)
    for _ in range(4):
        cluster.sees(healthy(timeline=2, history=((1, Lsn(100)),)), cut_off())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    report = Incidents(journal).text("main", row["id"], "full")
    journal.close()
    assert "A standby may have commits that pg1 lacks" in report
    assert outage_text(row) == ""
    assert "s pg1 accepts writes again" not in report


def test_failover_from_a_hold_claims_no_outage_because_applications_waited_before():
    cluster = reported(NO_RESTARTS, GateState.NONE)
    crashed(cluster.told(OperatorHolds("ann", PG1, HoldPurpose.RESTORE)), 4)
    row = summary_of(cluster.told(OperatorFailover(Trigger.COMMAND, "ann")).promotes_pg2())
    assert (row["outcome"], row["outage_s"], row["outage_max_s"]) == ("succeeded", None, None)
    assert "pg2 took over, " in account(row)


async def test_commits_lost_by_hand_are_not_filed_under_the_previous_failover(tmp_path):
    cluster = crashed(reported(NO_RESTARTS)).promotes_pg2().answered(Redirect, NOTHING)
    journal = await cluster.written_to(tmp_path)
    epoch, last = cluster.machine.epoch, cluster.journal[-1][1]
    blank = replace(last.entry, from_state=last.entry.to_state, outcome=None, loss=None, answer="")
    first = Divergence(PG1, PG2, 1, Lsn(100), 1, 168, complete=True, running=False, commands=())
    later = [
        (epoch, {"divergence": first}),
        (0, {"answer": ADOPTED, "target": PG1, "old_primary": PG2}),
        (epoch, {"divergence": replace(first, node=PG2, against=PG1, commits=2)}),
        (epoch, {"answer": ANSWERS[Rejoined], "runs": (CommandRun(PG2, "rejoin_finish", "", 0),)}),
    ]
    for seconds, (number, fields) in enumerate(later, 1):
        entry = replace(blank, **fields)
        await journal.append(replace(last, at=last.at + seconds, epoch=number, entry=entry))
    rows = Incidents(journal).listed("main")
    report = Incidents(journal).text("main", rows[0]["id"], "full")
    journal.close()
    assert [history_row(row)[5] for row in rows] == ["2 commits", "1 commit"]
    assert "must not start" not in report


@pytest.mark.parametrize(("verb", "is_observed"), [("slots", True), ("bypass_archive", False)])
def test_end_of_an_outage_is_not_seen_while_the_archive_is_being_bypassed(verb, is_observed):
    cluster = crashed(reported(NO_RESTARTS)).promotes_pg2()
    runs = (CommandRun(PG2, f"{verb} epoch=1", "", 5.0),)
    steps = enumerate(cluster.happened[cluster.machine.epoch])
    records = [(step.at + seconds, replace(step.entry, runs=runs)) for seconds, step in steps]
    assert summary("main", 1, records)["outage_observed"] == is_observed


async def test_outage_is_no_false_alarm_if_the_primary_starts_slowly_after_unfence(tmp_path):
    cluster = after_crash("refused").told(OperatorUnfences("ann", PG1))
    crashed(cluster.answered(Unfence, Unfenced(WORDS)), 1).sees(healthy(), streaming())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    journal.close()
    assert history_row(row)[1:5] == ("no failover was started: pg1 crashed", "", "", "4.0 s")


def test_outage_of_a_switchover_includes_the_pause_and_the_redirect():
    policy = replace(PAIR, can_rejoin=True, targets={"pooler": TargetPolicy(pauses=True)})
    cluster = reported(policy, GateState.NONE).told(OperatorSwitchover("ann"))
    cluster.answered(Checkpoint, Checkpointed(WORDS)).at += 2
    cluster.answered(CloseTarget, TargetClosed(WORDS)).at += 1
    cluster.promotes_pg2(control_state=ControlState.SHUT_DOWN, shutdown_checkpoint=Lsn(HERE - 100))
    assert "at most" not in outage_text(summary_of(cluster)) + cluster.journal[-1][1].entry.sentence
    assert account(summary_of(cluster)).startswith("pg2 took over, and")
    cluster.at += 0.5
    cluster.answered(Redirect, Redirected(WORDS))
    assert outage_text(summary_of(cluster)) == "at most 3.5 s"
    number, last = cluster.journal[-1]
    assert "unavailable for at most 3.5 s" in last.entry.sentence
    duty = replace(last.entry, target=min(Duty), answer=HANDOVER_ANSWERS[Reach.FAILED])
    cluster.journal.append((number, replace(last, entry=duty)))
    assert outage_text(summary_of(cluster)) == "at most 3.5 s"


WITH_ADDRESS = replace(PAIR, can_rejoin=True, targets={"address": TargetPolicy()})


def report_of(cluster):
    number = cluster.machine.epoch
    records = [(record.at, record.entry) for n, record in cluster.journal if n == number]
    return markdown("main", number, records, full=False)


def test_redirect_that_outlasts_a_switchover_counts_for_its_outage():
    cluster = reported(WITH_ADDRESS, GateState.NONE).told(OperatorSwitchover("ann"))
    cluster.answered(Checkpoint, Checkpointed(WORDS))
    cluster.promotes_pg2(control_state=ControlState.SHUT_DOWN, shutdown_checkpoint=Lsn(HERE - 100))
    cluster.wakes(PAIR.limits.redirect_s).sees(dead(), healthy(timeline=2), after=2)
    assert isinstance(cluster.state, Watching)
    assert "at most" not in report_of(cluster)
    assert "NOT YET: address has not been redirected" in report_of(cluster)

    cluster.answered(Redirect, Redirected(WORDS))
    report = report_of(cluster)
    assert f"Write outage: at most {PAIR.limits.redirect_s + 2:.1f} s" in report
    assert "Applications are redirected to pg2 by address" in report
    assert "Check that applications" not in report

    # A later repair of the target is no part of the switchover.
    job = restart_job(cluster.machine.targets["address"])
    cluster.machine = cluster.machine.with_target("address", job)
    cluster.sees(dead(), healthy(timeline=2)).answered(Redirect, Redirected(WORDS))
    assert not cluster.journal[-1][0]


@pytest.mark.parametrize("is_late", [True, False])
def test_report_of_a_failover_says_that_its_outage_excludes_a_late_redirect(is_late):
    cluster = crashed(reported(replace(NO_RESTARTS, targets=WITH_ADDRESS.targets))).promotes_pg2()
    if is_late:
        cluster.wakes(PAIR.limits.redirect_s).sees(dead(), healthy(timeline=2))
    cluster.answered(Redirect, Redirected(WORDS))
    assert (", and longer for the clients of address" in report_of(cluster)) is is_late


def test_report_explains_a_promotion_that_waited_for_the_archive():
    cluster = crashed(reported(NO_RESTARTS))
    cluster.promotes_pg2(promoted=Promoted(WORDS, "; it was bypassed", may_reuse_timeline=True))
    report = report_of(cluster)
    assert "pg2 is promoted; it was bypassed" in report
    assert "Verify that no other server has archived a timeline of the same number" in report


async def test_major_upgrade_is_listed_and_has_a_report(tmp_path):
    cluster = reported(NO_RESTARTS).told(OperatorHolds("ann", PG1, HoldPurpose.UPGRADE))
    upgraded = healthy(system_identifier="42", version=170002)
    crashed(cluster, 4).sees(upgraded, cut_off())
    cluster.told(OperatorAdopts("ann", PG1, accepts_identity=True)).sees(upgraded, cut_off())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    report = Incidents(journal).text("main", row["id"], "full")
    assert Incidents(journal).text("main", row["id"], "svg")
    journal.close()
    assert history_row(row)[1:6] == ("major upgrade of pg1", "", "", "", "")
    assert "pg1 was upgraded to PostgreSQL 17." in report


@pytest.mark.parametrize("is_announced", [True, False])
async def test_only_an_announced_restore_is_certainly_a_restore(is_announced, tmp_path):
    cluster = reported(NO_RESTARTS)
    if is_announced:
        cluster.told(OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    cluster.sees(healthy(timeline=2, history=((1, Lsn(100)),)), cut_off())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    report = Incidents(journal).text("main", row["id"], "full")
    journal.close()
    assert (history_row(row)[1] == "pg1 was restored") == is_announced
    assert ("promoted again by hand" in report) != is_announced
    assert report.startswith("# Restore " if is_announced else "# Promotion ")


def test_announced_restore_does_not_rename_a_failover_that_continues():
    cluster = after_crash("fencing")
    cluster.sees(healthy(timeline=2, history=((1, Lsn(100)),)), cut_off())
    number, last = cluster.journal[-1]
    assert last.entry.adopted == PG1
    announced = replace(last.entry, is_announced_restore=True)
    cluster.journal[-1] = (number, replace(last, entry=announced))
    assert not summary_of(cluster)["announced_restore"]


@pytest.mark.parametrize("is_undone", [True, False])
async def test_restore_during_a_failover_is_listed_if_that_is_undone(is_undone, tmp_path):
    cluster, restored = after_crash("fencing"), healthy(timeline=2, history=((1, Lsn(100)),))
    if is_undone:
        cluster.answered(Fence, ALIVE)
    assert cluster.sees(restored, cut_off()).machine.memory.restore
    if is_undone:
        cluster.answered(Unguard, Unguarded(WORDS)).sees(restored, cut_off())
    journal = await cluster.written_to(tmp_path)
    (row,) = Incidents(journal).listed("main")
    journal.close()
    assert history_row(row)[1].startswith("pg1 was restored" if is_undone else "in progress")


async def test_epoch_without_a_suspicion_is_no_false_alarm(tmp_path):
    cluster = reported(NO_RESTARTS)
    cluster.journal.append((1, cluster.journal[-1][1]))
    assert await history_of(cluster, tmp_path) == []


def test_resuming_after_a_promotion_by_hand_claims_neither_a_failover_nor_an_outage():
    cluster = reported(NO_RESTARTS, GateState.NONE).told(OperatorPause("ann"))
    assert crashed(cluster).status()["resume_warning"]
    assert not cluster.sees(dead(), healthy(timeline=2)).status()["resume_warning"]
    cluster.told(OperatorResume("ann"))
    for _ in range(3):
        assert cluster.status()["writes_down_s"] is None
        cluster.sees(dead(), healthy(timeline=2))


async def history_lines(cluster, directory):
    journal = await cluster.written_to(directory)
    incidents = Incidents(journal)
    rows = incidents.listed("main")
    for row in rows:
        assert incidents.text("main", row["id"], "full")
        assert incidents.explained_in_words("main", row["id"])
    journal.close()
    return [history_row(row)[1] for row in rows]


@pytest.mark.parametrize(
    ("fault", "line"), [(gone, "false alarm about pg1"), (dead, "writes were down on pg1")]
)
async def test_suspicion_ends_if_a_restarted_daemon_finds_a_healthy_primary(fault, line, tmp_path):
    cluster = reported(NO_RESTARTS, GateState.NONE).sees(fault(), cut_off())
    cluster.restarted(away_s=5).sees(healthy(), streaming()).sees(healthy(), streaming())
    assert await history_lines(cluster, tmp_path) == [line]


async def test_suspicion_that_outlasts_a_daemon_restart_is_listed_only_as_a_failover(tmp_path):
    cluster = crashed(after_crash("suspected").restarted(away_s=5), 4).promotes_pg2()
    assert await history_lines(cluster, tmp_path) == ["failover: pg1 crashed"]


@pytest.mark.parametrize(("responder", "is_balanced"), [(False, True), (None, False)])
def test_bound_of_a_switchover_excludes_the_load_balancer(responder, is_balanced):
    cluster = reported(replace(PAIR, can_rejoin=True), GateState.NONE)
    candidate = on_host(streaming(), GateState.NONE, is_responder_open=responder)
    cluster.sees(healthy(), candidate).told(OperatorSwitchover("ann"))
    cluster.answered(Checkpoint, Checkpointed(WORDS))
    cluster.promotes_pg2(control_state=ControlState.SHUT_DOWN, shutdown_checkpoint=Lsn(HERE - 100))
    assert ("load balancer" in cluster.journal[-1][1].entry.sentence) == is_balanced


def test_only_writer_is_not_described_as_a_second_one():
    cluster = reported().told(OperatorPause("ann")).sees(dead(), healthy(timeline=2))
    assert node_state(cluster.status()["nodes"]["pg2"]) == "unconfirmed primary"


def test_resume_is_pending_until_a_node_that_was_promoted_by_hand_is_the_primary():
    cluster = crashed(reported(NO_RESTARTS, GateState.NONE).told(OperatorPause("ann")))
    cluster.sees(dead(), healthy(timeline=2)).told(OperatorResume("ann"))
    cluster.sees(dead(), healthy(timeline=2))  # Every command waits for one probe.
    assert cluster.status()["pending"]["resume"] == ["pg2 is not confirmed as the primary yet"]
    adopt_pg2(cluster).sees(dead(), promoted_by_hand())
    assert (cluster.status()["primary"], cluster.status()["pending"]["resume"]) == ("pg2", [])


@pytest.mark.parametrize(
    ("rounds", "started", "line"),
    [
        ([gone()], {}, "false alarm about pg1"),
        ([gone()], {"postmaster_started": "1800000000"}, "writes were down on pg1"),
        ([gone(), says(Outcome.STARTING_UP)], {}, "writes were down on pg1"),
    ],
)
@pytest.mark.parametrize("reach", [Outcome.TIMED_OUT, Outcome.REJECTED])
@pytest.mark.long
async def test_isolated_primary_that_was_stopped_is_no_false_alarm(
    rounds, started, line, reach, tmp_path
):
    cluster = reported(NO_RESTARTS, GateState.NONE)
    for node in rounds:
        cluster.sees(node, cut_off(reach=reach))
    cluster.sees(healthy(**started), streaming())
    assert await history_lines(cluster, tmp_path) == [line]
