"""With no journal and no writable node, commands act on the node that the evidence points to."""

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import Guard, Outcome
from failoverd.core.facts.keeper import KeeperReport, KeeperState
from failoverd.core.failover.presumed_primary import with_presumed_primary
from failoverd.core.state import events
from failoverd.core.state.effects import Unfence
from failoverd.core.state.states import Starting
from tests.support.builders import (
    HERE,
    HOSTS,
    PG1,
    PG2,
    PG3,
    TRIO,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    hung,
    streaming,
)
from tests.support.keeper import KEPT, KeeperDaemon, kept
from tests.support.unattended import on_host
from tests.support.ways_out import ALONE, STOPPED_STANDBY, carry_out, lasting, lines_of, way_out_of

STANDBY = on_host(ALONE, guard=Guard.FOREIGN)
FENCED = dead(guard=Guard.OURS)


def following(node):
    standby = cut_off(reach=Outcome.TIMED_OUT, upstream_host=HOSTS[node], upstream_port=5432)
    return on_host(standby, guard=Guard.FOREIGN)


def without_journal(*nodes):
    return lasting(Daemon(TRIO) if nodes[2:] else Daemon(), *nodes)


@pytest.mark.parametrize(
    ("nodes", "primary"),
    [
        ((STANDBY, dead()), PG2),
        ((dead(), dead(timeline=2)), PG2),
        ((gone(), dead()), PG2),
        ((FENCED, gone()), PG2),
        ((FENCED, STOPPED_STANDBY), PG1),
        ((gone(), gone(), following(PG2)), PG2),
        ((STANDBY, STOPPED_STANDBY), None),
        ((STANDBY, on_host(ALONE, guard=Guard.OURS)), None),
        ((dead(), cut_off(system_identifier="8")), None),
        ((dead(), STANDBY, cut_off(system_identifier="8")), PG1),
        ((dead(), cut_off(system_identifier="8"), cut_off(system_identifier="8")), None),
    ],
)
def test_primary_is_presumed_from_the_disks_and_the_standbys(nodes, primary):
    daemon = without_journal(*nodes)
    memory = with_presumed_primary(daemon.machine, daemon.policy).memory
    assert (memory.primary, memory.is_presumed) == (primary, primary is not None)


def test_nothing_is_presumed_before_every_node_was_probed():
    daemon = Daemon(TRIO).sees(dead(), STANDBY)
    assert with_presumed_primary(daemon.machine, TRIO) is daemon.machine


def test_nothing_is_presumed_or_done_without_an_accepted_command():
    daemon = without_journal(dead(), STANDBY).told(events.OperatorUnfences("ann", PG2))
    assert isinstance(daemon.state, Starting)
    assert (daemon.machine.memory.primary, daemon.asks) == (None, ())


def test_primary_that_its_gate_holds_is_started_beside_a_standby_of_another_cluster():
    held = on_host(dead(), start_requested=True)
    daemon = without_journal(held, STANDBY, cut_off(system_identifier="8"))
    assert way_out_of(daemon).command == "failoverd unfence pg1"


def test_lost_primary_is_replaced_after_one_confirmation():
    daemon = without_journal(gone(), following(PG1))
    way = way_out_of(daemon)
    assert lines_of(way)[0] == "keep_off pg1"
    machine = carry_out(daemon, way).machine
    assert (machine.memory.primary, machine.in_procedure) == (PG1, True)


def test_second_silent_node_must_be_confirmed_before_a_standby_takes_over():
    daemon = without_journal(gone(), gone(), following(PG1))
    confirmation = events.OperatorVouches("ann", PG1, "it is off", 1 << 40)
    refusal = command_refusal(daemon.machine, confirmation, TRIO)
    assert "pg2 does not respond, and may be the primary" in refusal
    way = way_out_of(daemon)
    assert [step.node for step in way.steps] == [PG2, PG2, PG1, PG1]
    assert carry_out(daemon, way).machine.in_procedure


def test_giving_up_a_node_that_may_be_the_primary_states_the_loss():
    _, confirm, start = way_out_of(without_journal(dead(), gone())).steps
    assert confirm.risk == "If pg2 was the primary, this loses the commits that only it has."
    assert start.command == "failoverd unfence pg1"


def risks_with_keeper(report, first):
    standby = on_host(ALONE, guard=Guard.FOREIGN, wal_timeline=1)
    daemon = lasting(KeeperDaemon(KEPT, report=report), first or standby, standby)
    return " ".join(step.risk for step in way_out_of(daemon).steps)


LATER_KEEPER = KeeperReport(KeeperState.STREAMING, kept(HERE + 500, timeline=2))


@pytest.mark.parametrize(
    ("report", "first", "risk"),
    [
        (LATER_KEEPER, gone(), "can lose acknowledged commits"),
        (LATER_KEEPER, None, "The keeper has 500 bytes more"),
        (KeeperReport(KeeperState.FAILING, None), gone(), "even synchronous ones"),
    ],
)
def test_keepers_wal_is_not_given_up_without_a_stated_risk(report, first, risk):
    assert risk in risks_with_keeper(report, first)


def test_hung_primary_is_not_confirmed_off_while_its_host_shows_its_processes():
    daemon = without_journal(hung(), STANDBY)
    way = way_out_of(daemon)
    assert lines_of(way)[0] == "keep_off pg1"
    assert "still running" in (
        command_refusal(daemon.machine, way.steps[1].event, daemon.policy) or ""
    )
    assert carry_out(lasting(daemon, dead(), STANDBY), way).machine.in_procedure


def test_stopped_primary_can_be_started():
    daemon = without_journal(dead(), STOPPED_STANDBY).told(events.OperatorUnfences("ann", PG1))
    assert [effect.node for effect in daemon.asked(Unfence)] == [PG1]


def test_presumed_primary_is_not_replaced_automatically():
    daemon = without_journal(dead(), STOPPED_STANDBY).told(events.OperatorRejoins("ann", PG2))
    assert daemon.machine.memory.is_presumed
    for _ in range(20):
        assert not daemon.sees(dead(), STANDBY, after=10).machine.in_procedure


def test_presumption_gives_way_to_a_node_that_accepts_writes():
    daemon = without_journal(gone(), gone(), STOPPED_STANDBY)
    daemon.told(events.OperatorRejoins("ann", PG3))
    assert daemon.machine.memory.primary == PG1
    for _ in range(5):
        daemon.sees(streaming(upstream=HOSTS[PG2]), healthy(), streaming(upstream=HOSTS[PG2]))
    memory = daemon.machine.memory
    assert (memory.primary, memory.is_presumed, memory.restore) == (PG2, False, None)
