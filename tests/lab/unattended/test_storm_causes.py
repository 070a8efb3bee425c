"""The attribution of a storm's seconds without a write. These tests need no lab."""

import itertools
from collections import Counter

import pytest

from bench.storm_causes import Cause, attribute, table
from bench.storm_facts import Decision, Facts, Milestone
from failoverd.core.state.states import StateName
from tests.lab.unattended.storms import MONITOR, PRIMARY, Fault, Kind

STANDBY = "standby1"
LOST = Fault(Kind.POWER_LOSS, (PRIMARY,), 10, 40)
BOOTS = [(41, Milestone.REQUESTED), (45, Milestone.STARTING), (46, Milestone.READY)]


def journal(*changes, is_armed=True):
    """Return the decisions that enter these states. A daemon records only its start's end."""
    states = [(-2, "watching"), (-1, "watching"), *changes]
    return [
        Decision(at_s, StateName(before), StateName(state), is_armed)
        for (_, before), (at_s, state) in itertools.pairwise(states)
        if state != "starting"
    ]


def facts_of(*faults, decisions=(), primary=(), standby=(), commits=None, promotions=()):
    servers = {PRIMARY: [*primary], STANDBY: [*standby]}
    commits = {PRIMARY: [9.9], STANDBY: [], **(commits or {})}
    return Facts([*faults], servers, commits, [*promotions], [*decisions])


def periods(facts, start_s, end_s):
    causes = attribute(facts, range(start_s, end_s)).values()
    return [(cause, len([*seconds])) for cause, seconds in itertools.groupby(causes)]


def failover():
    return facts_of(
        LOST,
        decisions=journal((11, "suspect"), (13.3, "fencing"), (19, "electing"), (20, "promoting")),
        promotions=[(20, STANDBY)],
        standby=[(21, Milestone.READY)],
        commits={STANDBY: [22.1]},
    )


def test_failover_is_split_into_its_phases():
    expected = [(Cause.DETECTION, 3), (Cause.LEASE, 6), (Cause.PROMOTION, 2), (Cause.CLIENT, 1)]
    assert periods(failover(), 10, 22) == expected


def test_saved_facts_are_loaded_unchanged(tmp_path):
    failover().save(tmp_path / "facts.json")
    assert Facts.load(tmp_path / "facts.json") == failover()


def test_lost_host_without_an_armed_switch_waits_for_its_boot_and_its_gate():
    facts = facts_of(LOST, decisions=journal((14, "blocked"), is_armed=False), primary=BOOTS)
    expected = [(Cause.RELEASED_LEASE, 30), (Cause.BOOT, 1), (Cause.HELD_START, 4), (Cause.BOOT, 1)]
    assert periods(facts, 10, 46) == expected


def test_absent_daemon_forces_the_outage_but_its_start_does_not():
    stop = Fault(Kind.DAEMON_RESTART, (MONITOR,), 11, 20)
    decisions = journal((21, "starting"), (23, "watching"), (25, "blocked"))
    assert periods(facts_of(LOST, stop, decisions=decisions), 10, 26) == [
        (Cause.DETECTION, 1), (Cause.FORCED, 9), (Cause.DAEMON_START, 3), (Cause.DETECTION, 2),
        (Cause.BLOCKED, 1),
    ]  # fmt: skip


def test_standby_without_power_forces_the_outage_but_its_boot_does_not():
    off = Fault(Kind.POWER_LOSS, (STANDBY,), 5, 15)
    facts = facts_of(LOST, off, decisions=journal(), standby=[(17, Milestone.READY)])
    assert periods(facts, 10, 18) == [(Cause.FORCED, 5), (Cause.BOOT, 2), (Cause.DETECTION, 1)]


@pytest.mark.parametrize("absence", [Kind.DAEMON_RESTART, Kind.ISOLATION])
def test_crashed_primary_is_held_until_a_daemon_can_detect_the_crash(absence):
    kill = Fault(Kind.POSTMASTER_KILL, (PRIMARY,), 10, 10)
    facts = facts_of(kill, Fault(absence, (MONITOR,), 5, 12), decisions=journal())
    assert periods(facts, 10, 13) == [(Cause.HELD_START, 2), (Cause.DETECTION, 1)]


def test_start_is_held_for_a_standby_only_while_nobody_reaches_it():
    isolation = Fault(Kind.ISOLATION, (STANDBY,), 5, 44)
    facts = facts_of(LOST, isolation, decisions=journal((14, "blocked")), primary=BOOTS)
    assert periods(facts, 41, 45) == [(Cause.UNSEEN_STANDBY, 3), (Cause.HELD_START, 1)]


def test_client_is_blamed_only_briefly_and_only_if_the_server_kept_running():
    isolation = Fault(Kind.ISOLATION, (PRIMARY,), 10, 19.5)
    common = {"decisions": journal(), "commits": {PRIMARY: [26]}}
    assert periods(facts_of(isolation, **common), 20, 25) == [(Cause.CLIENT, 3), (Cause.OTHER, 2)]
    stopped = facts_of(isolation, primary=[(25, Milestone.STARTING)], **common)
    assert periods(stopped, 20, 25) == [(Cause.HELD_START, 5)]


def test_tool_without_a_journal_has_only_its_forced_seconds_explained():
    cut = Fault(Kind.LINK_CUT, (MONITOR, STANDBY), 0, 15)
    assert periods(facts_of(LOST, cut), 10, 20) == [(Cause.FORCED, 5), (Cause.OTHER, 5)]


def test_table_has_a_column_and_a_total_for_each_tool():
    seconds = {"one": Counter({Cause.LEASE: 2, Cause.BOOT: 1}), "two": Counter({Cause.BOOT: 5})}
    expected = {"| cause | one | two |", "| the lease | 2 | 0 |", "| total | 3 | 5 |"}
    assert expected <= set(table(seconds).splitlines())
