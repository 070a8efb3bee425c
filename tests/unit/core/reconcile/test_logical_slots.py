"""`logical_slots: keep` on PostgreSQL 17: the settings follow the standbys that keep up."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import Slot, SlotSettings
from failoverd.core.facts.logical_slots import HOLD_SLOT
from failoverd.core.failover.redirection import agent_check_answer
from failoverd.core.policy import Mode, TargetPolicy
from failoverd.core.state.effects import MaintainSlots, Promote, Redirect, Salvage, WriteRecord
from failoverd.core.state.events import OperatorPause
from failoverd.core.state.results import SlotsMaintained
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    dead,
    gone,
    healthy,
)
from tests.support.failover_stages import NOTHING
from tests.support.logical_slots import CDC, COPY, KEEP, SET_UP, Publishing, follower, publisher
from tests.support.unattended import on_host

DONE = SlotsMaintained(WORDS)


def asked(daemon):
    return {effect.node: effect for effect in daemon.asked(MaintainSlots)}


@pytest.mark.parametrize(
    ("policy", "primary"),
    [
        (PAIR, publisher()),
        (KEEP, publisher(slot=None)),
        (replace(KEEP, mode=Mode.OBSERVE), publisher()),
    ],
)
def test_nothing_changes_without_the_key_or_a_slot(policy, primary):
    daemon = Publishing(policy).watches(primary, follower(settings=SlotSettings()))
    assert asked(daemon) == {}
    assert daemon.entry is None


def test_primary_waits_for_the_standbys_that_keep_up():
    policy = replace(TRIO, keeps_slots=True)
    daemon = Publishing(policy).watches(publisher(), follower(COPY), gone())
    assert asked(daemon)[PG1].awaited == ("pg2",)
    assert daemon.machine.memory.slots_wait_for == {}
    daemon.answered(MaintainSlots, DONE).watches(publisher("pg2"), follower(COPY), gone())
    assert asked(daemon) == {}
    assert list(daemon.machine.memory.slots_wait_for) == [PG2]


@pytest.mark.parametrize(
    ("standby", "stream_from"),
    [
        (follower(settings=SlotSettings()), ""),
        (follower(settings=replace(SET_UP, awaited=("pg2",))), ""),
        (follower(settings=replace(SET_UP, has_dbname=False)), "pg2"),
        (follower(primary_slot_name=""), "pg2"),
    ],
)
def test_standby_gets_what_it_lacks(standby, stream_from):
    effect = asked(Publishing(KEEP).watches(publisher("pg2"), standby))[PG2]
    assert (effect.awaited, effect.stream_from) == ((), stream_from)


def test_standby_without_logical_wal_is_left_alone():
    standby = follower(settings=SlotSettings(is_logical=False))
    assert asked(Publishing(KEEP).watches(publisher("pg2"), standby)) == {}


def test_dead_standby_is_released_in_the_journal_before_the_setting_changes():
    daemon = Publishing(KEEP).watches(publisher("pg2"), follower(COPY))
    alone = publisher("pg2", standbys=())
    assert asked(daemon.watches(alone, gone(), polls=30)) == {}
    assert asked(daemon.sees(alone, gone()))[PG1].awaited == ()
    assert daemon.machine.memory.slots_wait_for == {}
    assert daemon.entry.is_news
    assert "no longer wait for pg2" in daemon.entry.sentence
    # The change may still land although its reply was lost and the standby is back.
    daemon.answered(MaintainSlots, FAILED).sees(publisher("pg2"), follower(COPY))
    assert daemon.machine.memory.slots_wait_for == {}


def test_pause_changes_nothing_and_keeps_the_guarantee():
    daemon = Publishing(KEEP).watches(publisher("pg2"), follower(COPY)).told(OperatorPause("ann"))
    daemon.watches(publisher("pg2", standbys=()), gone(), polls=40)
    assert asked(daemon) == {}
    assert list(daemon.machine.memory.slots_wait_for) == [PG2]


def test_slot_whose_consumer_may_be_ahead_is_dropped_until_that_succeeds():
    daemon = Publishing(KEEP).watches(publisher(), follower(COPY)).crashes()
    daemon.fenced_at(None).froze({PG2: HERE}).answered(Salvage, NOTHING).confirmed()
    assert daemon.fates == {"cdc": "lost"}
    assert asked(daemon)[PG2].drop == ("cdc",)
    promoted = healthy(timeline=2, slots=(COPY,))
    daemon.answered(MaintainSlots, FAILED).restarted().watches(dead(), promoted)
    assert asked(daemon)[PG2].drop == ("cdc",)
    daemon.answered(MaintainSlots, DONE).watches(dead(), promoted, polls=5)
    assert asked(daemon) == {}


OF_THREE = replace(TRIO, keeps_slots=True)
NEVER = replace(OF_THREE, nodes={**TRIO.nodes, PG3: replace(TRIO.nodes[PG3], never=True)})


@pytest.mark.parametrize(
    ("policy", "upstream", "is_set_up"),
    [(OF_THREE, PG1, True), (OF_THREE, PG2, False), (NEVER, PG1, False)],
)
def test_only_a_candidate_that_streams_from_the_primary_is_set_up(policy, upstream, is_set_up):
    primary = publisher("pg2", standbys=(PG2, PG3) if upstream == PG1 else (PG2,))
    third = follower(settings=SlotSettings(), upstream=HOSTS[upstream])
    effects = asked(Publishing(policy).watches(primary, follower(COPY), third))
    assert effects.keys() == ({PG1, PG3} if is_set_up else set())


@pytest.mark.parametrize(("policy", "slot"), [(OF_THREE, None), (NEVER, CDC)])
def test_former_primary_stops_naming_slots_even_if_it_synchronizes_none(policy, slot):
    former = follower(settings=replace(SET_UP, awaited=("pg1",)))
    daemon = Publishing(policy).watches(publisher("pg2", slot=slot), follower(), former)
    assert {node: effect.awaited for node, effect in asked(daemon).items()} == {PG3: ()}


def test_release_of_one_standby_names_those_that_remain():
    primary, standby = publisher("pg2", "pg3", standbys=(PG2, PG3)), follower(COPY)
    daemon = Publishing(OF_THREE).watches(primary, standby, standby)
    daemon.watches(publisher("pg2", "pg3"), standby, gone(), polls=31)
    assert daemon.entry.sentence.endswith("no longer wait for pg3. They still wait for pg2.")


TEMPORARY = follower(replace(COPY, temporary=True))


@pytest.mark.parametrize(
    ("slot", "standby", "advances"),
    [
        (CDC, TEMPORARY, [True]),
        (CDC, follower(COPY), []),
        (replace(CDC, active=False), TEMPORARY, []),
    ],
)
def test_consumed_slot_is_advanced_while_its_copy_is_temporary(slot, standby, advances):
    daemon = Publishing(KEEP).watches(publisher("pg2", slot=slot), standby)
    assert [effect.advances for effect in asked(daemon).values()] == advances
    assert list(daemon.machine.memory.slots_wait_for) == [PG2]


def test_advancing_a_slot_does_not_delay_a_change_of_the_setting():
    daemon = Publishing(OF_THREE).watches(publisher("pg2"), TEMPORARY, gone())
    daemon.answered(MaintainSlots, DONE)
    daemon.sees(publisher("pg2", standbys=(PG2, PG3)), TEMPORARY, follower(COPY), after=0.1)
    assert asked(daemon)[PG1].awaited == ("pg2", "pg3")


HOLDING = replace(SET_UP, awaited=(HOLD_SLOT,))


def promoting_with_a_gap(copy=COPY, policy=KEEP):
    daemon = Publishing(policy).watches(publisher(), follower(copy)).crashes()
    return daemon.fenced_at(None).froze({PG2: HERE}).answered(Salvage, NOTHING)


def holding(*slots):
    return healthy(timeline=2, version=170005, slots=slots, slot_settings=HOLDING)


def test_held_slot_is_dropped_if_the_promoted_standby_is_adopted():
    daemon = promoting_with_a_gap().answered(Promote, FAILED)
    daemon.watches(follower(upstream=HOSTS[PG2], timeline=2), holding(COPY), polls=4)
    assert daemon.machine.memory.primary == PG2
    assert asked(daemon)[PG2].drop == ("cdc",)


def gated(node):
    return on_host(node, recorded_timeline=1)


def routes_to_pg2(daemon):
    """Return whether a redirect, the agent check and the health checks let consumers reach pg2."""
    return [
        any(effect.primary == PG2 for effect in daemon.asked(Redirect)),
        agent_check_answer(daemon.machine, PG2) == "up",
        any(effect.node == PG2 for effect in daemon.asked(WriteRecord)),
    ]


def promoting_behind_a_proxy():
    daemon = Publishing(replace(KEEP, targets={"haproxy": TargetPolicy()}))
    daemon.watches(gated(publisher()), gated(follower(COPY))).crashes()
    return daemon.fenced_at(None).froze({PG2: HERE}).answered(Salvage, NOTHING)


@pytest.mark.parametrize("result", [DONE, FAILED])
def test_consumers_are_routed_after_one_attempt_to_drop_a_held_slot(result):
    daemon = promoting_behind_a_proxy().confirmed()
    assert not any(routes_to_pg2(daemon))
    assert all(routes_to_pg2(daemon.answered(MaintainSlots, result)))


def test_consumers_wait_for_the_drop_after_the_daemon_has_restarted():
    daemon = promoting_behind_a_proxy().confirmed().restarted()
    for _ in range(4):
        assert not any(routes_to_pg2(daemon))
        daemon.sees(dead(), gated(holding(COPY)))
    assert all(routes_to_pg2(daemon.answered(MaintainSlots, DONE)))


def test_consumers_wait_for_the_drop_on_an_adopted_primary():
    daemon = promoting_behind_a_proxy().answered(Promote, FAILED)
    for _ in range(5):
        daemon.sees(follower(upstream=HOSTS[PG2], timeline=2), gated(holding(COPY)))
        assert not any(routes_to_pg2(daemon))
    assert all(routes_to_pg2(daemon.answered(MaintainSlots, DONE)))


def test_hold_ends_although_the_unsafe_copy_has_vanished():
    daemon = promoting_with_a_gap(replace(COPY, temporary=True)).confirmed()
    daemon.answered(MaintainSlots, FAILED).restarted().watches(dead(), holding(), polls=5)
    assert asked(daemon)[PG2].awaited == ()


def test_standby_that_was_not_promoted_keeps_its_copy_and_loses_the_hold():
    daemon = Publishing(KEEP).watches(publisher("pg2"), follower(COPY))
    daemon.machine = daemon.machine.with_unsafe_slots(PG2, ["cdc"])
    daemon.sees(publisher("pg2"), follower(COPY, settings=HOLDING))
    assert (asked(daemon)[PG2].drop, asked(daemon)[PG2].awaited) == ((), ())
    assert daemon.machine.unsafe_slots == {}


DR = Slot("dr", True, "reserved", 0)


def with_slot(slot, node):
    def extended(name, at):
        report = node(name, at)
        return replace(report, server=replace(report.server, slots=(*report.server.slots, slot)))

    return extended


def test_operators_name_stays_beside_the_standbys():
    daemon = Publishing(KEEP).watches(with_slot(DR, publisher("dr")), follower(COPY))
    assert asked(daemon)[PG1].awaited == ("dr", "pg2")
    daemon.answered(MaintainSlots, DONE)
    assert asked(daemon.watches(with_slot(DR, publisher("dr", "pg2")), follower(COPY))) == {}


def test_name_that_an_operator_has_removed_does_not_return():
    daemon = Publishing(KEEP).watches(with_slot(DR, publisher("dr", "pg2")), follower(COPY))
    assert asked(daemon.watches(with_slot(DR, publisher("pg2")), follower(COPY))) == {}


@pytest.mark.parametrize("slot", [replace(DR, name="other"), replace(DR, wal_status="lost")])
def test_operators_name_is_omitted_only_while_its_slot_is_unusable(slot):
    daemon = Publishing(KEEP).watches(with_slot(slot, publisher("dr", "pg2")), follower(COPY))
    assert asked(daemon)[PG1].awaited == ("pg2",)
    daemon.sees(with_slot(DR, publisher("dr", "pg2")), follower(COPY))
    daemon.answered(MaintainSlots, DONE).watches(with_slot(DR, publisher("pg2")), follower(COPY))
    assert asked(daemon)[PG1].awaited == ("dr", "pg2")


def test_new_primary_gets_the_operators_name_once_it_has_the_slot():
    daemon = Publishing(KEEP).watches(with_slot(DR, publisher("dr", "pg2")), follower(COPY))
    daemon.crashes().fenced_at(None).froze({PG2: HERE}).answered(Salvage, NOTHING)
    promoted = healthy(timeline=2, version=170005, slots=(CDC,), slot_settings=SET_UP)
    assert asked(daemon.confirmed().restarted().watches(dead(), promoted)) == {}
    assert asked(daemon.watches(dead(), with_slot(DR, promoted)))[PG2].awaited == ("dr",)


def test_name_of_a_node_that_has_left_the_configuration_is_not_the_operators():
    primary = publisher("pg2", "pg3", standbys=(PG2, PG3))
    daemon = Publishing(OF_THREE).watches(primary, follower(COPY), follower(COPY))
    daemon.policy = KEEP
    daemon.watches(publisher("pg2", "pg3"), follower(COPY))
    assert asked(daemon)[PG1].awaited == ("pg2",)


def test_standby_keeps_the_operators_names_whose_slots_it_has():
    standby = follower(COPY, DR, settings=replace(SET_UP, awaited=("absent", "dr", "pg1")))
    assert asked(Publishing(KEEP).watches(publisher("pg2"), standby))[PG2].awaited == ("dr",)
