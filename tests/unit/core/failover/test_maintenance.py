"""A node in maintenance is not relied on and raises no alerts, and maintenance always expires."""

from dataclasses import replace

import pytest

from failoverd.core.commands.operator_commands import command_refusal
from failoverd.core.commands.stopping_standby import why_not_to_stop_yet
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import WallTime
from failoverd.core.readiness.checks import run_checks
from failoverd.core.readiness.survey import Verdict
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.daemon_restart import follower_machine, take_over_machine
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, SetSynchronous
from failoverd.core.state.events import DeadlinePassed, OperatorMaintains, OperatorPause
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Paused
from failoverd.journal.codec import dumps, loads
from failoverd.observability.status_document import status_document
from tests.support import readiness
from tests.support.builders import (
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG1,
    PG2,
    PG3,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
    watching,
)
from tests.support.dead_man import BOTH, THREE, armed, well
from tests.support.ways_out import way_out_of


def start_maintenance(daemon, node=PG2, for_s=3600.0, reason="a new kernel"):
    command = OperatorMaintains("ann", node, WallTime(daemon.now.wall + for_s), reason)
    assert command_refusal(daemon.machine, command, daemon.policy) is None
    return daemon.told(command)


def crashes(daemon, *standbys):
    return daemon.sees(dead(), *standbys).sees(dead(), *standbys)


def test_lagging_standby_is_elected_over_one_in_maintenance():
    daemon = crashes(start_maintenance(watching(TRIO)), cut_off(), cut_off(lag=100))
    assert isinstance(daemon.state, Fencing)
    assert "pg3 can take over" in daemon.state.why


