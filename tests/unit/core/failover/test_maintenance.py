"""A node in maintenance is not relied on and raises no alerts, and maintenance always expires."""

from __future__ import annotations

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Outcome, WallTime
from failoverd.core.failover.operator_commands import command_refusal
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.survey import Verdict
from failoverd.core.reporting.advice import command_to_unblock, why_not_to_stop_yet
from failoverd.core.reporting.journal_entry import journal_entry
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, SetSynchronous
from failoverd.core.state.events import DeadlinePassed, OperatorMaintains, OperatorPause
from failoverd.core.state.machine import Machine
from failoverd.core.state.restart import follower_machine, take_over_machine
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Paused
from failoverd.journal.codec import dumps, loads
from failoverd.observability.status_document import status_document
from tests.support import readiness as survey
from tests.support.builders import (
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.dead_man import BOTH, THREE, armed, well


def works_on(daemon, node=PG2, for_s=3600.0, reason="a new kernel"):
    command = OperatorMaintains("ann", node, WallTime(daemon.now.wall + for_s), reason)
    assert command_refusal(daemon.machine, command, daemon.policy) is None
    return daemon.told(command)


def crashes(daemon, *standbys):
    return daemon.sees(dead(), *standbys).sees(dead(), *standbys)


def test_another_standby_takes_over_although_it_is_behind():
    daemon = crashes(works_on(watching(TRIO)), cut_off(), cut_off(lag=100))
    assert isinstance(daemon.state, Fencing)
    assert "pg3 can take over" in daemon.state.why


def test_nobody_takes_over_where_it_is_the_only_one_until_it_is_ended():
    daemon = crashes(works_on(watching(PAIR)), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE
    assert "pg2 is in maintenance" in daemon.state.why
    assert command_to_unblock(daemon.machine, PAIR) == "failoverd maintenance off pg2"
    told = daemon.told(OperatorMaintains("ann", PG2, None))
    assert told.last.wake_at == told.now.monotonic
    assert isinstance(told.wakes(0.0).state, Fencing)


def test_it_ends_by_itself_and_says_so():
    daemon = works_on(watching(PAIR), for_s=600.0)
    assert daemon.last.wake_at == pytest.approx(daemon.at + 600.0)
    before = daemon.wakes(599.0).machine
    assert PG2 in before.memory.maintenance
    after = daemon.wakes(1.0).machine
    entry = journal_entry(before, DeadlinePassed(), after, PAIR)
    assert entry.is_news
    assert entry.sentence == "the maintenance of pg2 is over"
    assert not after.memory.maintenance


def test_a_restart_and_another_leader_know_of_it():
    daemon = works_on(watching(PAIR))
    known = daemon.machine.memory.maintenance
    stored = loads(Machine, dumps(daemon.machine))
    assert stored.memory.maintenance == known
    assert daemon.restarted(5.0).machine.memory.maintenance == known
    other = watching(PAIR)
    assert take_over_machine(stored, other.machine, other.at).memory.maintenance == known
    assert follower_machine(stored, other.machine, other.at).memory.maintenance == known


def test_commits_do_not_wait_for_it_where_failoverd_sets_the_names():
    managed = replace(TRIO, synchronous_managed=True)
    streams = {"senders": (sender(PG2, "quorum"), sender(PG3, "quorum"))}
    primary = healthy(sync="ANY 1 (pg2, pg3)", **streams)
    daemon = works_on(watching(managed, primary=primary))
    assert "being taken out" in why_not_to_stop_yet(daemon.machine, PG2, managed)
    daemon.sees(primary, streaming(), streaming())
    assert daemon.asked(SetSynchronous)[0].names == 'ANY 1 ("pg3")'
    daemon.sees(healthy(sync='ANY 1 ("pg3")', **streams), streaming(), streaming())
    assert why_not_to_stop_yet(daemon.machine, PG2, managed) == ""


@pytest.mark.parametrize(
    ("names", "hangs"),
    [("", False), ("pg2", True), ("ANY 1 (pg2, pg3)", False), ("ANY 2 (pg2, pg3)", True)],
)
def test_it_is_said_beforehand_that_commits_would_hang_without_it(names, hangs):
    streams = (sender(PG2, "quorum" if names else "async"), sender(PG3, "quorum" if names else ""))
    if names == "pg2":
        streams = (sender(PG2, "sync"), sender(PG3))
    daemon = works_on(watching(TRIO, primary=healthy(sync=names, senders=streams)))
    assert ("would hang" in why_not_to_stop_yet(daemon.machine, PG2, TRIO)) is hangs


def test_a_dead_man_counts_on_the_others_from_the_next_look_on():
    daemon = works_on(armed(THREE, PG2, PG3))
    assert "the dead-man" in why_not_to_stop_yet(daemon.machine, PG2, THREE)
    daemon.sees(well(PG2, PG3), streaming(), streaming())
    assert daemon.asked(ArmDeadMan)[0].standbys == {PG3}
    assert why_not_to_stop_yet(daemon.machine, PG2, THREE) == ""


def test_a_dead_man_is_let_go_where_nobody_else_could_answer_it():
    daemon = works_on(armed(BOTH)).sees(well(PG2), streaming())
    assert len(daemon.asked(DisarmDeadMan)) == 1


def test_it_is_refused_for_a_primary_and_in_a_failover():
    daemon = watching(TRIO)
    until = WallTime(daemon.now.wall + 60)

    def refused(node, at=until):
        return command_refusal(daemon.machine, OperatorMaintains("ann", node, at), TRIO) or ""

    assert "failoverd switchover" in refused(PG1)
    assert "there is no node" in refused("pg9")
    assert "not in maintenance" in refused(PG2, None)
    crashes(daemon, cut_off(), cut_off())
    assert "a failover is under way" in refused(PG2)


def test_a_node_that_was_made_the_primary_is_not_in_maintenance():
    daemon = works_on(watching(PAIR))
    memory = replace(daemon.machine.memory, primary=PG2)
    daemon.machine = replace(daemon.machine, memory=memory)
    assert not daemon.wakes(1.0).machine.memory.maintenance


def test_a_pause_with_an_end_can_be_made_longer():
    daemon = watching(PAIR)
    daemon.told(OperatorPause("ann", WallTime(daemon.now.wall + 60), "a new switch"))
    assert daemon.state == Paused("ann (a new switch)")
    daemon.told(OperatorPause("bob", WallTime(daemon.now.wall + 600)))
    assert daemon.machine.paused_by == "bob"
    assert isinstance(daemon.wakes(599.0).state, Paused)
    assert not isinstance(daemon.wakes(1.0).state, Paused)


def test_what_fails_on_it_is_no_failure_of_the_cluster():
    down = survey.no_server(PG2, Outcome.REFUSED)(survey.healthy())
    assert any(one.failed and one.node == PG2 for one in run_checks(down))
    known = works_on(watching(PAIR)).machine.memory.maintenance
    found = [one for one in run_checks(survey.remembers(maintenance=known)(down)) if one.node]
    assert not [one for one in found if one.verdict in (Verdict.WARN, Verdict.FAIL)]


def test_the_status_tells_its_end_and_who_works_on_it():
    daemon = works_on(watching(PAIR)).sees(healthy(), gone())
    told = status_document("main", daemon.machine, daemon.now, PAIR)["nodes"][PG2]["maintenance"]
    assert told["by"] == "ann"
    assert told["reason"] == "a new kernel"
    assert told["until"] == pytest.approx(daemon.now.wall + 3599)


def test_to_end_it_in_a_failover_is_not_answered_with_the_reason_that_it_takes_away():
    daemon = crashes(works_on(watching(PAIR)), cut_off())
    before, ends = daemon.machine, OperatorMaintains("ann", PG2, None)
    said = journal_entry(before, ends, daemon.told(ends).machine, PAIR)
    assert said.sentence == "ann ended the maintenance of pg2."
