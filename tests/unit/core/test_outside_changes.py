"""An operator or another daemon changes the cluster while this daemon is down or running."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Guard, Outcome
from failoverd.core.facts.values import Instant
from failoverd.core.policy import Mode
from failoverd.core.state.effects import (
    Confirm,
    Fence,
    Freeze,
    PreparePrimary,
    Promote,
    ReadSettings,
    Redirect,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import OperatorAdopts, OperatorFailover, Replied, Trigger
from failoverd.core.state.jobs import Job
from failoverd.core.state.results import (
    FROZEN_ALREADY,
    STALE_EPOCH,
    EffectFailed,
    Promoted,
    SettingsRead,
)
from failoverd.core.state.states import Blocked, Confirming, Fencing, Reverting, Starting
from tests.support.builders import (
    FAILED,
    HERE,
    OWN,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    Daemon,
    crashed,
    cut_off,
    dead,
    frozen_elsewhere,
    gone,
    healthy,
    host,
    report,
    server,
    streaming,
    watching,
)
from tests.support.failover_stages import (
    CONFIRMED,
    NEW_PRIMARY,
    blocked_without_proof,
    electing,
    promoting,
    three_promoting,
)
from tests.support.promotion_by_hand import adopt_pg2


def promoted_by_another_daemon(name, at):
    return healthy(HERE + 100, timeline=2, epoch=7)(name, at)


def test_promotion_by_another_daemon_ends_incident_without_promotion_request():
    for daemon in (crashed(), electing(), electing().restarted(), blocked_without_proof()):
        daemon.sees(dead(), promoted_by_another_daemon)
        assert daemon.state == Starting()
        daemon.sees(dead(), promoted_by_another_daemon)
        assert daemon.machine.memory.primary == PG2
        assert daemon.machine.jobs[PG1].job is Job.QUARANTINED


def test_cluster_repaired_manually_during_downtime_is_not_fenced():
    daemon = promoting().restarted()
    daemon.sees(healthy(HERE + 500, timeline=3), streaming(timeline=3), after=86400)
    assert daemon.asked(Fence) == []
    for _ in range(3):
        if daemon.asked(Unguard):
            daemon.answered(Unguard, EffectFailed("no guard", WORDS))
        daemon.sees(healthy(HERE + 500, timeline=3), streaming(timeline=3), after=40)
        assert daemon.asked(Fence) == []
    assert daemon.machine.memory.primary == PG1


def test_old_primary_made_standby_of_candidate_is_not_fenced():
    def standby_of_pg2(name, at):
        facts = server(at, in_recovery=True, timeline=2)
        return report(name, at, Outcome.OK, facts, host(at))

    daemon = promoting().restarted()
    daemon.sees(standby_of_pg2, NEW_PRIMARY, after=86400)
    daemon.sees(standby_of_pg2, NEW_PRIMARY)
    assert daemon.asked(Fence) == []
    assert daemon.machine.memory.primary == PG2


def test_failover_is_blocked_while_another_node_is_writable():
    daemon = watching(TRIO)
    for _ in range(3):
        daemon.sees(dead(), cut_off(), healthy(HERE + 50))
        assert daemon.asked(Fence) + daemon.asked(Promote) == []
    assert isinstance(daemon.state, Blocked)
    assert "pg3 accepts writes, and there must not be two" in daemon.state.why


def test_election_reverts_when_another_node_becomes_writable():
    daemon = crashed(TRIO).fenced()
    daemon.sees(dead(), cut_off(), healthy(HERE + 50))
    assert isinstance(daemon.state, Reverting)
    assert daemon.asked(Promote) == []


def test_only_another_daemon_or_a_command_ends_an_unconfirmed_promotion():
    def unconfirmed():
        return three_promoting().answered(Promote, Promoted(WORDS)).answered(Confirm, FAILED)

    assert unconfirmed().sees(dead(), gone(), promoted_by_another_daemon).state == Starting()
    daemon = unconfirmed().sees(dead(), gone(), NEW_PRIMARY, after=0.5)
    assert isinstance(daemon.state, Blocked)
    daemon.told(OperatorAdopts("ann", PG3))
    assert daemon.machine.memory.primary == PG3
    assert {fence.node for fence in daemon.asked(Fence)} == {PG1, PG2}


def test_no_redirect_while_two_nodes_are_writable():
    daemon = three_promoting()
    daemon.answered(Promote, Promoted(WORDS))
    daemon.sees(dead(), NEW_PRIMARY, healthy(HERE + 50, timeline=1))
    assert isinstance(daemon.state, Confirming)
    daemon.answered(Confirm, CONFIRMED)
    assert isinstance(daemon.state, Blocked)
    assert "pg3 also accepts writes" in daemon.state.why
    assert daemon.asked(Redirect) == []


def test_superseded_primary_is_not_adopted_while_successor_is_unreachable():
    daemon = crashed().sees(dead(), promoted_by_another_daemon).sees(healthy(), NEW_PRIMARY)
    daemon.sees(healthy(), gone(), after=3).sees(healthy(), gone())
    assert daemon.machine.memory.primary != PG1


def test_stopping_demoted_primary_does_not_start_failover():
    def a_standby(name, at):
        return report(name, at, Outcome.OK, server(at, in_recovery=True), host(at))

    def stopped(name, at):
        node = dead(ControlState.SHUT_DOWN_IN_RECOVERY)(name, at)
        facts = replace(node.host.facts, guard=Guard.FOREIGN)
        return replace(node, host=replace(node.host, facts=facts))

    daemon = watching().sees(a_standby, streaming())
    for _ in range(6):
        daemon.sees(stopped, cut_off())
        assert daemon.asked(Fence) + daemon.asked(Freeze) == []


# This daemon does not work against another daemon that acts on the same cluster.


def test_failover_is_blocked_if_another_daemon_froze_standby():
    daemon = watching()
    for _ in range(4):
        daemon.sees(dead(), frozen_elsewhere)
    assert isinstance(daemon.state, Blocked)
    assert "was detached from the primary by another failoverd" in daemon.state.why
    assert daemon.asked(Fence) == []


def test_old_primary_is_not_restarted_while_another_daemon_may_promote():
    daemon = crashed(TRIO).fenced()
    for ask in daemon.asks:
        failed = EffectFailed(FROZEN_ALREADY, WORDS)
        daemon.happens(Replied(daemon.machine.visit, ask, failed))
    assert isinstance(daemon.state, (Reverting, Blocked))
    for _ in range(5):
        assert daemon.asked(Unfence) + daemon.asked(Unguard) == []
        daemon.sees(dead(), cut_off(), cut_off())
    assert isinstance(daemon.state, Blocked)
    assert "may be taking over" in daemon.state.why


def test_stale_epoch_refusal_thaws_standbys():
    stale = EffectFailed(STALE_EPOCH, WORDS)
    daemon = crashed(TRIO)
    for ask in daemon.asked(ReadSettings):
        daemon.happens(Replied(daemon.machine.visit, ask, SettingsRead(OWN, WORDS)))
    assert len(daemon.asked(Freeze)) == 2
    daemon.answered(Fence, stale)
    assert len(daemon.asked(Thaw)) == 2
    daemon.sees(dead(), cut_off(), cut_off(), after=2)
    assert isinstance(daemon.state, Fencing)
    assert daemon.asked(Freeze) == []


def test_no_standby_is_promoted_if_another_daemon_has_frozen_one():
    daemon = crashed(TRIO).fenced()
    for ask in daemon.asked(ReadSettings):
        daemon.happens(Replied(daemon.machine.visit, ask, SettingsRead(OWN, WORDS)))
    refused = daemon.asked(Freeze)[0]
    daemon.happens(Replied(daemon.machine.visit, refused, EffectFailed(STALE_EPOCH, WORDS)))
    assert isinstance(daemon.state, Reverting)


def test_only_manual_failover_retries_with_higher_epoch():
    stale = EffectFailed(STALE_EPOCH, WORDS)
    automatic = crashed().answered(Fence, stale)
    assert isinstance(automatic.state, Blocked)
    assert isinstance(automatic.state.returns_to, Fencing)
    assert automatic.state.returns_to.incident.epoch == automatic.machine.epoch
    daemon = watching().sees(dead(), cut_off()).told(OperatorFailover(Trigger.COMMAND, "me"))
    first = daemon.machine.epoch
    daemon.answered(Fence, stale).sees(dead(), cut_off(), after=2)
    assert daemon.machine.epoch == first + 1
    assert [effect.epoch for effect in daemon.asked(Fence)] == [first + 1]


# Two daemons run without a lease, and the other's higher epoch blocks this one's fence.


OVERTAKEN = EffectFailed(STALE_EPOCH, WORDS)


def barred() -> Daemon:
    """Return a daemon whose promotion of pg2 got no reply and whose epoch is now stale."""
    daemon = promoting().answered(Promote, EffectFailed("no_answer", WORDS))
    daemon.sees(dead(), gone(), after=2).answered(Fence, OVERTAKEN)
    assert isinstance(daemon.state, Blocked)
    assert isinstance(daemon.state.returns_to, Fencing)
    return daemon


def test_overtaken_daemon_adopts_its_candidate_as_only_writer():
    daemon = barred().sees(dead(), NEW_PRIMARY).sees(dead(), NEW_PRIMARY)
    assert daemon.machine.memory.primary == PG2
    assert daemon.machine.incident is None


def test_overtaken_daemon_waits_while_no_node_is_writable():
    daemon = barred().sees(dead(), gone()).sees(dead(), cut_off())
    assert isinstance(daemon.state, (Blocked, Fencing))
    assert daemon.machine.memory.primary == PG1


def test_overtaken_daemon_does_not_adopt_while_old_primary_is_writable():
    daemon = barred().sees(healthy(), NEW_PRIMARY).sees(healthy(), NEW_PRIMARY)
    assert isinstance(daemon.state, (Blocked, Fencing))
    assert daemon.machine.memory.primary == PG1


def test_overtaken_daemon_ignores_probe_from_before_refusal():
    daemon = promoting().answered(Promote, EffectFailed("no_answer", WORDS))
    seen = NEW_PRIMARY(PG2, daemon.at)
    daemon.sees(dead(), NEW_PRIMARY, after=2).answered(Fence, OVERTAKEN)
    daemon.sees(dead(), lambda name, at: seen)
    assert isinstance(daemon.state, Blocked)
    assert Instant(daemon.state.since) > seen.began_at


def test_other_fence_failure_still_requires_proof():
    """No other daemon is acting, so seeing the candidate writable is not enough."""
    daemon = promoting().answered(Promote, EffectFailed("no_answer", WORDS))
    daemon.sees(dead(), gone(), after=2).answered(Fence, EffectFailed("no answer", WORDS))
    daemon.sees(dead(), NEW_PRIMARY)
    assert daemon.machine.memory.primary == PG1
    daemon.sees(dead(), NEW_PRIMARY, after=40)
    assert isinstance(daemon.state, Fencing)


@pytest.mark.parametrize("mode", [Mode.AUTOMATIC, Mode.OBSERVE])
def test_node_promoted_by_hand_takes_over_the_archive_unless_only_observed(mode):
    daemon = watching(replace(PAIR, mode=mode), primary=healthy(archives=True))
    assert not daemon.machine.jobs
    if mode is Mode.AUTOMATIC:
        adopt_pg2(daemon, archives=True)
    for _ in range(4):
        daemon.sees(dead(), healthy(timeline=2, archives=True))
    assert daemon.machine.memory.primary == PG2
    assert bool(daemon.asked(PreparePrimary)) is (mode is Mode.AUTOMATIC)
    assert (PG2 in daemon.machine.jobs) is (mode is Mode.AUTOMATIC)
