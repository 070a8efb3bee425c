"""The blocked state: what it reports, and what ends it."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Outcome
from failoverd.core.policy import Choice
from failoverd.core.state.effects import Fence, StopMode, Unguard
from failoverd.core.state.events import OperatorAcknowledges
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Reverting
from tests.support.builders import (
    FAILED,
    PAIR,
    PAIR_WITHOUT_RESTARTS,
    PG1,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    held_down,
    hung,
    look,
    says,
    streaming,
    watching,
)
from tests.support.failover_stages import QUIET, blocked_without_proof


def test_failed_fence_blocks_with_advice_and_retries():
    daemon = blocked_without_proof()
    assert daemon.state.advice == "do it by hand"
    assert daemon.asks == ()
    daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Fencing)


def test_recovered_primary_is_unguarded():
    daemon = blocked_without_proof().sees(healthy(), streaming())
    assert isinstance(daemon.state, Reverting)
    assert daemon.asks == (Unguard(PG1, daemon.machine.epoch),)


def test_probe_from_before_block_is_ignored():
    daemon = blocked_without_proof()
    daemon.sees(healthy(), streaming(), after=-0.5)
    assert isinstance(daemon.state, Blocked)


@pytest.mark.parametrize(
    ("primary", "standby", "after"),
    [
        (gone(), streaming(age=-0.5), Reverting),
        (gone(), gone(), Blocked),
        (says(Outcome.MISCONFIGURED), streaming(), Blocked),
        (says(Outcome.SHUTTING_DOWN), streaming(), Blocked),
        (says(Outcome.STARTING_UP), streaming(), Blocked),
        (dead(boot="another"), cut_off(), Reverting),
        (hung(), QUIET, Fencing),
        (dead(ControlState.SHUT_DOWN), cut_off(), Fencing),
        (held_down, cut_off(), Fencing),
    ],
)
def test_fence_is_retried_only_if_current_diagnosis_calls_for_it(primary, standby, after):
    daemon = blocked_without_proof().sees(primary, standby, after=5)
    assert isinstance(daemon.state, after)


def test_fence_is_not_retried_without_candidate():
    daemon = watching()
    while not isinstance(daemon.state, Fencing):
        daemon.sees(hung(), QUIET)
    daemon.answered(Fence, FAILED).sees(hung(), gone(), after=5)
    assert isinstance(daemon.state, Blocked)
    for _ in range(60):
        if isinstance(daemon.state, Blocked):
            daemon.sees(hung(), QUIET)
    assert isinstance(daemon.state, Fencing)


@pytest.mark.parametrize(
    ("standby", "mode"), [(gone(), StopMode.DEAD_ONLY), (cut_off(), StopMode.IMMEDIATE)]
)
def test_retried_fence_stops_a_starting_primary_only_if_a_standby_could_take_over(standby, mode):
    daemon = watching()
    while not isinstance(daemon.state, Fencing):
        daemon.sees(hung(), QUIET)
    daemon.answered(Fence, FAILED).sees(dead(), standby, after=5)
    assert [fence.mode for fence in daemon.asked(Fence)] == [mode]


def full(name, at):
    return replace(healthy()(name, at), write=look(Outcome.FAILING, at))


def not_fenced_though_it_answers():
    """Return a daemon that failed to fence a primary that responds but cannot write."""
    daemon = watching(replace(PAIR, on_unwritable=Choice.FAILOVER))
    while not isinstance(daemon.state, Fencing):
        daemon.sees(full, streaming())
    assert daemon.state.mode is StopMode.FAST
    return daemon.answered(Fence, FAILED)


def test_responding_primary_is_probed_again_before_fence_retry():
    daemon = not_fenced_though_it_answers().sees(full, streaming(), after=0.5).wakes(1)
    assert isinstance(daemon.state, Blocked)
    assert daemon.last.wake_at is None  # The next probe wakes the daemon.
    daemon.sees(healthy(), streaming(), after=0.1)
    assert isinstance(daemon.state, Reverting)


def test_still_unwritable_primary_is_fenced_after_next_probe():
    daemon = not_fenced_though_it_answers().wakes(1).sees(full, streaming(), after=0.1)
    assert isinstance(daemon.state, Fencing)
    assert daemon.state.attempt == 1


def test_blocked_state_never_sets_deadline_in_the_past():
    daemons = (
        blocked_without_proof().sees(gone(), gone(), after=60),
        watching()
        .sees(healthy(), healthy(timeline=2))
        .sees(healthy(), healthy(timeline=2), after=60),
        Daemon().sees(healthy(), healthy()).sees(healthy(), healthy(), after=60),
        watching().sees(dead(), gone()).sees(dead(), gone(), after=60).wakes(60),
    )
    for daemon in daemons:
        assert isinstance(daemon.state, Blocked)
        assert daemon.last is not None
        assert daemon.last.wake_at is None or daemon.last.wake_at > daemon.at


def test_stays_blocked_without_flapping_until_candidate_appears():
    daemon = watching().sees(dead(), gone()).sees(dead(), gone())
    since, visit = daemon.state.since, daemon.machine.visit
    for _ in range(10):
        daemon.sees(dead(), gone())
    daemon.sees(dead(), gone(), after=30)
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.since == since
    assert daemon.machine.visit <= visit + 2
    daemon.sees(dead(), cut_off())
    assert isinstance(daemon.sees(dead(), cut_off()).state, Fencing)


def test_time_spent_blocked_does_not_count_towards_recovery_limit():
    daemon = watching().sees(dead(), gone()).sees(dead(), gone()).sees(dead(), gone(), after=400)
    daemon.sees(says(Outcome.STARTING_UP), streaming())
    assert isinstance(daemon.state, Blocked)
    daemon.sees(says(Outcome.STARTING_UP), streaming(), after=PAIR.recovery_limit_s - 1)
    assert isinstance(daemon.state, Blocked)
    daemon.sees(says(Outcome.STARTING_UP), streaming(), after=2)
    daemon.sees(says(Outcome.STARTING_UP), streaming(), after=2)
    assert isinstance(daemon.state, Fencing)


def test_cooldown_ends_on_expiry_or_ack():
    daemon = watching(PAIR_WITHOUT_RESTARTS)
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.COOLDOWN
    waiting = replace(daemon, machine=daemon.machine)
    assert isinstance(waiting.sees(dead(), cut_off(), after=600).state, Fencing)
    daemon.told(OperatorAcknowledges("me")).sees(dead(), cut_off()).sees(dead(), cut_off())
    assert isinstance(daemon.state, Fencing)


def test_clock_set_back_restarts_cooldown_once():
    daemon = watching()
    daemon.machine = replace(daemon.machine, last_confirmed=daemon.now.wall)
    daemon.wall_ahead -= 100_000
    daemon.sees(healthy(), streaming())
    assert daemon.machine.last_confirmed == daemon.now.wall
    daemon.sees(healthy(), streaming(), after=300)
    assert daemon.now.wall - daemon.machine.last_confirmed == pytest.approx(300)
