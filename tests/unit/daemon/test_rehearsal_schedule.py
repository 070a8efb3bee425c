"""A node's trial runs (rehearsals) are rare, unless the cluster changed or the last one failed."""

from __future__ import annotations

from types import SimpleNamespace

from failoverd.core.readiness.recovery_time import FailoverTiming
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.state.events import OperatorPause
from failoverd.daemon.poll_schedule import PollBudget
from failoverd.daemon.readiness import REHEARSE_EVERY_S, ReadinessMonitor
from tests.support.builders import PG2, watching


def test_routine_probe_rehearses_only_when_it_is_due():
    daemon = watching()
    watched = SimpleNamespace(
        machine=daemon.machine, policy=daemon.policy, nodes=daemon.policy.nodes
    )
    monitor = ReadinessMonitor(watched, FailoverTiming, None, None, None, PollBudget())
    monitor._reset_if_reconfigured()
    monitor._judged = monitor._situation()
    assert monitor._take_rehearsal_turn(PG2)
    assert not monitor._take_rehearsal_turn(PG2)

    monitor._rehearsed_at[PG2] -= REHEARSE_EVERY_S
    assert monitor._take_rehearsal_turn(PG2)

    monitor.checks = (Check(Verdict.WARN, "", name="clock", node=PG2),)
    assert not monitor._take_rehearsal_turn(PG2)
    monitor.checks = (Check(Verdict.WARN, "", name="server_start", node=PG2),)
    assert monitor._take_rehearsal_turn(PG2)

    monitor.checks = ()
    watched.machine = daemon.told(OperatorPause("ann")).machine
    assert monitor._take_rehearsal_turn(PG2)
