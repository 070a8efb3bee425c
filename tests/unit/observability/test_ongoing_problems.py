"""A standby's lag in seconds counts only the time for which it may have been behind."""

import pytest

from failoverd.core.state.events import Observed
from failoverd.observability.ongoing_problems import Ongoing
from tests.support.builders import PG2, cut_off, healthy, streaming, watching


def lags_s(*standbys):
    daemon, ongoing = watching(), Ongoing()
    for standby in standbys:
        daemon.sees(healthy(), standby, after=1)
        machine = daemon.machine
        ongoing.stepped(Observed(machine.view), machine, daemon.now)
        yield ongoing.replay_lag_s(PG2, machine.view.server(PG2))


@pytest.mark.parametrize("commit_age_s", [3600.0, None])
def test_idle_time_of_the_primary_is_not_lag(commit_age_s):
    level, behind = (streaming(lag=lag, replay_lag_s=commit_age_s) for lag in (0, 100))
    assert list(lags_s(level, behind, behind, level)) == pytest.approx([0, 1, 2, 0], abs=0.1)


def test_lag_grows_while_a_standby_of_an_idle_primary_does_not_stream():
    assert list(lags_s(streaming(), cut_off(), cut_off())) == pytest.approx([0, 1, 2], abs=0.1)


def test_standby_that_never_caught_up_has_the_age_of_its_last_commit():
    assert list(lags_s(streaming(lag=100, replay_lag_s=60.0))) == [60.0]
