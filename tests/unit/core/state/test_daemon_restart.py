"""A restarted daemon resumes from its journal after probing every node."""

from dataclasses import replace

import pytest

from failoverd.core.facts.values import Epoch, Lsn, Timeline
from failoverd.core.policy import Mode
from failoverd.core.state.effects import Confirm, Fence, ReadSettings, Redirect, Thaw, Unguard
from failoverd.core.state.events import OperatorPause
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.states import (
    Blocked,
    Electing,
    Fencing,
    Promoting,
    Reverting,
    Settling,
    Watching,
)
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PG1,
    PG2,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    CONFIRMED,
    NEW_PRIMARY,
    blocked_without_proof,
    confirming,
    electing,
    promoting,
    salvaging,
)


@pytest.mark.parametrize("cut_short", [crashed, electing, salvaging, blocked_without_proof])
def test_interrupted_incident_proves_fence_again(cut_short):
    daemon = cut_short().restarted()
    epoch = daemon.machine.epoch
    assert daemon.asks == ()
    daemon.sees(dead(), cut_off())
    assert isinstance(daemon.state, Fencing)
    assert (daemon.machine.epoch, daemon.state.incident.epoch) == (epoch, epoch)
    daemon.fenced()
    assert isinstance(daemon.state, Electing)


@pytest.mark.parametrize("cut_short", [promoting, confirming])
def test_interrupted_promotion_resumes_with_same_candidate(cut_short):
    daemon = cut_short().restarted().sees(dead(), NEW_PRIMARY)
    assert isinstance(daemon.state, Fencing)
    daemon.fenced()
    assert isinstance(daemon.state, Promoting)
    assert daemon.state.candidate == PG2


def test_promotion_request_survives_two_restarts():
    daemon = promoting().restarted().restarted()
    assert daemon.machine.promotion_requested == {PG2}
    assert isinstance(daemon.sees(dead(), cut_off()).state, Fencing)


def test_resumed_incident_reverts_if_primary_is_healthy():
    daemon = salvaging().restarted().sees(healthy(), cut_off())
    assert isinstance(daemon.state, Reverting)
    assert {type(e) for e in daemon.asks} == {Thaw, Unguard}


def test_resumed_incident_does_not_fence_when_vetoed_or_blind():
    daemon = crashed().restarted().sees(gone(), streaming(age=-0.5))
    assert isinstance(daemon.state, Reverting)
    daemon = crashed().restarted().sees(gone(), gone())
    assert isinstance(daemon.state, Blocked)
    assert daemon.asks == ()


def test_interrupted_revert_is_reevaluated():
    daemon = electing().answered(ReadSettings, FAILED)
    assert isinstance(daemon.restarted().sees(dead(), cut_off()).state, Fencing)


def test_redirect_resumes_after_restart():
    daemon = confirming().answered(Confirm, CONFIRMED).restarted()
    last, count = daemon.machine.last_confirmed, len(daemon.machine.failovers)
    daemon.sees(dead(), NEW_PRIMARY, after=5)
    assert isinstance(daemon.state, Settling)
    assert daemon.asked(Redirect)
    assert (daemon.machine.last_confirmed, len(daemon.machine.failovers)) == (last, count)


def test_pause_right_after_restart_keeps_redirect():
    daemon = confirming().answered(Confirm, CONFIRMED).restarted()
    daemon.told(OperatorPause("me")).sees(dead(), NEW_PRIMARY)
    assert daemon.asked(Redirect)


def test_restart_in_observe_mode_while_settling_returns_to_watching():
    daemon = confirming().answered(Confirm, CONFIRMED).restarted()
    daemon.policy = replace(daemon.policy, mode=Mode.OBSERVE)
    daemon.sees(dead(), NEW_PRIMARY, after=5)
    assert isinstance(daemon.state, Settling)
    assert daemon.asks == ()
    assert daemon.last.wake_at is not None
    daemon.wakes(daemon.last.wake_at - daemon.at)
    assert daemon.state == Watching()


def test_restart_resets_failed_rounds_but_keeps_primary_lsn():
    before = watching()
    seen_at = before.machine.memory.primary_lsn_at
    memory = before.restarted().machine.memory
    assert (memory.last_alive_at, memory.failed_rounds) == (None, 0)
    assert (memory.primary_lsn, memory.primary_lsn_at) == (Lsn(HERE), seen_at)
    assert memory.primary == PG1


# The state directory was restored from a backup that is older than the cluster.


def superseded():
    """Return a daemon that records pg1 as superseded by a failover to pg2."""
    daemon = watching()
    jobs = {PG1: NodeJob(Job.SUPERSEDED, Epoch(1), timeline=Timeline(1))}
    memory = replace(daemon.machine.memory, primary=PG2, timeline=Timeline(2))
    daemon.machine = replace(daemon.machine, jobs=jobs, memory=memory, epoch=Epoch(1))
    return daemon


@pytest.mark.parametrize("backup", [watching, crashed])
def test_failover_after_backup_is_learned_from_probes(backup):
    daemon = backup().restarted()
    since = streaming(upstream=HOSTS[PG2], timeline=2), healthy(timeline=2, epoch=3)
    for _ in range(4):
        daemon.sees(*since)
        assert daemon.asked(Fence) == []
    assert (daemon.state, daemon.machine.memory.primary) == (Watching(), PG2)
    daemon.sees(cut_off(timeline=2), dead(timeline=2)).sees(cut_off(timeline=2), dead(timeline=2))
    (asked,) = daemon.asked(Fence)
    assert asked.node == PG2
    assert asked.epoch > 3, "hosts refuse an epoch that they have seen"


@pytest.mark.parametrize(("is_restarted", "epoch"), [(True, 4), (False, 1)])
def test_epoch_catches_up_with_the_hosts_only_when_the_daemon_starts(is_restarted, epoch):
    """A daemon that caught up later would take the cluster back from another daemon."""
    daemon = watching()
    daemon.machine = replace(daemon.machine, epoch=Epoch(1))
    if is_restarted:
        daemon.restarted()
    for _ in range(3):
        daemon.sees(healthy(epoch=3), streaming())
    assert (daemon.state, daemon.machine.epoch) == (Watching(), epoch)


def test_epoch_catches_up_with_a_host_that_first_answers_after_the_start():
    daemon = watching()
    daemon.machine = replace(daemon.machine, epoch=Epoch(1))
    daemon.restarted().sees(gone(), streaming()).sees(healthy(epoch=3), streaming())
    assert daemon.machine.epoch == 4


def test_epoch_does_not_catch_up_after_the_daemon_was_cut_off():
    daemon = watching()
    daemon.machine = replace(daemon.machine, epoch=Epoch(1))
    last_server = daemon.machine.primary_report.server
    daemon.sees(lambda name, at: replace(gone()(name, at), last_server=last_server), streaming())
    assert daemon.sees(healthy(epoch=3), streaming()).machine.epoch == 1


def test_node_superseded_in_backup_but_primary_again_is_not_fenced():
    daemon = superseded().restarted()
    for _ in range(4):
        daemon.sees(healthy(timeline=3, epoch=2), streaming(timeline=3))
        assert daemon.asked(Fence) == []
    assert (daemon.state, daemon.machine.memory.primary) == (Watching(), PG1)
