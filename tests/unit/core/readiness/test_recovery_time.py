"""The worst-case outage per fault follows from the configuration and the standby's backlog."""

from dataclasses import replace

import pytest

from failoverd.config.load import load
from failoverd.config.policy import failover_timing
from failoverd.core.diagnosis.memory import Memory
from failoverd.core.facts.cluster import ClusterView
from failoverd.core.facts.dead_man import LONGEST_WITNESS_GRANT_S
from failoverd.core.facts.values import WallTime
from failoverd.core.policy import Choice, Mode, OnCrash, StepLimits
from failoverd.core.readiness.cluster_checks import rto
from failoverd.core.readiness.recovery_time import (
    MEANING,
    Backlog,
    FailoverTiming,
    Fault,
    RungTiming,
    objectives,
)
from failoverd.core.readiness.survey import Survey
from tests.support.config_files import SHORT, write
from tests.support.scripted_failover import POLICY

NOTHING = Backlog()
STOP, AGENT, DEAD_MAN = RungTiming("stop"), RungTiming("agent", 20.0), RungTiming("dead_man", 5.0)
LADDER = FailoverTiming((STOP, AGENT))


def objective_for(fault, policy=POLICY, means=LADDER, backlog=NOTHING):
    return next(
        objective for objective in objectives(policy, means, backlog) if objective.fault is fault
    )


def worst(fault, **changed):
    result = objective_for(fault, **changed).worst_s
    assert result is not None
    return result


def test_ladder_determines_which_faults_are_covered():
    alone = FailoverTiming((STOP,))
    assert objective_for(Fault.CRASH, means=alone).by == "stop"
    for fault in (Fault.HOST_LOST, Fault.ISOLATED):
        assert objective_for(fault, means=alone).worst_s is None
        assert "add agent, command or dead_man" in objective_for(fault, means=alone).why
        assert objective_for(fault, means=LADDER).by == "agent"
        assert objective_for(fault, means=FailoverTiming((STOP, DEAD_MAN))).by == "dead_man"
        assert (
            objective_for(fault, means=FailoverTiming((STOP, RungTiming("command", 3.0)))).by
            == "command"
        )


def test_lost_host_is_not_covered_if_the_old_disk_is_needed():
    why = "no standby can take over: pg2 may lack acknowledged commits"
    needs_disk = Backlog(why_disk_is_needed=why)
    assert objective_for(Fault.CRASH, backlog=needs_disk).worst_s is not None
    for fault in (Fault.HOST_LOST, Fault.ISOLATED):
        assert objective_for(fault, backlog=needs_disk).worst_s is None
        assert why in objective_for(fault, backlog=needs_disk).sentence


def test_unarmed_dead_man_switch_covers_nothing():
    off = FailoverTiming((STOP, DEAD_MAN), dead_man_off="pg1 wrote so much lately")
    assert objective_for(Fault.ISOLATED, means=off).worst_s is None
    assert "pg1 wrote so much lately" in objective_for(Fault.HOST_LOST, means=off).sentence
    assert objective_for(Fault.CRASH, means=off).by == "stop"
    with_agent = replace(off, rungs=(STOP, DEAD_MAN, AGENT))
    assert objective_for(Fault.HOST_LOST, means=with_agent).by == "agent"


@pytest.mark.parametrize(
    ("fault", "key"),
    [
        (Fault.STOP, "on_clean_stop"),
        (Fault.HALF_HUNG, "on_half_hung"),
        (Fault.UNWRITABLE, "on_unwritable"),
    ],
)
def test_fault_set_to_wait_is_uncovered_by_choice(fault, key):
    waiting = objective_for(fault, policy=replace(POLICY, **{key: Choice.WAIT}))
    assert (waiting.worst_s, waiting.chosen) == (None, True)
    assert f"failover.{key} is wait" in waiting.sentence
    assert (
        objective_for(fault, policy=replace(POLICY, **{key: Choice.FAILOVER})).worst_s is not None
    )


@pytest.mark.parametrize("choice", Choice)
def test_bound_for_hanging_logins_names_its_condition_if_only_a_stall_ends_them(choice):
    policy = replace(POLICY, on_half_hung=choice, max_commit_stall_s=20)
    sentence = objective_for(Fault.HALF_HUNG, policy=policy).sentence
    assert ("while the open sessions keep committing" in sentence) is (choice is Choice.WAIT)


def test_agent_that_would_be_skipped_does_not_count():
    refused = replace(LADDER, power_off_refused="it would lose too much")
    assert objective_for(Fault.HOST_LOST, means=refused).worst_s is None
    assert "it would lose too much" in objective_for(Fault.HOST_LOST, means=refused).why
    with_switch = replace(refused, rungs=(STOP, AGENT, DEAD_MAN))
    alone = FailoverTiming((STOP, DEAD_MAN))
    assert worst(Fault.HOST_LOST, means=with_switch) == worst(Fault.HOST_LOST, means=alone)


