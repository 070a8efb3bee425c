"""Durations keep their length when the wall clock of the daemon's machine is stepped."""

from dataclasses import replace

import pytest

from failoverd.core.facts.values import Instant, WallTime
from failoverd.core.failover.preconditions import cooldown_remaining_s
from failoverd.core.state.daemon_restart import restore_machine
from failoverd.core.state.events import (
    DeadlinePassed,
    OperatorMaintains,
    OperatorPause,
    OperatorSwitchover,
)
from failoverd.core.state.states import Electing, Fencing, Paused, Suspect
from failoverd.daemon.journaled_machine import JournaledMachine, JournalWritten, StepDone
from tests.support.builders import (
    PAIR,
    PG2,
    TRIO,
    cut_off,
    gone,
    healthy,
    hung,
    streaming,
    watching,
)

HOUR = 3600.0
SET = pytest.mark.parametrize("by_s", [-HOUR, HOUR, 86400.0])


class Clocked:
    """A daemon with a journal, a monotonic clock and a wall clock that can be stepped."""

    def __init__(self, daemon):
        self.daemon = daemon
        self.journaled = JournaledMachine("main", daemon.machine)
        self.journal_error = ""
        self.messages = []
        self.happens(DeadlinePassed())

    @property
    def machine(self):
        return self.journaled.machine

    def in_s(self, seconds):
        return WallTime(self.daemon.now.wall + seconds)

    def happens(self, event, after=0.0):
        self.daemon.at += after
        now = self.daemon.now
        turn, written = self.journaled.turn(event, now, self.daemon.policy), None
        while True:
            try:
                part = turn.send(written)
            except StopIteration:
                return self
            written = None
            if isinstance(part, tuple):
                written = JournalWritten(self.journal_error, now.monotonic)
            if isinstance(part, StepDone) and part.entry is not None:
                self.messages.append(part.entry.sentence)

    def passes(self, seconds):
        return self.happens(DeadlinePassed(), seconds)

    def is_set(self, by_s):
        self.daemon.wall_ahead += by_s


@SET
def test_clock_step_does_not_change_pause_length(by_s):
    clocked = Clocked(watching())
    clocked.happens(OperatorPause("ann", clocked.in_s(600)))
    clocked.passes(60).is_set(by_s)
    assert isinstance(clocked.passes(539).machine.state, Paused)
    assert f"host jumped {'forward' if by_s > 0 else 'back'} by " in clocked.messages[-1]
    assert clocked.journaled.wake_at == pytest.approx(clocked.daemon.at + 1)
    assert not isinstance(clocked.passes(1.001).machine.state, Paused)


@SET
def test_clock_step_does_not_change_maintenance_or_cooldown_length(by_s):
    daemon = watching(TRIO)
    confirmed = daemon.now.wall
    daemon.machine = replace(daemon.machine, last_confirmed=confirmed, failovers=(confirmed,))
    clocked = Clocked(daemon)
    clocked.happens(OperatorMaintains("ann", PG2, clocked.in_s(600)))
    clocked.passes(60).is_set(by_s)
    machine = clocked.passes(539).machine
    left = cooldown_remaining_s(machine, daemon.now, PAIR)
    assert left == pytest.approx(PAIR.cooldown_s - 599)
    assert machine.failovers == (machine.last_confirmed,)
    assert PG2 in machine.memory.maintenance
    assert not clocked.passes(1.001).machine.memory.maintenance


def test_clock_step_does_not_move_scheduled_switchover():
    clocked = Clocked(watching())
    clocked.happens(OperatorSwitchover("ann", at=clocked.in_s(2 * HOUR)))
    at = clocked.machine.scheduled.at
    clocked.is_set(HOUR)
    assert clocked.passes(1).machine.scheduled.at == at


def test_small_clock_adjustments_are_not_journaled():
    clocked = Clocked(watching())
    count = len(clocked.messages)
    for _ in range(10):
        clocked.is_set(-0.3)
        clocked.passes(1)
    assert len(clocked.messages) == count


def test_pause_survives_clock_step_while_journal_is_failing():
    clocked = Clocked(watching())
    clocked.happens(OperatorPause("ann", clocked.in_s(600)))
    clocked.journal_error = "the disk is full"
    clocked.is_set(HOUR)
    assert isinstance(clocked.passes(1).machine.state, Paused)
    clocked.journal_error = ""
    assert isinstance(clocked.passes(2).machine.state, Paused)
    assert not isinstance(clocked.passes(600).machine.state, Paused)


def test_clock_set_back_during_downtime_does_not_extend_pause():
    """A forward step during downtime cannot be distinguished from elapsed time."""
    daemon = watching()
    daemon.told(OperatorPause("ann", WallTime(daemon.now.wall + 600)))
    daemon.wall_ahead -= HOUR
    daemon.machine = restore_machine(daemon.machine, daemon.now.monotonic, -HOUR)
    daemon.sees(healthy(), streaming())
    assert isinstance(daemon.state, Paused)
    assert not isinstance(daemon.wakes(600).state, Paused)


def test_future_timestamp_from_another_daemon_does_not_extend_cooldown():
    daemon = watching()
    ahead = WallTime(daemon.now.wall + HOUR)
    daemon.machine = replace(daemon.machine, last_confirmed=ahead, failovers=(ahead,))
    assert cooldown_remaining_s(daemon.wakes(1).machine, daemon.now, PAIR) == PAIR.cooldown_s
    daemon.at += PAIR.cooldown_s
    assert cooldown_remaining_s(daemon.machine, daemon.now, PAIR) == 0


def test_time_since_the_primary_was_seen_survives_a_reboot_during_a_doubt():
    daemon = watching()
    seen_at = daemon.machine.memory.primary_lsn_at
    daemon.sees(gone(), cut_off()).sees(gone(), cut_off())
    unseen_s = daemon.machine.memory.doubt.began_at - seen_at
    assert daemon.machine.entered_at - seen_at < unseen_s
    restored = restore_machine(daemon.machine, Instant(0.0), ago_s=30.0)
    # The journal may have been written up to one probe after the last one began.
    assert restored.memory.primary_lsn_at == pytest.approx(-30.0 - unseen_s - 2.0)


@SET
def test_wall_clock_does_not_affect_detection_or_fence_proof(by_s):
    daemon, states = watching(), []
    for _ in range(4):
        daemon.wall_ahead += by_s
        states.append(type(daemon.sees(hung(), cut_off(), after=0.9).state))
    assert states == [Suspect, Suspect, Suspect, Fencing]
    daemon.fenced().wall_ahead += by_s
    assert isinstance(daemon.wakes(29).state, Electing)
    assert isinstance(daemon.wakes(2).state, Fencing)
