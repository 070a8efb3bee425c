"""A standby that gives wrong results is promoted only by a command that names it (rule 38)."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.evidence import WalEnd, WalLoss
from failoverd.core.facts.values import Lsn, Timeline, WallTime
from failoverd.core.reconcile.coverage import Action, coverage
from failoverd.core.state.effects import Fence, Promote, Restart, Salvage
from failoverd.core.state.events import Observed, OperatorFailover, OperatorSwitchover, Trigger
from failoverd.core.state.results import NotSalvaged, Salvaged
from failoverd.core.state.states import Fencing, Reverting
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.ways_out import ALONE, lasting, lines_of, way_out_of

each_fault = pytest.mark.parametrize("fault", ["lacking_data", "other_collations"])
REJOINS = replace(PAIR, can_rejoin=True)
NAMES_PG2 = OperatorFailover(Trigger.COMMAND, "ann", PG2)


def with_unfit_pg2(fault, policy=PAIR, primary=None):
    daemon = watching(policy, primary=primary)
    return daemon.happens(Observed(daemon.machine.view, **{fault: frozenset({PG2})}))


def crash(daemon, *standbys):
    standbys = standbys or (cut_off(),)
    return daemon.sees(dead(), *standbys).sees(dead(), *standbys, after=0.21)


def refusal(daemon, command):
    return command_refusal(daemon.machine, command, daemon.policy)


@each_fault
def test_crashed_primary_is_restarted_instead(fault):
    daemon = with_unfit_pg2(fault)
    responses = coverage(daemon.machine, daemon.now, PAIR)
    assert (responses.crash.action, responses.host_loss.action) == (Action.RESTART, Action.WAIT)
    assert [effect.node for effect in crash(daemon).asked(Restart)] == [PG1]
    assert not daemon.asked(Fence)


@each_fault
def test_only_a_command_that_names_the_standby_promotes_it(fault):
    daemon = crash(with_unfit_pg2(fault, replace(PAIR, restart=False)).restarted())
    assert "no standby can take over: pg2" in refusal(daemon, replace(NAMES_PG2, to=None))
    daemon.told(NAMES_PG2).fenced().froze({PG2: HERE})
    daemon.answered(Salvage, Salvaged(WalLoss(0, True, ""), WORDS))
    assert daemon.asked(Promote)[0].candidate == PG2


@each_fault
def test_way_out_of_a_lost_primary_names_the_standby_and_the_damage(fault):
    daemon = lasting(with_unfit_pg2(fault), gone(), ALONE)
    way = way_out_of(daemon)
    _, order, confirmation = way.steps
    assert "bring back pg1" in way.steps[0].preface
    assert order.command.startswith("failoverd failover --to pg2")
    assert order.command.endswith(" --no-wait")
    assert "pg2" in order.risk
    assert refusal(daemon, confirmation.event)

    daemon.told(order.event).answered(Fence, FAILED)
    assert lines_of(way_out_of(daemon))[-1] == confirmation.command
    daemon.told(confirmation.event).froze({PG2: HERE})
    daemon.answered(Salvage, NotSalvaged(WORDS))
    assert daemon.asked(Promote)[0].candidate == PG2


@each_fault
def test_way_out_of_a_stopped_primary_starts_it(fault):
    daemon = lasting(with_unfit_pg2(fault), dead(ControlState.SHUT_DOWN), cut_off())
    assert lines_of(way_out_of(daemon)) == ["failoverd unfence pg1"]


def copying_from_pg2(fault):
    """Return a failover in which only the unfit pg2 has acknowledged the last commits."""
    senders = (sender(PG2, "quorum"), sender(PG3, "quorum"))
    primary = healthy(sync="ANY 1 (pg2, pg3)", senders=senders)
    daemon = crash(with_unfit_pg2(fault, TRIO, primary), cut_off(), cut_off(lag=500))
    daemon.fenced().froze({PG2: HERE, PG3: HERE - 500}).answered(Salvage, NotSalvaged(WORDS))
    assert (daemon.state.candidate, daemon.state.source) == (PG3, PG2)
    return daemon


@each_fault
def test_another_standby_takes_over_with_the_wal_of_the_unfit_one(fault):
    end = WalEnd(Timeline(1), Lsn(HERE - 50), Lsn(HERE))
    daemon = copying_from_pg2(fault).answered(Salvage, Salvaged(WalLoss(0, True, ""), WORDS, end))
    assert daemon.asked(Promote)[0].candidate == PG3


@each_fault
def test_nobody_is_promoted_without_the_commits_of_the_unfit_standby(fault):
    daemon = copying_from_pg2(fault).answered(Salvage, NotSalvaged(WORDS))
    assert isinstance(daemon.state, Reverting)


def test_lost_primary_counts_on_the_wal_of_the_unfit_standby():
    senders = (sender(PG2, "quorum"), sender(PG3, "quorum"))
    daemon = with_unfit_pg2("lacking_data", TRIO, healthy(sync="ANY 1 (pg2, pg3)", senders=senders))
    behind = cut_off(lag=500, reach=gone()(PG1, 0).fresh.outcome)
    way = way_out_of(lasting(daemon, gone(), ALONE, behind))
    assert way.steps[-1].summary == "Promote pg3."
    assert "--overrule-synchronous" not in way.steps[-1].command


@pytest.mark.parametrize("at", [None, WallTime(0.0)], ids=["now", "scheduled"])
def test_switchover_to_another_collation_needs_its_option(at):
    daemon = with_unfit_pg2("other_collations", REJOINS)
    assert "--to pg2 --allow-other-collation" in refusal(daemon, OperatorSwitchover("ann", PG2))
    assert "another collation" in refusal(daemon, OperatorSwitchover("ann", force=True))
    at = at if at is None else daemon.now.wall
    daemon.told(OperatorSwitchover("ann", PG2, at, allow_other_collation=True))
    assert isinstance(daemon.sees(healthy(), streaming()).state, Fencing)


def test_no_switchover_accepts_missing_data():
    command = OperatorSwitchover("ann", PG2, allow_other_collation=True)
    assert "failoverd rebuild pg2" in refusal(with_unfit_pg2("lacking_data", REJOINS), command)


def with_read_only_pg2(policy, primary=None):
    daemon, third = Daemon(policy), [streaming()] if PG3 in policy.nodes else []
    for _ in range(3):
        daemon.sees(primary or healthy(), streaming(stays_read_only=True), *third)
    return daemon


def test_read_only_standby_yields_to_a_restart_and_to_another_standby():
    assert crash(with_read_only_pg2(PAIR), cut_off(stays_read_only=True)).asked(Restart)
    daemon = crash(with_read_only_pg2(TRIO), cut_off(stays_read_only=True), cut_off(lag=500))
    assert daemon.fenced().froze({PG2: HERE, PG3: HERE - 500}).state.candidate == PG3


def test_read_only_standby_takes_over_if_nothing_else_can():
    daemon = with_read_only_pg2(replace(PAIR, restart=False))
    assert coverage(daemon.machine, daemon.now, daemon.policy).crash.action is Action.WAIT
    assert crash(daemon, cut_off(stays_read_only=True)).asked(Fence)


def test_switchover_to_a_read_only_standby_needs_a_read_only_primary():
    command = OperatorSwitchover("ann")
    assert "default_transaction_read_only" in refusal(with_read_only_pg2(REJOINS), command)
    assert refusal(with_read_only_pg2(REJOINS, healthy(read_only=True)), command) is None
