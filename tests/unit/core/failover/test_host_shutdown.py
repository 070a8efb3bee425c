"""The announced shutdown of a host is planned work (rule 34)."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.facts.maintenance import SHUTDOWN_MAINTENANCE_S
from failoverd.core.facts.values import Timeline, WallTime
from failoverd.core.policy import Choice, Mode, RejoinChoice, TargetPolicy
from failoverd.core.reporting.sentences import state_sentence
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import (
    Checkpoint,
    CloseTarget,
    Confirm,
    DisarmDeadMan,
    Fence,
    KeepDown,
    Promote,
    ReadSettings,
    Redirect,
    Rejoin,
    Salvage,
    StopMode,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import Observed, OperatorMaintains, OperatorPause, Trigger
from failoverd.core.state.jobs import TargetReport
from failoverd.core.state.results import Checkpointed, Confirmed, NotConfigured, Promoted
from failoverd.core.state.states import Fencing, Reverting, Watching
from failoverd.core.step import step
from failoverd.journal.records import TimedEntry, false_alarms
from failoverd.observability.incident_advice import next_steps
from failoverd.observability.incident_summary import summary
from failoverd.observability.incident_text import history_row, what_happened
from tests.support import dead_man
from tests.support.builders import (
    FAILED,
    HERE,
    PAIR,
    PG1,
    PG2,
    WORDS,
    dead,
    gone,
    healthy,
    says,
    streaming,
    view,
    watching,
)
from tests.support.incident_teller import Teller

READY = replace(PAIR, can_rejoin=True, rejoin_delay_s=60.0)
LEAVING = healthy(is_host_shutting_down=True)
LEAVING_STANDBY = streaming(is_host_shutting_down=True)
CONFIRMED = Confirmed(Timeline(2), None, False, (), "", WORDS)
SUCCESSOR = healthy(timeline=2)


def stopped(*, is_host_shutting_down):
    def node(name, at):
        report = dead(ControlState.SHUT_DOWN)(name, at)
        facts = replace(report.host.facts, is_host_shutting_down=is_host_shutting_down)
        return replace(report, host=replace(report.host, facts=facts))

    return node


def fencing(daemon):
    return daemon.sees(LEAVING, streaming()).answered(Checkpoint, Checkpointed(WORDS))


def switched_over(policy=READY):
    return switch_over(watching(policy))


def switch_over(daemon):
    fencing(daemon)
    daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100).froze({PG2: HERE})
    daemon.answered(Salvage, FAILED)  # The shutdown checkpoint proves that nothing is missing.
    daemon.answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    return daemon.answered(Redirect, NotConfigured(WORDS))


def test_announcement_starts_a_switchover_that_needs_the_ordinary_fence():
    daemon = fencing(watching(READY))
    assert daemon.state.incident.trigger is Trigger.SWITCHOVER
    assert daemon.asked(Fence)[0].mode is StopMode.FAST
    daemon.sees(LEAVING, streaming()).wakes(20)
    assert isinstance(daemon.state, Fencing)
    assert not daemon.asked(Promote)


def test_switchover_at_a_shutdown_starts_no_cooldown_and_is_not_counted():
    machine = switched_over().machine
    assert machine.memory.primary == PG2
    assert (machine.last_confirmed, machine.failovers) == (None, ())


def test_cooldown_lag_and_failed_checkpoint_do_not_prevent_the_switchover():
    daemon = watching(READY)
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    ahead = healthy(HERE + 2 * READY.switchover_max_lag_bytes, is_host_shutting_down=True)
    daemon.sees(ahead, streaming()).sees(ahead, streaming()).answered(Checkpoint, FAILED)
    assert daemon.asked(Fence)


@pytest.mark.parametrize("outcome", [Outcome.TIMED_OUT, Outcome.TOO_MANY_CONNECTIONS])
def test_slow_primary_does_not_abort_the_switchover(outcome):
    daemon = watching(READY).sees(LEAVING, streaming()).sees(says(outcome), streaming())
    assert daemon.machine.diagnosis not in FINE
    assert daemon.answered(Checkpoint, Checkpointed(WORDS)).asked(Fence)


@pytest.mark.parametrize(
    "settings", [{"mode": Mode.MANUAL}, {"mode": Mode.OBSERVE}, {"on_clean_stop": Choice.WAIT}]
)
def test_settings_that_forbid_a_failover_forbid_the_switchover(settings):
    daemon = watching(replace(READY, **settings)).sees(LEAVING, streaming())
    assert isinstance(daemon.state, Watching)


def test_pause_forbids_the_switchover():
    daemon = watching(READY).told(OperatorPause("ann")).sees(LEAVING, streaming())
    assert daemon.machine.incident is None


@pytest.mark.parametrize("standby", [gone(), LEAVING_STANDBY])
def test_primary_is_left_alone_without_a_standby_that_stays(standby):
    assert isinstance(watching(READY).sees(LEAVING, standby).state, Watching)


def test_switchover_does_not_count_as_an_operators_choice_of_site_or_epoch():
    incident = fencing(watching(READY)).state.incident
    assert incident.is_automatic
    assert not incident.is_commanded


def test_dead_man_switch_stays_armed_even_if_the_fence_fails():
    daemon = dead_man.armed(replace(dead_man.BOTH, can_rejoin=True))
    daemon.sees(dead_man.well(is_host_shutting_down=True), streaming())
    daemon.machine = replace(daemon.machine, dead_man=replace(daemon.machine.dead_man, lease=True))
    daemon.answered(Checkpoint, Checkpointed(WORDS))
    assert not daemon.asked(DisarmDeadMan)
    daemon.answered(Fence, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert daemon.machine.dead_man.can_prove


def test_dead_man_switch_is_disarmed_only_after_the_redirect():
    daemon = fencing(dead_man.armed(replace(dead_man.BOTH, can_rejoin=True)))
    daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100).froze({PG2: HERE})
    daemon.answered(Salvage, FAILED).answered(Promote, Promoted(WORDS)).answered(Confirm, CONFIRMED)
    assert not daemon.asked(DisarmDeadMan)
    assert daemon.answered(Redirect, NotConfigured(WORDS)).asked(DisarmDeadMan)


def test_failed_switchover_removes_the_guard_and_leaves_the_start_to_the_boot():
    daemon = fencing(watching(READY)).answered(Fence, FAILED)
    assert daemon.asked(Unguard)
    assert not daemon.asked(Unfence)


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_failed_switchover_starts_the_primary_only_if_the_shutdown_was_cancelled(is_cancelled):
    daemon = fencing(watching(READY)).fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100)
    daemon.sees(stopped(is_host_shutting_down=not is_cancelled), streaming(), after=0.1)
    daemon.answered(ReadSettings, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert bool(daemon.asked(Unfence)) is is_cancelled


def test_switchover_without_a_detached_standby_does_not_block_the_failover_that_follows():
    daemon = fencing(watching(READY)).fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100)
    daemon.answered(ReadSettings, FAILED)
    assert isinstance(daemon.state, Reverting)
    assert daemon.state.then is None


@pytest.mark.parametrize("rejoin", list(RejoinChoice))
def test_old_primary_rejoins_as_soon_as_its_host_is_back(rejoin):
    daemon = switched_over(replace(READY, rejoin=rejoin))
    for old_primary in (stopped(is_host_shutting_down=True), gone()):
        daemon.sees(old_primary, SUCCESSOR)
        assert PG1 in daemon.machine.memory.maintenance
        assert not daemon.asked(Rejoin) + daemon.asked(KeepDown)
    daemon.sees(stopped(is_host_shutting_down=False), SUCCESSOR)
    assert not daemon.machine.memory.maintenance
    assert daemon.asked(Rejoin)


def test_old_primary_waits_for_the_usual_delay_after_a_later_failover():
    daemon = switched_over()
    daemon.machine = replace(daemon.machine, epoch=daemon.machine.next_epoch)
    assert not daemon.sees(stopped(is_host_shutting_down=False), SUCCESSOR).asked(Rejoin)


def test_maintenance_of_a_host_that_stays_away_expires():
    daemon = switched_over().sees(gone(), SUCCESSOR, after=SHUTDOWN_MAINTENANCE_S + 1)
    assert not daemon.machine.memory.maintenance


def test_standby_is_in_maintenance_until_its_host_is_back():
    daemon = watching(READY)
    for standby in (LEAVING_STANDBY, stopped(is_host_shutting_down=True), gone()):
        assert PG2 in daemon.sees(healthy(), standby).machine.memory.maintenance
    assert not daemon.sees(healthy(), streaming()).machine.memory.maintenance


def test_standby_whose_host_fails_its_probes_is_back_with_a_later_session():
    def without_host(session_since):
        standby = streaming(session_since=session_since)
        return lambda name, at: replace(standby(name, at), host=gone()(name, at).host)

    daemon = watching(READY).sees(healthy(), LEAVING_STANDBY)
    daemon.sees(healthy(), without_host(daemon.at), after=30)  # Its shutdown is slow.
    assert PG2 in daemon.machine.memory.maintenance
    daemon.sees(healthy(), gone()).sees(healthy(), without_host(daemon.at))
    assert not daemon.machine.memory.maintenance


@pytest.mark.parametrize("failing", [{}, {"stuck": TargetReport("stuck")}], ids=["hangs", "hung"])
def test_proxies_cannot_use_up_the_time_that_the_host_waits(failing):
    pauses, closes = TargetPolicy(pauses=True), TargetPolicy(closes=True)
    daemon = watching(replace(READY, targets={"stuck": pauses, "proxy": closes}))
    daemon.sees(LEAVING, streaming())
    daemon.machine = replace(daemon.machine, targets_seen=failing)
    daemon.answered(Checkpoint, Checkpointed(WORDS))
    waits_s = []
    for _ in range(2):
        waits_s += [effect.limit_s for effect in daemon.asked(CloseTarget)]
        daemon.answered(CloseTarget, FAILED)
    assert sum(waits_s) < (2 if failing else 3.5)
    assert daemon.asked(Fence)


def test_operators_maintenance_outlasts_a_reboot():
    daemon = watching(READY)
    daemon.told(OperatorMaintains("ann", PG2, WallTime(daemon.now.wall + 3600)))
    daemon.sees(healthy(), LEAVING_STANDBY).sees(healthy(), gone()).sees(healthy(), streaming())
    assert daemon.machine.memory.maintenance[PG2].by == "ann"


def test_elected_standby_that_announces_a_shutdown_is_promoted_outside_maintenance():
    daemon = fencing(watching(READY))
    daemon.fenced(control=ControlState.SHUT_DOWN, checkpoint=HERE - 100).froze({PG2: HERE})
    down = stopped(is_host_shutting_down=True)
    daemon.sees(down, LEAVING_STANDBY).answered(Salvage, FAILED).sees(down, LEAVING_STANDBY)
    assert daemon.machine.promotion_requested == {PG2}
    assert not daemon.machine.memory.maintenance


def test_log_says_which_host_is_shutting_down():
    daemon = watching(READY)
    before = daemon.machine
    assert "the host of pg1 is shutting down" in state_sentence(fencing(daemon).machine)
    event = Observed(view(healthy(), LEAVING_STANDBY, at=daemon.at))
    after = step(before, event, daemon.now, READY).machine
    changes = report_step(before, event, after, READY).changes
    assert [change.text for change in changes] == ["The host of pg2 is shutting down."]


def test_history_and_report_say_that_the_host_was_shut_down_and_nothing_was_lost():
    daemon = watching(READY)
    teller = Teller(daemon)
    switch_over(daemon)
    incident = summary("main", 1, teller.of(1))
    assert (incident["host_shutdown"], incident["loss_proven"]) == (True, True)
    assert incident["lost_bytes"] == 0
    assert "pg1 rejoins by itself when its host has booted." in next_steps(incident, teller.of(1))
    assert history_row(incident)[1] == "pg1's host was shut down, switchover"
    assert what_happened(incident).startswith("pg1's host was shut down, pg2 took over")


@pytest.mark.parametrize("was_restarted", [True, False])
def test_history_lists_a_primary_that_was_restarted_while_the_daemon_was_away(was_restarted):
    daemon = watching(READY).restarted(away_s=40)
    teller = Teller(daemon)
    primary = healthy(postmaster_started="1700000130") if was_restarted else healthy()
    daemon.sees(primary, streaming()).sees(primary, streaming())
    alarms = false_alarms((n, False, TimedEntry(*row[1:])) for n, row in enumerate(teller.rows))
    rows = [history_row(summary("main", "s1", alarm.told))[1::3] for alarm in alarms]
    assert rows == [("writes were down on pg1", "at most 41.0 s")] * was_restarted
