"""With `logical_slots: keep`, a planned change of primary loses no slot unless that is accepted."""

from __future__ import annotations

from dataclasses import replace

import pytest

from failoverd.api.commands import COMMANDS
from failoverd.core.facts.cluster import ControlState, WallTime
from failoverd.core.failover.operator_commands import command_refusal
from failoverd.core.failover.restart_plan import plan_restart
from failoverd.core.state.effects import Checkpoint, Salvage
from failoverd.core.state.events import OperatorRestarts, OperatorSwitchover
from failoverd.core.state.results import Checkpointed
from failoverd.core.state.rolling_restart import RestartRequest
from failoverd.core.state.states import Fencing, Promoting, Reverting, Watching
from tests.support.builders import HERE, PG2, PG3, TRIO, WORDS, dead
from tests.support.failover_stages import NOTHING
from tests.support.logical_slots import CDC, COPY, KEEP, Publishing, follower, publisher

PLANNED = replace(KEEP, can_rejoin=True)
SWITCH, LOSE = OperatorSwitchover("ann"), OperatorSwitchover("ann", lose_slots=True)


@pytest.mark.parametrize(
    ("policy", "primary", "standby", "is_refused"),
    [
        (PLANNED, publisher(), follower(), True),
        (PLANNED, publisher(), follower(COPY), False),
        (PLANNED, publisher(slot=replace(CDC, wal_status="lost")), follower(), False),
        (replace(PLANNED, keeps_slots=False), publisher(), follower(), False),
    ],
)
def test_switchover_and_restart_that_lose_a_slot_need_the_option(
    policy, primary, standby, is_refused
):
    machine = Publishing(policy).watches(primary, standby).machine
    restart = plan_restart(machine, OperatorRestarts("ann", RestartRequest()), policy)
    for refusal in (command_refusal(machine, SWITCH, policy), restart):
        assert ("would lack the logical slot cdc" in str(refusal)) == is_refused
    assert command_refusal(machine, LOSE, policy) is None
    restart = OperatorRestarts("ann", RestartRequest(lose_slots=True))
    assert plan_restart(machine, restart, policy).successors == (PG2,)


def test_switchover_without_a_target_chooses_the_standby_that_has_the_slot():
    policy = replace(TRIO, can_rejoin=True, keeps_slots=True)
    daemon = Publishing(policy).watches(publisher(), follower(), follower(COPY, lag=8))
    assert daemon.told(SWITCH).machine.incident.wanted == PG3


@pytest.mark.parametrize(("command", "state"), [(SWITCH, Watching), (LOSE, Fencing)])
def test_scheduled_switchover_is_judged_when_it_is_due(command, state):
    daemon = Publishing(PLANNED).watches(publisher(), follower(COPY))
    daemon.told(replace(command, at=WallTime(daemon.now.wall + 2)))
    assert isinstance(daemon.watches(publisher(), follower()).state, state)


@pytest.mark.parametrize(("command", "state"), [(SWITCH, Reverting), (LOSE, Promoting)])
def test_switchover_is_undone_if_the_slot_is_lost_on_the_way(command, state):
    daemon = Publishing(PLANNED).watches(publisher(), follower(COPY)).told(command)
    daemon.answered(Checkpoint, Checkpointed(WORDS)).fenced_at(control=ControlState.SHUT_DOWN)
    daemon.froze({PG2: HERE}).sees(dead(ControlState.SHUT_DOWN), follower(receiver=None))
    assert isinstance(daemon.answered(Salvage, NOTHING).state, state)


@pytest.mark.parametrize("route", ["switchover", "restart"])
def test_api_accepts_only_a_boolean(route):
    command = COMMANDS[route]("ann", {"lose_slots": True})
    assert getattr(command, "request", command).lose_slots
    with pytest.raises(ValueError, match="lose_slots"):
        COMMANDS[route]("ann", {"lose_slots": "no"})
