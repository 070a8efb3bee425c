"""A node's role follows from its disk, although the journal has no job for it (rule 8c)."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Guard
from failoverd.core.facts.values import Lsn, Timeline, WallTime
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Quarantine
from failoverd.core.state.events import OperatorMaintains
from tests.support.builders import HERE, PAIR, PG2, dead, healthy, streaming, watching

FORK = HERE - 500
PRIMARY = healthy(timeline=2, history=((Timeline(1), Lsn(FORK)),))


def stopped(**changes):
    def node(name, at):
        report = dead(ControlState.IN_PRODUCTION)(name, at)
        return replace(
            report, host=replace(report.host, facts=replace(report.host.facts, **changes))
        )

    return node


def beside(node, policy=PAIR):
    return watching(policy, primary=PRIMARY).sees(PRIMARY, streaming()).sees(PRIMARY, node)


def test_stopped_ancestor_of_the_primary_is_guarded():
    assert [effect.node for effect in beside(stopped()).asked(Quarantine)] == [PG2]


@pytest.mark.parametrize(
    "changes",
    [
        {"checkpoint_lsn": Lsn(FORK + 1)},
        {"control_timeline": Timeline(2)},
        {"recorded_timeline": Timeline(3)},
        {"is_restoring": True},
        {"guard": Guard.FOREIGN},
        {"system_identifier": "1"},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_node_that_may_be_something_else_is_left_alone(changes):
    assert not beside(stopped(**changes)).asked(Quarantine)


def test_manual_mode_and_maintenance_leave_an_ancestor_alone():
    assert not beside(stopped(), replace(PAIR, mode=Mode.MANUAL)).asked(Quarantine)
    daemon = watching(primary=PRIMARY)
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 600)))
    assert not daemon.sees(PRIMARY, stopped()).asked(Quarantine)
