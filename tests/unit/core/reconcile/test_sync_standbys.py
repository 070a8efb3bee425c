"""`synchronous: managed`: the standby names and the guarantee track the standbys that keep up."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.observation import observe
from failoverd.core.facts.evidence import WalLoss
from failoverd.core.facts.sync_guarantee import SyncGuarantee, update_guarantee
from failoverd.core.facts.values import Lsn
from failoverd.core.failover.election import elect
from failoverd.core.failover.election_terms import ElectionTerms
from failoverd.core.policy import NodePolicy
from failoverd.core.reporting.journal_entry import EntryKind
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Promote, Salvage, SetSynchronous
from failoverd.core.state.events import Observed
from failoverd.core.state.results import Salvaged, SynchronousSet
from tests.support.builders import (
    FAILED,
    HERE,
    HOSTS,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    crashed,
    cut_off,
    dead,
    gone,
    healthy,
    sender,
    streaming,
    view,
    watching,
)
from tests.support.failover_stages import three_promoting

MANAGED = replace(TRIO, synchronous_managed=True)
BOTH = 'ANY 1 ("pg2", "pg3")'
ONE = 'ANY 1 ("pg2")'


def member(node, lsn=HERE):
    return sender(node, "quorum", lsn)


def primary(names, *senders, lsn=HERE):
    return healthy(lsn, sync=names, senders=senders)


def asked(daemon):
    return [e.names for e in daemon.asked(SetSynchronous) if e.node == PG1]


def both_named():
    """Return a daemon whose two standbys are both synchronous and caught up."""
    primary_node = primary(BOTH, member(PG2), member(PG3))
    return watching(MANAGED, primary=primary_node)


def one_dropped():
    """Return a daemon that has lost pg3 and has set the names to pg2 alone."""
    daemon = both_named()
    for _ in range(5):
        daemon.sees(primary(BOTH, member(PG2)), streaming(), gone())
    daemon.answered(SetSynchronous, SynchronousSet(WORDS))
    return daemon


def test_names_are_any_k_of_standbys_that_keep_up():
    daemon = watching(MANAGED, primary=primary("", sender(PG2)))
    assert asked(daemon) == [ONE]
    daemon.sees(primary("", member(PG2), member(PG3)), streaming(), streaming())
    assert asked(daemon) == [BOTH]
    two = replace(MANAGED, synchronous_count=2)
    daemon = watching(two, primary=primary("", member(PG2), member(PG3)))
    assert asked(daemon) == ['ANY 2 ("pg2", "pg3")']


@pytest.mark.parametrize("flushed", [HERE - 500, HERE + 500])
def test_standby_beyond_the_fork_is_not_named_when_it_reconnects(flushed):
    daemon = watching(MANAGED, primary=primary(ONE, member(PG2)))
    memory = replace(daemon.machine.memory, standby_timelines={PG3: 0})
    daemon.machine = replace(daemon.machine, memory=memory)
    for rows in ([sender(PG3, lsn=flushed)], [], [sender(PG3, lsn=flushed)]):
        daemon.sees(primary(ONE, member(PG2), *rows), streaming(), gone())
        assert asked(daemon) == []
    daemon.sees(primary(ONE, member(PG2), sender(PG3, lsn=flushed + 8)), streaming(), gone())
    assert asked(daemon) == [BOTH]


@pytest.mark.parametrize("client", ["failoverd", "pg_basebackup"])
def test_base_backup_on_the_host_of_a_standby_is_not_taken_for_it(client):
    daemon = watching(MANAGED, primary=primary(ONE, member(PG2)))
    daemon.sees(primary(ONE, member(PG2), sender(PG3, name=client)), streaming(), gone())
    assert asked(daemon) == []


@pytest.mark.parametrize("is_released", [True, False])
def test_outage_of_a_crash_includes_hanging_commits_unless_they_were_released(is_released):
    daemon = watching(MANAGED, primary=primary(ONE, member(PG2)))
    for _ in range(30):
        if asked(daemon) != [""]:
            daemon.sees(healthy(sync=ONE, sync_waiters=1), gone(), gone())
    hangs_since = daemon.machine.memory.outage.hangs_since
    daemon.answered(SetSynchronous, SynchronousSet(WORDS) if is_released else FAILED)

    daemon.sees(dead(), cut_off(), cut_off())

    assert (daemon.machine.memory.outage.failed_by > hangs_since) is is_released


def test_equivalent_setting_is_not_rewritten():
    primary_node = primary("any 1 (pg3, pg2)", member(PG2), member(PG3))
    assert asked(watching(MANAGED, primary=primary_node)) == []


def test_unmanaged_setting_is_never_changed():
    assert asked(watching(TRIO, primary=primary("", member(PG2)))) == []


def test_priority_never_standby_is_not_named():
    nodes = {**MANAGED.nodes, PG3: NodePolicy(HOSTS[PG3], never=True)}
    policy = replace(MANAGED, nodes=nodes)
    assert asked(watching(policy, primary=primary("", member(PG2), member(PG3)))) == [ONE]


def test_lost_standby_is_dropped_after_threshold_and_both_values_are_honored():
    daemon = both_named()
    assert daemon.machine.memory.promise is not None
    assert daemon.machine.memory.promise.in_force
    daemon.sees(primary(BOTH, member(PG2)), streaming(), gone())
    assert asked(daemon) == []
    for _ in range(4):
        daemon.sees(primary(BOTH, member(PG2)), streaming(), gone())
    assert asked(daemon) == [ONE]
    promise = daemon.machine.memory.promise
    assert (promise.standby_names, promise.pending, promise.void) == (BOTH, ONE, False)


def test_unreachable_standby_with_stalled_sender_is_dropped():
    daemon = both_named()
    for at in range(6):
        stuck = primary(BOTH, member(PG2, HERE + at), member(PG3), lsn=HERE + at)
        daemon.sees(stuck, streaming(), gone())
    assert asked(daemon) == [ONE]


def test_reachable_standby_that_stops_flushing_is_dropped():
    daemon = both_named()
    for at in range(6):
        stuck = primary(BOTH, member(PG2, HERE + 9), member(PG3), lsn=HERE + 9 if at else HERE)
        daemon.sees(stuck, streaming(), streaming())
    assert asked(daemon) == [ONE]


def test_dropping_standby_is_journaled_in_same_step():
    daemon = both_named()
    for _ in range(4):
        before, event = daemon.machine, None
        daemon.sees(primary(BOTH, member(PG2)), streaming(), gone())
        event = Observed(daemon.machine.view)
        entry = report_step(before, event, daemon.machine, MANAGED).entry
        if asked(daemon):
            break
    assert entry is not None
    assert entry.kind is EntryKind.SYNCHRONOUS
    assert entry.sentence == f"Commits will wait for {ONE}."


def test_losing_all_standbys_clears_names():
    daemon = both_named()
    for _ in range(5):
        daemon.sees(primary(BOTH), gone(), gone())
    assert asked(daemon) == [""]


def test_failed_change_is_retried_and_successful_change_awaits_observation():
    daemon = watching(MANAGED, primary=primary("", member(PG2)))
    daemon.answered(SetSynchronous, FAILED)
    assert asked(daemon) == []
    daemon.wakes(3)
    assert asked(daemon) == [ONE]
    daemon.answered(SetSynchronous, SynchronousSet(WORDS)).wakes(3)
    assert asked(daemon) == []
    daemon.sees(primary(ONE, member(PG2)), streaming(), gone())
    assert daemon.machine.synchronous.standby == PG2


def test_interrupted_change_survives_daemon_restart():
    daemon = one_dropped()
    daemon.restarted()
    assert daemon.machine.memory.promise is not None
    assert daemon.machine.memory.promise.pending == ONE
    for _ in range(5):
        daemon.sees(primary(BOTH, member(PG2)), streaming(), gone())
    assert asked(daemon) == [ONE]


def test_lowered_guarantee_is_in_force_once_standby_catches_up():
    daemon = one_dropped()
    later = primary(ONE, member(PG2, HERE), lsn=HERE + 500)
    daemon.sees(later, streaming(), gone())
    promise = daemon.machine.memory.promise
    assert promise is not None
    assert (promise.in_force, promise.since) == (False, Lsn(HERE + 500))
    daemon.sees(primary(ONE, member(PG2, HERE + 600), lsn=HERE + 600), streaming(), gone())
    assert daemon.machine.memory.promise is not None
    assert daemon.machine.memory.promise.in_force


def elected(daemon, limit):
    seen = view(dead(), cut_off(lag=500), gone(), at=daemon.at + 1)
    memory = observe(daemon.machine.memory, seen, MANAGED)
    return elect(seen, memory, MANAGED, ElectionTerms(limit))


def test_standby_that_is_being_dropped_must_respond_whatever_the_loss_limit():
    election = elected(one_dropped(), 10_000_000)
    assert election.candidate is None
    assert "2 of these standbys must respond" in election.refused[PG2]


def test_standby_being_added_counts_towards_quorum_immediately():
    daemon = watching(MANAGED, primary=primary(ONE, member(PG2)))
    daemon.sees(primary(ONE, member(PG2), member(PG3)), streaming(), streaming())
    assert asked(daemon) == [BOTH]
    election = elected(daemon, 10_000_000)
    assert election.candidate is None
    assert "2 of these standbys must respond" in election.refused[PG2]


def test_first_commit_waits_for_the_other_standby_only_if_managed():
    daemon = crashed(MANAGED).fenced().froze({PG2: HERE, PG3: HERE - 10})
    daemon.answered(Salvage, Salvaged(WalLoss(0, True, "no data is lost"), WORDS))
    assert [e.synchronous for e in daemon.asked(Promote)] == ['ANY 1 ("pg3")']
    daemon = three_promoting()
    assert [e.synchronous for e in daemon.asked(Promote)] == [None]


@pytest.mark.parametrize(
    ("sync", "flushed", "in_force"),
    [("quorum", HERE, True), ("sync", HERE, True), ("async", HERE, False), ("sync", 1, False)],
)
def test_guarantee_is_in_force_only_if_sync_standby_has_flushed(sync, flushed, in_force):
    guarantee = update_guarantee(None, "pg2", (sender(PG2, sync, flushed),), Lsn(HERE))
    assert isinstance(guarantee, SyncGuarantee)
    assert guarantee.in_force is in_force


def nameless(*nodes):
    """Report a primary whose standbys all use the default application_name."""
    rows = [sender(n, "quorum", name="walreceiver") for n in nodes]
    return primary('ANY 2 ("walreceiver", "walreceiver")', *rows)


def test_count_for_shared_name_is_capped_at_streaming_standbys():
    two = replace(MANAGED, synchronous_count=2)
    daemon = watching(two, primary=nameless(PG2, PG3))
    assert asked(daemon) == []
    for _ in range(5):
        daemon.sees(nameless(PG2), streaming(), gone())
    assert asked(daemon) == ['ANY 1 ("walreceiver")']
