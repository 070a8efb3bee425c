"""The steps restart an intact primary, but never beside a node that may have replaced it."""

from dataclasses import replace

from failoverd.core.facts.cluster import GateState
from failoverd.core.state.effects import Restart
from failoverd.core.state.results import NODE_UNSEEN
from tests.support.builders import FAILED, TRIO, gone
from tests.support.unattended import (
    Cluster,
    detached_standby,
    down_primary,
    primary,
    standby,
)
from tests.support.ways_out import lasting, lines_of, way_out_of

REBOOTED = down_primary(GateState.OPEN, boot_id="next")
"""A primary that cannot be fenced, so a takeover would give up the WAL on its disk."""
LAGGING = detached_standby(lag=5000)
UNSEEN = replace(FAILED, reason=NODE_UNSEEN)
START_PG1 = ["keep_off pg3", "failoverd unfence pg1"]


def restarting():
    daemon = Cluster(TRIO)
    for _ in range(4):
        daemon.sees(primary(), standby(), standby()).set_gates()
    while not daemon.asked(Restart):
        daemon.sees(REBOOTED, LAGGING, detached_standby())
    return daemon


def test_restart_that_a_lost_standby_prevents_at_the_last_moment_is_still_offered():
    daemon = lasting(restarting().answered(Restart, UNSEEN), REBOOTED, LAGGING, gone())
    assert lines_of(way_out_of(daemon)) == START_PG1
    assert daemon.sees(REBOOTED, LAGGING, detached_standby()).asked(Restart)
    assert not way_out_of(daemon).steps


def test_restart_that_a_restart_of_the_daemon_has_interrupted_is_still_offered():
    daemon = lasting(restarting().restarted(), REBOOTED, LAGGING, gone())
    assert lines_of(way_out_of(daemon)) == START_PG1


def test_restart_that_only_its_own_check_keeps_preventing_has_steps():
    daemon = restarting().answered(Restart, UNSEEN)
    assert lasting(daemon, REBOOTED, LAGGING, detached_standby()).asked(Restart)
    steps = lines_of(way_out_of(daemon))
    assert steps
    assert lines_of(way_out_of(daemon.answered(Restart, UNSEEN))) == steps


def test_refusal_by_the_primarys_own_disk_outlasts_an_interrupted_retry():
    daemon = restarting().answered(Restart, replace(FAILED, reason="unsafe"))
    assert lasting(daemon, REBOOTED, LAGGING, detached_standby()).asked(Restart)
    way = way_out_of(lasting(daemon.restarted(), REBOOTED, LAGGING, gone()))
    assert way.obstacle.startswith("pg1 does not start")
