"""When the dead-man switch is armed and disarmed."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import GateState, HostReport, Outcome
from failoverd.core.facts.dead_man import Phase, ServerRun
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Epoch, Lsn
from failoverd.core.failover.incident_elections import trial_election
from failoverd.core.policy import DeadManPolicy, Mode
from failoverd.core.reconcile.dead_man_lease import arming_to_renew
from failoverd.core.reconcile.dead_man_status import why_not_armed
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import ArmDeadMan, DisarmDeadMan, Freeze, SetGate
from failoverd.core.state.events import (
    DaemonStops,
    DeadManLost,
    Observed,
    OperatorPause,
    OperatorResume,
    Replied,
)
from failoverd.core.state.results import STALE_EPOCH, DeadManDisarmed, EffectFailed, GateSet
from failoverd.core.state.states import Paused, Watching
from failoverd.core.wanted_effects import wanted_effects
from failoverd.journal.codec import decode, encode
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
from tests.support.dead_man import BOTH, THREE, armed, armed_by, watched, well
from tests.support.lease import recorded
from tests.support.unattended import on_host


def test_not_armed_by_default():
    daemon = watching()
    assert daemon.asked(ArmDeadMan) == []
    assert daemon.machine.dead_man is None
    assert (
        why_not_armed(daemon.machine, daemon.now, daemon.policy)
        == "fencing.ladder has no dead_man method"
    )


def test_armed_for_healthy_watched_primary():
    daemon = watched()
    (ask,) = daemon.asked(ArmDeadMan)
    assert (ask.node, ask.standbys, ask.ttl_s) == (PG1, frozenset({PG2}), 5.0)
    assert ask.epoch == daemon.machine.epoch
    assert not daemon.machine.dead_man.can_prove
    daemon.answered(ArmDeadMan, armed_by())
    assert daemon.machine.dead_man.can_prove
    assert arming_to_renew(daemon.machine) is not None
    assert daemon.asked(ArmDeadMan) == []
    assert why_not_armed(daemon.machine, daemon.now, daemon.policy) == ""


def started_before_hosts_answer(epoch):
    def sql_only(node):
        return lambda name, at: replace(node(name, at), host=HostReport())

    daemon = Daemon(BOTH)
    daemon.machine = replace(daemon.machine, epoch=Epoch(epoch))
    for _ in range(3):
        daemon.sees(sql_only(healthy(senders=(sender(PG2),))), sql_only(streaming()))
    assert daemon.state == Watching()
    return daemon


def test_new_journal_is_not_armed_with_an_epoch_that_the_lost_one_used():
    daemon = started_before_hosts_answer(0)
    assert daemon.asked(ArmDeadMan) == []
    daemon.sees(healthy(senders=(sender(PG2),), epoch=1), streaming())
    assert [ask.epoch for ask in daemon.asked(ArmDeadMan)] == [2]


def test_switch_is_not_armed_in_the_poll_that_first_shows_the_gate():
    """It would be armed again behind the closed gate, and could not fence in the meantime."""
    daemon = started_before_hosts_answer(0)
    nodes = on_host(healthy(senders=(sender(PG2),)), GateState.OPEN), streaming()
    assert not daemon.sees(*nodes).asked(ArmDeadMan)
    daemon.answered(SetGate, GateSet(WORDS))
    assert daemon.sees(on_host(nodes[0]), streaming()).machine.dead_man.gated


def sees_hosts(daemon, owned_on_primary, owned_on_standby, epoch=0):
    def with_facts(node, is_owned):
        def report(name, at):
            plain = node(name, at)
            facts = replace(plain.host.facts, epoch=Epoch(epoch), is_epoch_owned=is_owned)
            return replace(plain, host=replace(plain.host, facts=facts))

        return report

    primary = with_facts(healthy(senders=(sender(PG2),)), owned_on_primary)
    return daemon.sees(primary, with_facts(streaming(), owned_on_standby))


def armed_in_epoch_zero():
    daemon = sees_hosts(started_before_hosts_answer(0), False, False)
    assert [ask.epoch for ask in daemon.asked(ArmDeadMan)] == [0]
    return daemon


def test_new_cluster_is_armed_in_epoch_zero_so_that_its_first_failover_is_incident_one():
    daemon = armed_in_epoch_zero()
    daemon.answered(ArmDeadMan, armed_by())
    sees_hosts(daemon.restarted(), True, True)
    assert daemon.machine.memory.claims_epoch_zero
    assert daemon.machine.next_epoch == 1


@pytest.mark.parametrize("owned", [(True, False), (False, True)])
def test_epoch_zero_is_not_claimed_from_another_daemon(owned):
    daemon = sees_hosts(started_before_hosts_answer(0), *owned)
    assert [ask.epoch for ask in daemon.asked(ArmDeadMan)] == [1]


def test_daemon_in_epoch_zero_overtakes_a_later_one_only_when_it_starts():
    daemon = armed_in_epoch_zero()
    daemon.answered(ArmDeadMan, replace(FAILED, reason=STALE_EPOCH))
    assert sees_hosts(daemon, True, True, epoch=1).machine.epoch == 0
    assert sees_hosts(daemon.restarted(), True, True, epoch=1).machine.epoch == 2


def test_older_journal_is_armed_with_a_new_epoch_once_the_host_has_answered():
    daemon = started_before_hosts_answer(1)
    daemon.answered(ArmDeadMan, replace(FAILED, reason=STALE_EPOCH))
    daemon.sees(healthy(senders=(sender(PG2),), epoch=3), streaming())
    assert [ask.epoch for ask in daemon.asked(ArmDeadMan)] == [4]


def test_armed_state_survives_serialization():
    machine = armed().machine
    assert decode(type(machine.dead_man), encode(machine.dead_man)) == machine.dead_man


@pytest.mark.parametrize(("names", "is_armed"), [("ANY 1 (pg2, pg9)", False), ("pg2", True)])
def test_not_armed_if_failover_would_need_salvage(names, is_armed):
    """A commit may exist only on pg9, and only salvage from the primary could recover it."""
    pg2 = replace(sender(PG2), sync_state="quorum", flush_lsn=Lsn(HERE))
    daemon = watching(BOTH, primary=healthy(senders=(pg2,), sync=names))
    assert trial_election(None, daemon.machine, BOTH).candidate == PG2
    assert (daemon.asked(ArmDeadMan) != []) == is_armed
    why = why_not_armed(daemon.machine, daemon.now, BOTH)
    assert ("may lack acknowledged commits" in why) != is_armed


def test_names_only_configured_standbys():
    listed = replace(TRIO, dead_man=DeadManPolicy(5.0, frozenset({PG2})))
    assert watched(listed, PG2, PG3).asked(ArmDeadMan)[0].standbys == {PG2}


@pytest.mark.parametrize("mode", [Mode.OBSERVE, Mode.MANUAL])
def test_not_armed_outside_automatic_mode(mode):
    daemon = watched(replace(BOTH, mode=mode))
    assert daemon.asked(ArmDeadMan) == []
    assert f"mode is {mode}" in why_not_armed(daemon.machine, daemon.now, daemon.policy)


def test_not_armed_if_expected_loss_exceeds_limit():
    writes = iter(range(HERE, HERE + 100_000_000, 10_000_000))
    daemon = Daemon(BOTH)
    for lsn in writes:
        daemon.sees(well(lsn=lsn), streaming(HERE - lsn))
    assert daemon.asked(ArmDeadMan) == []
    assert len(daemon.asked(DisarmDeadMan)) == 1
    assert "max_data_loss is" in why_not_armed(daemon.machine, daemon.now, daemon.policy)


def test_disarmed_without_candidate_and_rearmed_when_one_returns():
    daemon = armed()
    daemon.sees(healthy(), gone())
    assert daemon.asked(DisarmDeadMan) == []
    for _ in range(5):
        daemon.sees(healthy(), gone())
    assert not daemon.machine.dead_man.can_prove
    daemon.answered(DisarmDeadMan, DeadManDisarmed(WORDS))
    assert daemon.machine.dead_man is None
    daemon.sees(well(), streaming())
    first = watched().asked(ArmDeadMan)[0]
    (again,) = daemon.asked(ArmDeadMan)
    assert again != first, "an identical effect would not be started again"


def test_brief_standby_outage_does_not_disarm():
    daemon = armed()
    for _ in range(10):
        daemon.sees(healthy(), gone()).sees(well(), streaming())
    assert daemon.asked(DisarmDeadMan) == []
    assert arming_to_renew(daemon.machine) is not None


def test_rearmed_when_another_standby_becomes_available():
    daemon = Daemon(THREE)
    for _ in range(3):
        daemon.sees(well(), streaming(), gone())
    assert daemon.asked(ArmDeadMan)[0].standbys == {PG2}
    daemon.answered(ArmDeadMan, armed_by())
    for _ in range(6):
        daemon.sees(well(PG2, PG3), streaming(), streaming())
    assert daemon.asked(ArmDeadMan)[0].standbys == {PG2, PG3}


def test_rearmed_immediately_after_server_restart():
    daemon = armed()
    daemon.sees(well(postmaster_started="1700000500"), streaming())
    assert len(daemon.asked(ArmDeadMan)) == 1
    daemon.answered(ArmDeadMan, armed_by("second", ServerRun("boot", 70, "1700000500")))
    daemon.sees(well(postmaster_started="1700000500"), streaming())
    assert daemon.asked(ArmDeadMan) == []


def test_lost_switch_is_rearmed_after_delay():
    daemon = armed().told(DeadManLost("first", "its process 7 has ended"))
    assert not daemon.machine.dead_man.can_prove
    assert daemon.asked(ArmDeadMan) == []
    assert daemon.machine.dead_man.name == ""
    assert "has ended" in why_not_armed(daemon.machine, daemon.now, daemon.policy)
    for _ in range(6):
        daemon.sees(well(), streaming())
    assert len(daemon.asked(ArmDeadMan)) == 1


def test_host_reboot_invalidates_switch():
    daemon = armed().sees(dead(boot="another"), streaming())
    assert not daemon.machine.dead_man.can_prove
    assert "booted" in why_not_armed(daemon.machine, daemon.now, daemon.policy)
    for _ in range(5):
        daemon.sees(gone(), cut_off(reach=Outcome.TIMED_OUT))
    assert daemon.asked(Freeze) == []


def test_loss_of_earlier_arming_is_ignored():
    daemon = armed()
    before = daemon.machine.dead_man
    daemon.told(DeadManLost("zeroth", "taken over"))
    assert daemon.machine.dead_man == before


def test_failed_arming_is_retried_with_a_growing_delay():
    daemon = watched().answered(ArmDeadMan, EffectFailed("not_armed", Evidence("no setsid")))
    assert daemon.asked(ArmDeadMan) == []
    assert "no setsid" in why_not_armed(daemon.machine, daemon.now, daemon.policy)
    assert daemon.last.wake_at == daemon.at + 1
    for _ in range(6):
        daemon.wakes(10).answered(ArmDeadMan, FAILED)
    assert daemon.last.wake_at == daemon.at + 10
    daemon.wakes(10)
    assert len(daemon.asked(ArmDeadMan)) == 1


def test_pause_disarms_and_resume_rearms():
    daemon = recorded(armed()).told(OperatorPause("dba"))
    assert isinstance(daemon.state, Paused)
    assert not daemon.machine.dead_man.can_prove
    assert len(daemon.asks) == 1
    daemon.answered(DisarmDeadMan, DeadManDisarmed(WORDS))
    assert daemon.asks == ()
    assert why_not_armed(daemon.machine, daemon.now, daemon.policy) == "failoverd is paused by dba"
    daemon.told(OperatorResume("dba")).sees(well(), streaming())
    assert len(daemon.asked(ArmDeadMan)) == 1


def test_pause_during_arming_disarms_afterwards():
    daemon = watched()
    ask, visit = daemon.asked(ArmDeadMan)[0], daemon.machine.visit
    daemon.told(OperatorPause("dba"))
    daemon.happens(Replied(visit, ask, armed_by()))
    assert daemon.machine.dead_man.phase is Phase.DISARMING
    assert len(daemon.asked(DisarmDeadMan)) == 1


@pytest.mark.parametrize("answer", [DeadManDisarmed(WORDS), FAILED])
@pytest.mark.parametrize("is_restart", [False, True])
def test_daemon_shutdown_disarms(answer, is_restart):
    daemon = armed().told(DaemonStops(is_restart))
    assert not daemon.machine.dead_man.can_prove
    daemon.answered(DisarmDeadMan, answer)
    assert daemon.machine.dead_man is None or daemon.machine.dead_man.failed == 1


@pytest.mark.parametrize(
    ("answer", "is_disarmed"),
    [(DeadManDisarmed(WORDS), True), (EffectFailed(STALE_EPOCH, WORDS), False)],
)
def test_log_says_disarmed_only_if_host_confirmed_it(answer, is_disarmed):
    daemon = armed().told(OperatorPause("dba"))
    before = daemon.machine
    reply = Replied(before.visit, daemon.asked(DisarmDeadMan)[0], answer)
    assert daemon.happens(reply).machine.dead_man is None
    entry = report_step(before, reply, daemon.machine, daemon.policy).entry
    assert ("is disarmed" in entry.sentence) is is_disarmed


@pytest.mark.parametrize("change", [{"dead_man": None}, {"mode": Mode.OBSERVE}])
def test_configuration_change_that_disables_switch_disarms(change):
    daemon = recorded(armed())
    daemon.policy = replace(BOTH, **change)
    daemon.sees(well(), streaming())
    (ask,) = wanted_effects(daemon.machine, daemon.policy)
    assert isinstance(ask, DisarmDeadMan)


def test_changed_ttl_rearms_immediately():
    daemon = armed()
    daemon.policy = replace(PAIR, dead_man=DeadManPolicy(8.0))
    daemon.sees(well(), streaming())
    assert daemon.asked(ArmDeadMan)[0].ttl_s == 8.0


def test_rearmed_after_daemon_restart():
    daemon = armed()
    daemon.restarted()
    assert not daemon.machine.dead_man.can_prove
    daemon.sees(well(), streaming()).sees(well(), streaming())
    assert isinstance(daemon.state, Watching)
    assert len(daemon.asked(ArmDeadMan)) == 1


def test_only_changes_are_journaled():
    daemon = watched()
    before = daemon.machine
    daemon.answered(ArmDeadMan, armed_by())
    (change,) = report_step(before, Observed(before.view), daemon.machine, daemon.policy).changes
    message = change.text
    assert message.startswith("The dead-man switch on pg1 is armed: it stops pg1 after 5 s")
    assert "without contact with failoverd and pg2" in message
    armed_machine = daemon.machine
    daemon.sees(well(), streaming())
    assert (
        report_step(
            armed_machine, Observed(daemon.machine.view), daemon.machine, daemon.policy
        ).entry
        is None
    )
    lost = DeadManLost("first", "it is gone")
    daemon.told(lost)
    entry = report_step(armed_machine, lost, daemon.machine, daemon.policy).entry
    assert entry.kind is EntryKind.DEAD_MAN
    assert "it is gone" in entry.sentence


def test_rearmed_minutes_after_write_burst_as_announced():
    daemon = armed()
    daemon.sees(well(lsn=HERE + (30 << 20)), streaming(-(30 << 20)))
    for _ in range(7):
        daemon.sees(well(lsn=HERE + (30 << 20)), streaming(-(30 << 20)))
    reason = why_not_armed(daemon.machine, daemon.now, daemon.policy)
    assert "up to 227 MB of WAL could be lost" in reason
    assert (
        "is 16 MB; the dead-man switch will be armed again after 4 min of low write activity"
        in reason
    )
    daemon.answered(DisarmDeadMan, DeadManDisarmed(WORDS))
    for _ in range(4):
        daemon.sees(well(lsn=HERE + (30 << 20)), streaming(-(30 << 20)), after=60.0)
    assert len(daemon.asked(ArmDeadMan)) == 1