def test_on_crash_restart_adds_the_failed_restarts():
    restarts = replace(POLICY, on_crash=OnCrash.RESTART)
    assert worst(Fault.CRASH, policy=restarts) == pytest.approx(worst(Fault.CRASH) + 3 * 60)
    assert worst(Fault.HANG, policy=restarts) == worst(Fault.HANG)


def test_manual_mode_covers_nothing():
    assert all(
        objective.worst_s is None
        for objective in objectives(replace(POLICY, mode=Mode.MANUAL), LADDER, NOTHING)
    )


def test_crash_uses_the_fast_path_and_hang_the_threshold():
    slow = replace(POLICY, fast_path=False)
    assert worst(Fault.CRASH) < worst(Fault.CRASH, policy=slow)
    patient = replace(POLICY, failures=10)
    assert worst(Fault.HANG, policy=patient) >= worst(Fault.HANG) + 7
    assert worst(Fault.CRASH, policy=patient) == worst(Fault.CRASH)


def test_every_timeout_adds_to_the_estimate():
    longer = FailoverTiming((STOP, RungTiming("agent", 60.0)))
    assert worst(Fault.HOST_LOST, means=longer) == pytest.approx(worst(Fault.HOST_LOST) + 80)
    with_redirect = replace(LADDER, ways_s=3.0)
    assert worst(Fault.CRASH, means=with_redirect) == pytest.approx(worst(Fault.CRASH) + 3)
    stubborn = replace(LADDER, stop_immediate_s=30.0)
    assert worst(Fault.HANG, means=stubborn) == pytest.approx(worst(Fault.HANG) + 28)
    ttl = FailoverTiming((STOP, RungTiming("dead_man", 20.0)))
    assert worst(Fault.ISOLATED, means=ttl) > worst(
        Fault.ISOLATED, means=FailoverTiming((STOP, DEAD_MAN))
    )


def test_salvage_and_replay_count_up_to_their_timeouts():
    behind = Backlog(missing_bytes=100 << 20, unreplayed_bytes=300 << 20)
    assert worst(Fault.CRASH, backlog=behind) > worst(Fault.CRASH) + 15
    far = Backlog(missing_bytes=1 << 40, unreplayed_bytes=1 << 40)
    limits = StepLimits(salvage_s=10, promote_s=10)
    bounded = worst(Fault.CRASH, policy=replace(POLICY, limits=limits), backlog=far)
    assert bounded == pytest.approx(worst(Fault.CRASH) + 10 + 9)


def test_dead_man_ttl_overlaps_with_detection():
    """The estimate must exceed the real outage, which is under 9 s with a TTL of 5 s."""
    assert (
        9
        < worst(Fault.ISOLATED, means=FailoverTiming((STOP, DEAD_MAN)))
        < 11 + LONGEST_WITNESS_GRANT_S
    )


def test_rto_applies_only_to_covered_faults():
    means = FailoverTiming((STOP,), rto_s=7.0)
    result = objectives(POLICY, means, NOTHING)
    survey = Survey(
        WallTime(0.0), ClusterView({}), Memory(), POLICY, means=means, objectives=result
    )
    judged = rto(survey)
    late = {fault for fault in Fault if f" s if {MEANING[fault]}" in judged.sentence}
    assert late == {Fault.HANG, Fault.STOP}
    assert rto(replace(survey, means=replace(means, rto_s=None))) is None


CONFIGURED = """
    failover: {rto: 15s}
    limits: {stop_immediate: 4s}
    fencing:
      ladder:
        - stop
        - agent: {path: /usr/sbin/fence_ipmilan, timeout: 7s}
        - command: {argv: [/bin/fence], timeout: 8s}
        - dead_man: {ttl: 6s}
    redirect:
      - virtual_ip: {address: 192.0.2.100/24, interface: eth0, timeout: 9s}
"""


def test_timing_comes_from_the_configuration(tmp_path):
    result = failover_timing(
        load(write(tmp_path, SHORT + CONFIGURED), check_files=False).clusters["main"]
    )
    assert [(rung.name, rung.limit_s) for rung in result.rungs] == [
        ("stop", 0.0), ("agent", 7.0), ("command", 8.0), ("dead_man", 6.0),
    ]  # fmt: skip
    assert result.rungs[1].program == "/usr/sbin/fence_ipmilan"
    assert (result.rto_s, result.stop_immediate_s, result.ways_s) == (15.0, 4.0, 9.0)
