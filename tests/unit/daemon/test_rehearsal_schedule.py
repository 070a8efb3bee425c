"""A node's trial runs (rehearsals) are rare, unless the cluster changed or the last one failed."""

from types import SimpleNamespace

from failoverd import clock
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.state.events import OperatorPause
from failoverd.daemon.poll_schedule import SURVEY_AGAIN_S, SURVEY_EVERY_S
from failoverd.daemon.readiness import NEW_WARNING_S, REHEARSE_EVERY_S
from tests.support.builders import PG2, watching
from tests.support.readiness_monitor import monitor_of


def test_routine_probe_rehearses_only_when_it_is_due():
    daemon = watching()
    watched = SimpleNamespace(
        machine=daemon.machine, policy=daemon.policy, nodes=daemon.policy.nodes
    )
    monitor = monitor_of(watched)
    monitor._reset_if_reconfigured()
    monitor._judged = monitor._situation()
    assert monitor._take_rehearsal_turn(PG2)
    assert not monitor._take_rehearsal_turn(PG2)

    monitor._rehearsed_at[PG2] -= REHEARSE_EVERY_S
    assert monitor._take_rehearsal_turn(PG2)

    monitor._health.checks = (Check(Verdict.WARN, "", name="clock", node=PG2),)
    assert not monitor._take_rehearsal_turn(PG2)
    monitor._health.checks = (Check(Verdict.WARN, "", name="server_start", node=PG2),)
    assert monitor._take_rehearsal_turn(PG2)

    monitor._health.checks = ()
    watched.machine = daemon.told(OperatorPause("ann")).machine
    assert monitor._take_rehearsal_turn(PG2)


def test_lasting_warning_stops_shortening_the_interval_but_a_failure_does_not(monkeypatch):
    monitor = monitor_of(None)
    expiry, disk = (Check(Verdict.WARN, "", name=name, is_problem=True) for name in "ab")

    def interval_at(now_s, *checks):
        monkeypatch.setattr(clock, "monotonic", lambda: now_s)
        monitor._store(checks, ())
        return monitor._interval_s()

    assert interval_at(0, expiry) == interval_at(NEW_WARNING_S - 1, expiry) == SURVEY_AGAIN_S
    assert interval_at(NEW_WARNING_S, expiry) == SURVEY_EVERY_S
    assert interval_at(2 * NEW_WARNING_S, expiry, disk) == SURVEY_AGAIN_S
    assert interval_at(3 * NEW_WARNING_S, expiry, disk) == SURVEY_EVERY_S
    failure = Check(Verdict.FAIL, "", name="a")
    assert interval_at(4 * NEW_WARNING_S, failure) == SURVEY_AGAIN_S
