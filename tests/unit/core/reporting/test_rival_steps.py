"""The steps never pass over a node that may be the real primary."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.state import events
from failoverd.core.state.effects import Fence, Promote, Restart, Salvage
from tests.support.builders import (
    FAILED,
    HERE,
    PG1,
    PG2,
    PG3,
    TRIO,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    says,
    streaming,
    watching,
)
from tests.support.failover_stages import NOTHING
from tests.support.promotion_by_hand import (
    FORKED_HERE,
    STOPPED,
    fence_with_wal_up_to,
    promoted_by_hand,
)
from tests.support.ways_out import ALONE, carry_out, lasting, lines_of, way_out_of


@pytest.mark.parametrize(
    ("outcome", "step"),
    [
        (Outcome.MISCONFIGURED, "repair_access pg1"),
        (Outcome.TOO_MANY_CONNECTIONS, "repair_server pg1"),
    ],
)
def test_writer_is_not_adopted_while_the_primary_only_refuses_our_sessions(outcome, step):
    daemon = lasting(watching(TRIO), says(outcome), streaming(), healthy())
    assert lines_of(way_out_of(daemon)) == [step]


def test_blocked_failover_ends_for_a_node_that_was_promoted_by_hand_and_crashed():
    daemon = crashed(TRIO).answered(Fence, FAILED)
    lasting(daemon, gone(), ALONE, dead(timeline=2))
    assert not daemon.machine.in_procedure
    way = way_out_of(daemon)
    assert lines_of(way)[:2] == ["failoverd rejoin pg3", "keep_off pg1"]
    assert "the commits that only pg3 has" in way.steps[0].risk
    carry_out(daemon, way)


def test_retried_fence_takes_no_confirmation_once_such_a_node_is_seen():
    daemon = crashed(TRIO).answered(Fence, FAILED)
    daemon.told(events.OperatorFailover(events.Trigger.COMMAND, "ann"))
    daemon.sees(gone(), ALONE, dead(timeline=2), after=0.2)
    confirmation = events.OperatorVouches("ann", PG1, "it is off", 1 << 40)
    assert "pg3 became the primary" in (command_refusal(daemon.machine, confirmation, TRIO) or "")


def test_deliberately_stopped_primary_is_started_once_the_only_candidate_is_given_up():
    stopped, daemon = dead(ControlState.SHUT_DOWN), watching()
    while not daemon.asked(Fence):
        daemon.sees(stopped, cut_off())
    daemon.fenced().froze({PG2: HERE}).answered(Salvage, NOTHING).answered(Promote, FAILED)
    way = way_out_of(daemon.sees(stopped, gone(), after=0.5))
    assert lines_of(way) == [
        "keep_off pg2",
        "failoverd confirm-fenced pg2 --reason 'checked by hand'",
        "failoverd unfence pg1",
    ]
    carry_out(daemon, way)


def on_host(node, **facts):
    """Describe the node with these further facts about its host."""

    def build(name, at):
        report = node(name, at)
        return replace(report, host=replace(report.host, facts=replace(report.host.facts, **facts)))

    return build


STOPPED_BY_HAND = dead(ControlState.SHUT_DOWN, timeline=2)
STOPPED_SUCCESSOR = on_host(STOPPED_BY_HAND, recorded_timeline=Timeline(2))
"""A node whose promotion by a daemon is missing from the journal."""
CONFIRM = "failoverd confirm-fenced pg1 {}--reason 'checked by hand'"


def test_stopped_node_that_was_promoted_by_hand_replaces_a_lost_primary_at_an_accepted_loss():
    way = way_out_of(lasting(watching(), gone(), STOPPED_BY_HAND))
    confirm = CONFIRM.format("--accept-loss 16MB ")
    assert lines_of(way) == ["failoverd rejoin pg2", "keep_off pg1", confirm]
    assert way.advice.startswith("First try to bring back pg1 with its data")
    assert "gives up every commit that pg2 lacks" in way.steps[-1].risk


def test_stopped_node_that_was_promoted_unseen_is_given_up_for_a_primary_that_has_its_data():
    stop, start = way_out_of(lasting(watching(), STOPPED, STOPPED_BY_HAND)).steps
    assert (stop.command, start.command) == ("failoverd fence pg2", "failoverd unfence pg1")
    assert stop.detail.endswith("commits that pg2 lacks: failoverd adopt pg2")


def test_stopped_successor_is_adopted_only_after_the_lost_primary_is_off():
    daemon = lasting(watching(), gone(), STOPPED_SUCCESSOR)
    assert lines_of(way_out_of(daemon)) == [
        "keep_off pg1",
        "failoverd adopt pg2",
        CONFIRM.format(""),
        "failoverd unfence pg2",
    ]


def test_adopted_node_is_not_started_until_the_old_primary_is_fenced():
    waiting = on_host(dead(timeline=2), start_requested=True)
    daemon = lasting(watching(), gone(), waiting).told(events.OperatorAdopts("ann", PG2))
    assert not lasting(daemon, gone(), waiting).asked(Restart)
    assert lines_of(way_out_of(daemon)) == ["keep_off pg1", "failoverd unfence pg2"]
    daemon.told(events.OperatorVouches("ann", PG1, "it is off"))
    assert daemon.sees(gone(), waiting).asked(Restart)


@pytest.mark.parametrize(("written", "accepted"), [(30_000, "16MB"), (40 << 20, "64MB")])
def test_size_for_a_fenced_node_is_still_accepted_once_it_runs_as_a_standby(written, accepted):
    daemon, new = watching(), promoted_by_hand()
    for _ in range(6):
        daemon.sees(healthy(HERE + written, history=()), new, after=0.2)
    daemon.machine = replace(
        daemon.machine, memory=replace(daemon.machine.memory, peak_wal_rate=16e6)
    )
    lasting(daemon, gone(), new).told(events.OperatorFences("ann", PG2)).fenced(node=PG2)

    def fenced(name, at):
        report = dead(ControlState.SHUT_DOWN, timeline=2, guard=Guard.OURS)(name, at)
        return replace(report, last_server=new(name, at).server)

    start, _, confirm = way_out_of(lasting(daemon, gone(), fenced)).steps
    assert f"--accept-loss {accepted} " in confirm.command

    standby = cut_off(timeline=2, reach=Outcome.TIMED_OUT, received_lsn=Lsn(HERE + 100))
    standby = on_host(standby, wal_timeline=Timeline(2), wal_history=FORKED_HERE)
    job = daemon.told(start.event).machine.jobs[PG2]
    daemon.machine = daemon.machine.with_job(PG2, replace(job, told=True))
    assert way_out_of(lasting(daemon, gone(), standby)).steps[-1].command == confirm.command
    assert command_refusal(daemon.machine, confirm.event, daemon.policy) is None


def test_steps_name_the_commits_of_a_standby_that_followed_a_lost_promoted_node():
    on_new_timeline = {"wal_timeline": Timeline(2), "wal_history": FORKED_HERE}
    follower = on_host(cut_off(-9000, timeline=2), guard=Guard.FOREIGN, **on_new_timeline)
    daemon = watching(replace(TRIO, synchronous_managed=True)).told(events.OperatorPause("ann"))
    lasting(lasting(daemon, STOPPED, promoted_by_hand(), follower), STOPPED, gone(), follower)
    way = way_out_of(lasting(daemon.told(events.OperatorResume("ann")), STOPPED, gone(), follower))
    assert way.advice.startswith("First try to bring back pg2")
    assert way.steps[-1].command == "failoverd unfence pg1"
    assert "the acknowledged commits that only pg3 has" in way.steps[-1].risk
    assert "select pg_promote()" in way.steps[-1].detail

    (confirmation,) = (s.event for s in way.steps if isinstance(s.event, events.OperatorVouches))
    lasting(daemon.told(confirmation), STOPPED, gone(), follower)
    promoted = healthy(HERE + 9100, timeline=3, history=(*FORKED_HERE, (2, Lsn(HERE + 9000))))
    for _ in range(3):
        daemon.sees(STOPPED, gone(), promoted)
    assert fence_with_wal_up_to(daemon).sees(
        STOPPED, gone(), promoted
    ).machine.promotion_requested == {PG3}
