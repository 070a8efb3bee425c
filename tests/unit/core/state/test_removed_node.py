"""A reload removes a node that has a role in the current state."""

from dataclasses import replace

from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.evidence import Frozen
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.policy import Policy
from failoverd.core.state.effects import Confirm, Freeze, Promote
from failoverd.core.state.events import Observed, OperatorVouches
from failoverd.core.state.results import FrozenAt, Promoted
from failoverd.core.state.states import Blocked, Confirming, Electing, Promoting
from tests.support.builders import (
    FAILED,
    HERE,
    OWN,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
    watching,
)
from tests.support.failover_stages import NEW_PRIMARY, asked_in_vain, three_promoting
from tests.support.ways_out import way_out_of


def without_pg2():
    return replace(TRIO, nodes={n: node for n, node in TRIO.nodes.items() if n != PG2})


def assert_blocked_on_pg2(daemon):
    assert isinstance(daemon.state, Blocked)
    assert "the promotion of pg2 was requested" in daemon.state.why
    assert "no longer in the configuration" in daemon.state.why
    assert way_out_of(daemon).advice.startswith("Add pg2 to the configuration again")
    assert "failoverd confirm-fenced pg2" in way_out_of(replace(daemon, policy=TRIO)).command
    assert daemon.machine.promotion_requested == {PG2}
    return daemon


def test_removing_candidate_after_promotion_request_blocks_with_advice():
    daemon = three_promoting().answered(Promote, FAILED)
    daemon.policy = without_pg2()
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(), after=31)
    assert_blocked_on_pg2(daemon.fenced())
    daemon.policy = TRIO
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(), after=31)
    assert isinstance(daemon.fenced().state, Promoting)


def test_removing_candidate_being_retired_blocks_with_advice():
    daemon = asked_in_vain()
    assert daemon.state.retires == PG2
    daemon.policy = without_pg2()
    assert_blocked_on_pg2(daemon.sees(dead(), gone(), cut_off()))
    # Once an operator confirms that it is fenced, it no longer blocks the failover.
    daemon.told(OperatorVouches("me", PG2, "it is scrap"))
    while isinstance(daemon.state, Blocked):
        daemon.sees(dead(), gone(), cut_off(), after=31)
    daemon.fenced()
    while isinstance(daemon.state, Electing):
        daemon.answered(Freeze, FrozenAt(Frozen(PG3, Lsn(HERE - 10), Timeline(0), OWN), WORDS))
    assert daemon.state.candidate == PG3


def test_removing_unconfirmed_candidate_blocks_until_it_is_restored():
    daemon = three_promoting().answered(Promote, Promoted(WORDS)).answered(Confirm, FAILED)
    daemon.policy = without_pg2()
    for _ in range(3):
        daemon.sees(dead(), gone(), cut_off(), after=31)
        assert isinstance(daemon.state, Blocked), "a reload can be applied in this state"
    daemon.policy = TRIO
    assert isinstance(daemon.sees(dead(), gone(), cut_off(), after=31).state, Confirming)


def test_removed_primary_is_not_waited_for():
    daemon = watching(TRIO).restarted()
    daemon.policy = Policy(nodes={n: p for n, p in TRIO.nodes.items() if n != PG1})
    for at in (200.0, 201.0, 202.0):
        daemon.at = at
        nodes = {PG2: NEW_PRIMARY(PG2, at), PG3: gone()(PG3, at)}
        daemon.happens(Observed(ClusterView(nodes)))
    assert daemon.machine.memory.primary == PG2


def test_no_effects_are_requested_for_removed_node():
    daemon = watching(TRIO).restarted()
    daemon.policy = PAIR
    daemon.machine = replace(daemon.machine, saved={PG3: OWN})
    daemon.sees(healthy(), streaming()).sees(healthy(), streaming())
    assert daemon.last is not None
    assert daemon.last.effects == ()