def test_only_standby_in_maintenance_blocks_failover_until_it_ends():
    daemon = crashes(start_maintenance(watching(PAIR_WITHOUT_RESTARTS)), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.NO_CANDIDATE
    assert "pg2 is in maintenance" in daemon.state.why
    assert "failoverd maintenance off pg2" in daemon.state.why
    assert way_out_of(daemon).command == "failoverd unfence pg1"  # That loses nothing.
    ended = daemon.told(OperatorMaintains("ann", PG2, None))
    assert ended.last.wake_at == ended.now.monotonic
    assert isinstance(ended.wakes(0.0).state, Fencing)


def test_maintenance_expires_and_is_journaled():
    daemon = start_maintenance(watching(PAIR), for_s=600.0)
    assert daemon.last.wake_at == pytest.approx(daemon.at + 600.0)
    before = daemon.wakes(599.0).machine
    assert PG2 in before.memory.maintenance
    after = daemon.wakes(1.0).machine
    entry = report_step(before, DeadlinePassed(), after, PAIR).entry
    assert entry.is_news
    assert entry.sentence == "The maintenance of pg2 has ended."
    assert not after.memory.maintenance


def test_maintenance_survives_restart_and_leader_change():
    daemon = start_maintenance(watching(PAIR))
    maintenance = daemon.machine.memory.maintenance
    stored = loads(Machine, dumps(daemon.machine))
    assert stored.memory.maintenance == maintenance
    assert daemon.restarted(5.0).machine.memory.maintenance == maintenance
    other = watching(PAIR)
    assert take_over_machine(stored, other.machine, other.at).memory.maintenance == maintenance
    assert follower_machine(stored, other.machine, other.at).memory.maintenance == maintenance


def test_managed_synchronous_names_exclude_node_in_maintenance():
    managed = replace(TRIO, synchronous_managed=True)
    streams = {"senders": (sender(PG2, "quorum"), sender(PG3, "quorum"))}
    primary = healthy(sync="ANY 1 (pg2, pg3)", **streams)
    daemon = start_maintenance(watching(managed, primary=primary))
    assert "being taken out" in why_not_to_stop_yet(daemon.machine, PG2, managed)
    daemon.sees(primary, streaming(), streaming())
    assert daemon.asked(SetSynchronous)[0].names == 'ANY 1 ("pg3")'
    daemon.sees(healthy(sync='ANY 1 ("pg3")', **streams), streaming(), streaming())
    assert why_not_to_stop_yet(daemon.machine, PG2, managed) == ""


@pytest.mark.parametrize(
    ("names", "hangs"),
    [("", False), ("pg2", True), ("ANY 1 (pg2, pg3)", False), ("ANY 2 (pg2, pg3)", True)],
)
def test_maintenance_warns_if_commits_would_hang(names, hangs):
    streams = (sender(PG2, "quorum" if names else "async"), sender(PG3, "quorum" if names else ""))
    if names == "pg2":
        streams = (sender(PG2, "sync"), sender(PG3))
    daemon = start_maintenance(watching(TRIO, primary=healthy(sync=names, senders=streams)))
    assert ("would hang" in why_not_to_stop_yet(daemon.machine, PG2, TRIO)) is hangs


def test_dead_man_switch_is_rearmed_without_node_in_maintenance():
    daemon = start_maintenance(armed(THREE, PG2, PG3))
    assert "the dead-man" in why_not_to_stop_yet(daemon.machine, PG2, THREE)
    daemon.sees(well(PG2, PG3), streaming(), streaming())
    assert daemon.asked(ArmDeadMan)[0].standbys == {PG3}
    assert why_not_to_stop_yet(daemon.machine, PG2, THREE) == ""


def test_dead_man_switch_is_disarmed_if_only_standby_is_in_maintenance():
    daemon = start_maintenance(armed(BOTH)).sees(well(PG2), streaming())
    assert len(daemon.asked(DisarmDeadMan)) == 1


def test_maintenance_is_refused_for_primary_and_during_failover():
    daemon = watching(TRIO)
    until = WallTime(daemon.now.wall + 60)

    def refused(node, at=until):
        return command_refusal(daemon.machine, OperatorMaintains("ann", node, at), TRIO) or ""

    assert "Omit the node name" in refused(PG1)
    assert "there is no node" in refused("pg9")
    assert "not in maintenance" in refused(PG2, None)
    crashes(daemon, cut_off(), cut_off())
    assert "a failover is in progress" in refused(PG2)


def test_maintenance_ends_when_node_becomes_primary():
    daemon = start_maintenance(watching(PAIR))
    memory = replace(daemon.machine.memory, primary=PG2)
    daemon.machine = replace(daemon.machine, memory=memory)
    assert not daemon.wakes(1.0).machine.memory.maintenance


def test_timed_pause_can_be_extended():
    daemon = watching(PAIR)
    daemon.told(OperatorPause("ann", WallTime(daemon.now.wall + 60), "a new switch"))
    assert daemon.state == Paused("ann (a new switch)")
    daemon.told(OperatorPause("bob", WallTime(daemon.now.wall + 600)))
    assert daemon.machine.paused_by == "bob"
    assert isinstance(daemon.wakes(599.0).state, Paused)
    assert not isinstance(daemon.wakes(1.0).state, Paused)


def test_readiness_does_not_fail_for_node_in_maintenance():
    down = readiness.no_server(PG2, Outcome.REFUSED)(readiness.healthy())
    assert any(check.failed and check.node == PG2 for check in run_checks(down))
    maintenance = start_maintenance(watching(PAIR)).machine.memory.maintenance
    checks = [
        check
        for check in run_checks(readiness.remembers(maintenance=maintenance)(down))
        if check.node
    ]
    assert not [check for check in checks if check.verdict in (Verdict.WARN, Verdict.FAIL)]


def test_status_shows_maintenance_operator_reason_and_end():
    daemon = start_maintenance(watching(PAIR)).sees(healthy(), gone())
    maintenance = status_document("main", daemon.machine, daemon.now, PAIR)["nodes"][PG2][
        "maintenance"
    ]
    assert maintenance["by"] == "ann"
    assert maintenance["reason"] == "a new kernel"
    assert maintenance["until"] == pytest.approx(daemon.now.wall + 3599)


def test_ending_maintenance_does_not_repeat_block_reason():
    daemon = crashes(start_maintenance(watching(PAIR)), cut_off())
    before, ends = daemon.machine, OperatorMaintains("ann", PG2, None)
    entry = report_step(before, ends, daemon.told(ends).machine, PAIR).entry
    assert entry.sentence == "ann ended the maintenance of pg2."
