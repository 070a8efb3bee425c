"""The evidence that starts a failover, and the evidence that does not."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.values import Lsn, Timeline
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Fence, ReadSettings, StopMode
from failoverd.core.state.events import Observed, OperatorAdopts
from failoverd.core.state.states import Blocked, BlockReason, Fencing, Starting, Suspect, Watching
from tests.support.builders import (
    HERE,
    PAIR,
    PG1,
    PG2,
    TRIO,
    Daemon,
    cut_off,
    dead,
    gone,
    healthy,
    hung,
    says,
    streaming,
    view,
    watching,
)
from tests.support.failover_stages import QUIET
from tests.support.promotion_by_hand import adopt_pg2


def test_startup_adopts_primary_only_if_exactly_one_node_is_writable():
    assert Daemon().sees(dead(), streaming()).state == Starting()
    assert watching().machine.memory.primary == PG1
    assert isinstance(Daemon().sees(healthy(), healthy()).state, Blocked)


def on_timeline_two(name, at):
    """Report a standby that followed a later primary, which is now unreachable."""
    seen = cut_off()(name, at)
    facts = replace(seen.host.facts, control_timeline=Timeline(2))
    return replace(seen, host=replace(seen.host, facts=facts))


def test_first_start_does_not_adopt_primary_on_superseded_timeline():
    daemon = Daemon(TRIO).sees(healthy(), gone(), on_timeline_two)
    assert daemon.state.reason is BlockReason.DEMOTED
    assert "pg3 has seen timeline 2" in daemon.state.why
    for _ in range(3):
        daemon.sees(healthy(), gone(), on_timeline_two)
    assert (daemon.machine.memory.primary, daemon.asks) == (None, ())
    daemon.told(OperatorAdopts("ada", PG1))
    assert (daemon.state, daemon.machine.memory.primary) == (Watching(), PG1)


def test_crash_is_fenced_on_second_probe_150_ms_after_first():
    daemon = watching().sees(dead(), cut_off())
    assert isinstance(daemon.state, Suspect)
    assert isinstance(daemon.sees(dead(), cut_off(), after=0.14).state, Suspect)
    assert isinstance(daemon.sees(dead(), cut_off(), after=0.02).state, Fencing)
    epoch = daemon.machine.epoch
    fence = Fence(PG1, StopMode.DEAD_ONLY, epoch, wal_from=Lsn(HERE))
    assert daemon.asks == (fence, ReadSettings(PG2, epoch))


def test_deadlines_do_not_count_as_second_probe():
    daemon = watching().sees(dead(), cut_off())
    for _ in range(5):
        assert isinstance(daemon.wakes(0.2).state, Suspect)


def test_different_diagnosis_restarts_crash_confirmation():
    daemon = watching().sees(dead(), cut_off()).sees(hung(), QUIET, after=0.25)
    assert isinstance(daemon.sees(dead(), cut_off(), after=0.25).state, Suspect)
    assert isinstance(daemon.sees(dead(), cut_off(), after=0.25).state, Fencing)


def test_crash_waits_for_threshold_without_fast_path():
    daemon = watching(replace(PAIR, fast_path=False))
    waited = 0
    while not isinstance(daemon.sees(dead(), cut_off()).state, Fencing):
        waited += 1
    assert waited == 3


def test_hung_idle_primary_is_fenced_within_four_seconds():
    daemon = watching()
    began = daemon.at
    while not isinstance(daemon.state, Fencing):
        daemon.sees(hung(), QUIET)
        daemon.wakes(0.99)
        daemon.at -= 0.99
    assert daemon.at - began == pytest.approx(3, abs=1)
    assert daemon.state.mode is StopMode.IMMEDIATE


def test_primary_that_recovers_before_threshold_is_not_fenced():
    daemon = watching().sees(hung(), QUIET).sees(hung(), QUIET).sees(healthy(), streaming())
    assert daemon.state == Watching()
    assert isinstance(daemon.sees(hung(), QUIET).state, Suspect)
    assert isinstance(daemon.sees(hung(), QUIET).state, Suspect)


@pytest.mark.parametrize(
    ("primary", "standby"),
    [
        (gone(), streaming(age=-0.5)),
        (gone(), gone()),
        (says(Outcome.MISCONFIGURED), streaming()),
        (says(Outcome.TOO_MANY_CONNECTIONS), streaming()),
        (hung(), streaming(age=-0.5)),
        (dead(boot="another"), cut_off()),
        (hung(), gone()),
    ],
)
@pytest.mark.long
def test_inconclusive_diagnosis_never_starts_fencing(primary, standby):
    daemon = watching()
    for _ in range(100):
        daemon.sees(primary, standby)
        assert not daemon.asked(Fence)


@pytest.mark.parametrize("mode", [Mode.MANUAL, Mode.OBSERVE])
def test_manual_and_observe_modes_stay_suspect(mode):
    daemon = watching(replace(PAIR, mode=mode))
    for _ in range(10):
        daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Suspect)


def test_blind_round_does_not_clear_suspicion():
    daemon = watching().sees(dead(), cut_off()).sees(gone(), gone())
    assert isinstance(daemon.state, Suspect)
    assert isinstance(daemon.sees(dead(), cut_off()).state, Fencing)


@pytest.mark.parametrize("reached", [True, False], ids=["our fault", "nothing is reached"])
@pytest.mark.parametrize("outcome", [Outcome.STARTING_UP, Outcome.SHUTTING_DOWN])
@pytest.mark.long
def test_long_blind_period_restarts_recovery_limit(outcome, reached):
    """The primary may have restarted twice and been healthy while the daemon was blind."""

    def blind(after):
        daemon.at += after
        seen = view(says(outcome), cut_off(), at=daemon.at)
        nothing = view(gone(), gone(), at=daemon.at)
        blind_view = replace(seen, our_network_down=True) if reached else nothing
        daemon.happens(Observed(blind_view))
        assert daemon.machine.diagnosis is Diagnosis.BLIND

    daemon = watching()
    for _ in range(2):
        daemon.sees(says(outcome), cut_off())
    assert isinstance(daemon.state, Suspect)
    for _ in range(4):
        blind(after=PAIR.recovery_limit_s / 3)
    for _ in range(3):
        daemon.sees(says(outcome), cut_off())
        assert isinstance(daemon.state, Suspect)
    if reached:  # A brief fault on the daemon's side does not restart the limit.
        blind(after=1)
    for _ in range(int(PAIR.recovery_limit_s) - 2):
        daemon.sees(says(outcome), cut_off())
    assert isinstance(daemon.state, Fencing)


def test_external_promotion_is_adopted_but_older_timeline_is_not():
    daemon = adopt_pg2(watching())
    assert daemon.state == Watching()
    assert daemon.machine.memory.primary == PG2
    daemon.sees(healthy(timeline=1), gone()).sees(healthy(timeline=1), gone())
    assert daemon.machine.memory.primary == PG2
    assert daemon.machine.memory.timeline == 2
