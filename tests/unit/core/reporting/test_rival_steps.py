"""The steps never pass over a node that may be the real primary."""

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.state import events
from failoverd.core.state.effects import Fence, Promote, Salvage
from tests.support.builders import (
    FAILED,
    HERE,
    PG1,
    PG2,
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
    assert lines_of(way)[-1] == "failoverd unfence pg3"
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
