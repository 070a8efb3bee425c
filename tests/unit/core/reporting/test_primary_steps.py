"""The steps restart an intact primary, but never beside a node that may have replaced it."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, GateState, Outcome
from failoverd.core.state.effects import Restart
from failoverd.core.state.results import NODE_UNSEEN
from tests.support.builders import (
    FAILED,
    HERE,
    PG2,
    TRIO,
    cut_off,
    dead,
    gone,
    healthy,
    hung,
    says,
    sender,
    watching,
)
from tests.support.failover_stages import NEW_PRIMARY
from tests.support.unattended import (
    Cluster,
    detached_standby,
    down_primary,
    on_host,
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


def silent_successor(name, at):
    return replace(gone()(name, at), last_server=NEW_PRIMARY(name, at).server)


@pytest.mark.parametrize(
    "old_primary",
    [
        hung(),
        on_host(hung(), processes=((10, "D"),)),
        says(Outcome.FAILING),
        healthy(read_only=True),
    ],
    ids=["hung", "waiting for its disk", "failing", "read-only"],
)
def test_promoted_node_is_turned_off_before_the_old_primary_is_repaired(old_primary):
    daemon = watching(primary=healthy(sync="pg2", senders=(sender(PG2, "sync"),)))
    lasting(daemon, healthy(sync="pg2", sync_waiters=5), silent_successor)
    way = way_out_of(lasting(daemon, old_primary, silent_successor))
    assert (lines_of(way)[0], way.steps[1].node) == ("keep_off pg2", "pg1")
    assert "only pg2 has" in way.steps[0].risk


def test_long_shutdown_behind_a_rejecting_firewall_has_a_step():
    stopping = on_host(says(Outcome.REFUSED), postmaster_status="stopping")
    daemon = lasting(watching(), stopping, detached_standby(reach=Outcome.SHUTTING_DOWN))
    assert lines_of(way_out_of(daemon)) == ["repair_access pg1"]


THEN_ADOPT = "If pg1 was restored, a standby with later WAL then waits for `failoverd adopt pg1`."


@pytest.mark.parametrize(("lost_bytes", "detail"), [(0, ""), (5000, THEN_ADOPT)])
def test_unfence_announces_adopt_after_a_restore(lost_bytes, detail):
    daemon = watching().sees(healthy(HERE - lost_bytes), cut_off())
    standby_node = cut_off() if lost_bytes else gone()
    step = way_out_of(lasting(daemon, dead(ControlState.SHUT_DOWN), standby_node)).steps[-1]
    assert (step.command, step.detail) == ("failoverd unfence pg1", detail)


def test_unfence_announces_adopt_if_the_primarys_disk_has_refused_a_restart():
    daemon = restarting().answered(Restart, replace(FAILED, reason="unsafe"))
    step = way_out_of(lasting(daemon, REBOOTED, gone(), gone())).steps[-1]
    assert (step.command, step.detail) == ("failoverd unfence pg1", THEN_ADOPT)
