"""What a removed setting leaves behind, and how the check and a refused reload say so."""

from dataclasses import replace

import pytest

from failoverd.core.facts.logical_slots import HOLD_SLOT
from failoverd.core.readiness.fixes import as_root
from failoverd.core.readiness.leftovers import ClusterTraps, leftover_of, refusal_text
from failoverd.core.readiness.maintained_setting import MaintainedSetting, SettingKind
from failoverd.core.readiness.removal_checks import removed_settings
from failoverd.core.readiness.survey import DaemonHostReadiness, Findings, Survey, Verdict
from tests.support.builders import (
    HERE,
    PAIR,
    PG2,
    PG3,
    TRIO,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.logical_slots import follower, publisher


def removed(kind, **fields):
    return MaintainedSetting(kind, kind.value, record=f"/state/{kind}", **fields)


SYNCHRONOUS, SLOTS = removed(SettingKind.SYNCHRONOUS), removed(SettingKind.LOGICAL_SLOTS)
KEEPER = removed(SettingKind.KEEPER, directory="/wal/main")
CHECKS = removed(SettingKind.HEALTH_CHECKS, ports={"pg1": 8001, "gone": 8003})
ADDRESS = removed(SettingKind.REDIRECT, route="the virtual IP", undo=(as_root("pg1", "ip"),))
OURS = 'ANY 1 ("pg2")'
WAITING = healthy(sync=OURS, senders=(sender(PG2, "quorum"),))
PLAIN = healthy(senders=(sender(PG2),))


def survey(settings, *nodes, policy=PAIR):
    machine = watching(policy).sees(*nodes).machine
    found = Findings(own=DaemonHostReadiness(removed_settings=tuple(settings)))
    return Survey(0.0, machine.view, machine.memory, policy, found)


def left(setting, *nodes, policy=PAIR):
    seen = survey((), *nodes, policy=policy)
    return leftover_of(setting, seen.view, seen.memory, policy)


def commands(text):
    return [line.split("   #")[0].strip() for line in text.splitlines() if line.startswith("  ")]


@pytest.mark.parametrize(
    ("primary", "of_standby", "nodes"),
    [(WAITING, "", ["pg1"]), (PLAIN, 'ANY 1 ("pg1")', ["pg2"]), (WAITING, OURS, ["pg1", "pg2"])],
)
def test_own_synchronous_setting_is_a_trap_on_every_node(primary, of_standby, nodes):
    leftover = left(SYNCHRONOUS, primary, streaming(synchronous_standby_names=of_standby))
    assert leftover.is_trap
    assert [fix.node for fix in leftover.fixes] == nodes


@pytest.mark.parametrize("value", ["", "pg2", "ANY 1 (pg2)", 'FIRST 1 ("pg2")'])
def test_operators_synchronous_setting_is_no_leftover(value):
    assert left(SYNCHRONOUS, healthy(sync=value), streaming()) is None


def test_silent_standby_keeps_the_question_open_and_silent_primary_refuses():
    assert not left(SYNCHRONOUS, PLAIN, gone()).is_trap
    assert removed_settings(survey([SYNCHRONOUS], PLAIN, gone())).verdict is Verdict.UNKNOWN
    assert left(SYNCHRONOUS, gone(), streaming()).is_trap


def test_awaited_slots_are_a_trap_but_a_hold_is_never_offered_for_release():
    (fix,) = left(SLOTS, publisher("pg2"), follower()).fixes
    assert "synchronized_standby_slots = ''" in fix.command
    assert left(SLOTS, publisher(HOLD_SLOT), follower()) is None
    assert left(SLOTS, publisher(), follower()) is None


@pytest.mark.parametrize(
    "primary", [gone(), healthy(), healthy(HERE + (1 << 30), senders=(sender(PG2),))]
)
def test_keepers_wal_is_not_offered_for_deletion_until_a_standby_keeps_up(primary):
    leftover = left(KEEPER, primary, streaming())
    assert leftover.is_trap
    assert "rm" not in str(leftover.fixes)


def test_strict_needs_its_count_of_standbys_to_do_without_the_keeper():
    policy = replace(TRIO, synchronous_managed=True, synchronous_strict=True, synchronous_count=2)
    both = healthy(senders=(sender(PG2), sender(PG3)))
    assert left(KEEPER, PLAIN, streaming(), gone(), policy=policy).is_trap
    assert not left(KEEPER, both, streaming(), streaming(), policy=policy).is_trap


def test_keepers_wal_is_only_a_warning_and_is_mentioned_after_the_traps_are_gone():
    check = removed_settings(survey([KEEPER, SYNCHRONOUS], WAITING, streaming()))
    assert (check.in_verdict, "/wal/main" in check.fix) == (True, False)
    check = removed_settings(survey([KEEPER, SYNCHRONOUS], PLAIN, streaming()))
    assert (check.in_verdict, check.fix.startswith("rm -r /wal/main")) == (False, True)


def test_health_port_of_a_removed_node_is_no_leftover():
    assert "port 8001 takes" in left(CHECKS, PLAIN, streaming()).sentence
    assert left(replace(CHECKS, ports={"gone": 8003}), PLAIN, streaming()) is None


def test_check_removes_the_route_and_the_records_and_then_closes_the_ports():
    assert removed_settings(survey([], PLAIN, streaming())) is None
    check = removed_settings(survey([CHECKS, ADDRESS], PLAIN, streaming()))
    assert check.in_verdict
    assert [fix.command for fix in check.fixes] == [
        "ip", "rm /state/health_checks /state/redirect", "failoverd reload",
    ]  # fmt: skip


def test_refusal_orders_its_steps_so_that_the_daemon_reverts_none():
    traps = [left(setting, WAITING, streaming()) for setting in (ADDRESS, SYNCHRONOUS)]
    steps = commands(refusal_text([ClusterTraps("a", traps)], names_clusters=True))
    assert steps == [
        "failoverd pause --cluster a", traps[1].fixes[0].command, "rm /state/redirect",
        "failoverd reload", "failoverd resume --cluster a", "ip", "rm /state/synchronous",
    ]  # fmt: skip


def test_refusal_neither_ends_an_operators_pause_nor_resumes_a_removed_cluster():
    traps = [left(SYNCHRONOUS, WAITING, streaming())]
    paused = refusal_text([ClusterTraps("a", traps, is_paused=True)], names_clusters=False)
    assert ("pause" in paused, "resume" in paused) == (False, False)
    leaving = refusal_text([ClusterTraps("a", traps, stays=False)], names_clusters=False)
    assert ("pause" in leaving, "resume" in leaving) == (True, False)


def test_several_clusters_stay_paused_until_their_one_reload():
    traps = [left(SYNCHRONOUS, WAITING, streaming())]
    text = refusal_text([ClusterTraps("a", traps), ClusterTraps("b", traps)], names_clusters=True)
    assert [step for step in commands(text) if step.startswith("failoverd")] == [
        "failoverd pause --cluster a", "failoverd pause --cluster b", "failoverd reload",
        "failoverd resume --cluster a", "failoverd resume --cluster b",
    ]  # fmt: skip


def test_silent_servers_leave_nothing_behind_unless_there_is_a_failover_slot():
    assert left(SLOTS, gone(), gone()) is None
    assert not left(SLOTS, publisher(), gone()).is_known
