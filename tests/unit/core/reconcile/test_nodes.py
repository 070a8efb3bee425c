"""Pending work on nodes, such as repointing a standby, is completed, and nothing else is done."""

from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import ControlState, Guard, Receiver, Slot
from failoverd.core.facts.evidence import Evidence, Frozen
from failoverd.core.facts.values import Epoch, Lsn, SystemIdentifier, Timeline
from failoverd.core.policy import Mode
from failoverd.core.reconcile.repointing import upstream_for
from failoverd.core.state.effects import (
    Fence,
    Freeze,
    KeepDown,
    PreparePrimary,
    ReadSettings,
    Repoint,
    StopMode,
    Thaw,
    Unfence,
    Unguard,
)
from failoverd.core.state.events import Replied
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.machine import Machine
from failoverd.core.state.results import (
    WAL_GONE,
    EffectFailed,
    Fenced,
    FrozenAt,
    KeptDown,
    PrimaryPrepared,
    Repointed,
    Thawed,
    Unfenced,
    Unguarded,
)
from failoverd.core.state.states import Fencing, Reverting, Suspect, Watching
from failoverd.core.wanted_effects import effects_ahead
from tests.support.builders import (
    ALIVE,
    FAILED,
    HERE,
    HOSTS,
    OWN,
    PAIR,
    PG1,
    PG2,
    PG3,
    TRIO,
    WORDS,
    crashed,
    cut_off,
    dead,
    frozen_elsewhere,
    gone,
    healthy,
    held_down,
    proof,
    sender,
    streaming,
    view,
    watching,
)
from tests.support.failover_stages import NEW_PRIMARY, failed_over, three_failed_over

SENDS = healthy(timeline=2, senders=(sender(PG3),))
FOLLOWS = streaming(upstream=HOSTS[PG2], timeline=2)


def with_job(kind, node=PG1, **changes):
    daemon = watching(replace(PAIR, **changes))
    job = NodeJob(kind, Epoch(3))
    daemon.machine = replace(daemon.machine, jobs={node: job}, epoch=Epoch(5))
    return daemon


def test_failover_thaws_new_primary_and_repoints_other_standbys():
    daemon = three_failed_over()
    epoch = daemon.machine.epoch
    assert daemon.state == Watching()
    assert set(daemon.asks) == {Thaw(PG2, epoch, OWN), Repoint(PG3, PG2, epoch, OWN)}
    daemon.answered(Thaw, Thawed(WORDS))
    assert daemon.machine.saved == {PG3: OWN}
    daemon.answered(Repoint, Repointed(WORDS))
    assert daemon.machine.saved == {}
    assert [type(effect) for effect in daemon.asks] == [PreparePrimary]
    daemon.answered(PreparePrimary, PrimaryPrepared(WORDS))
    assert (daemon.asks, set(daemon.machine.jobs)) == ((), {PG1, PG3})


def test_standby_that_was_confirmed_off_is_repointed_when_it_returns():
    def returned(name, at):
        report = cut_off()(name, at)
        state = ControlState.IN_ARCHIVE_RECOVERY
        return replace(report, host=dead(guard=Guard.FOREIGN, control=state)(name, at).host)

    daemon = with_job(Job.OWED_GUARD, PG2).sees(healthy(), returned)
    assert daemon.machine.jobs[PG2].job is Job.REPOINTING


def test_fenced_node_is_not_released_on_a_host_probe_from_before_its_restart():
    def restarted(name, at):
        return replace(streaming(session_since=at)(name, at), host=streaming()(name, at - 1).host)

    daemon = with_job(Job.QUARANTINED, PG2).sees(healthy(), restarted)
    assert PG2 in daemon.machine.jobs
    assert PG2 not in daemon.sees(healthy(), streaming()).machine.jobs


def repointed():
    """Return a daemon that has repointed pg3 but has not seen it stream yet."""
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    return daemon.answered(Repoint, Repointed(WORDS)).answered(
        PreparePrimary, PrimaryPrepared(WORDS)
    )


def test_repoint_completes_when_primary_and_standby_both_report_streaming():
    daemon = repointed().sees(gone(), NEW_PRIMARY, FOLLOWS)
    assert daemon.machine.jobs[PG3].job is Job.REPOINTING
    daemon.sees(gone(), SENDS, FOLLOWS)
    assert PG3 not in daemon.machine.jobs


def test_standby_still_waiting_after_repoint_is_marked_diverged():
    waits = streaming(upstream=HOSTS[PG2], receiver=Receiver("waiting", HOSTS[PG2], 5432, 1.0))
    daemon = repointed().sees(gone(), NEW_PRIMARY, waits)
    assert daemon.machine.jobs[PG3].job is Job.REPOINTING
    daemon.sees(gone(), NEW_PRIMARY, waits, after=13)
    assert daemon.machine.jobs[PG3].job is Job.DIVERGED
    assert daemon.asks == ()


def test_standby_not_streaming_is_repointed_again():
    daemon = repointed().sees(gone(), NEW_PRIMARY, cut_off())
    assert daemon.asks == ()
    daemon.sees(gone(), NEW_PRIMARY, cut_off(), after=13)
    assert [(e.node, e.saved) for e in daemon.asked(Repoint)] == [(PG3, None)]


def test_settings_are_not_prefetched_during_repoint():
    """Restoring those settings later would point the standby at a former primary."""
    daemon = repointed().sees(gone(), NEW_PRIMARY, cut_off(), after=13)
    daemon.sees(gone(), dead(), cut_off())
    assert isinstance(daemon.state, Suspect)
    assert daemon.asked(Repoint)
    assert not effects_ahead(daemon.machine, daemon.policy)
    daemon.answered(Repoint, Repointed(WORDS))
    (ahead,) = effects_ahead(daemon.machine, daemon.policy)
    assert ahead.node == PG3


def test_standby_missing_wal_is_marked_diverged_with_reason():
    daemon = repointed().sees(gone(), NEW_PRIMARY, cut_off(), after=13)
    evidence = Evidence("pg2 has no WAL any more from where pg3 stands")
    daemon.answered(Repoint, EffectFailed(WAL_GONE, evidence))
    job = daemon.machine.jobs[PG3]
    assert job.job is Job.DIVERGED
    assert job.detail == evidence.sentence
    daemon.sees(gone(), NEW_PRIMARY, cut_off(), after=13)
    assert not daemon.asked(Repoint)


def test_returning_standby_of_fenced_node_is_repointed():
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    daemon.machine = replace(daemon.machine, jobs={PG1: daemon.machine.jobs[PG1]}, saved={})
    daemon.sees(gone(), NEW_PRIMARY, gone())
    assert daemon.asks == ()
    daemon.sees(gone(), NEW_PRIMARY, cut_off(upstream_host=HOSTS[PG1]))
    assert [(e.node, e.upstream) for e in daemon.asked(Repoint)] == [(PG3, PG2)]


def test_standby_removed_from_configuration_gets_no_job():
    """A probe that started before the removal still reports the standby."""
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    daemon.machine = replace(daemon.machine, jobs={PG1: daemon.machine.jobs[PG1]}, saved={})
    nodes = {name: node for name, node in daemon.policy.nodes.items() if name != PG3}
    daemon.policy = replace(daemon.policy, nodes=nodes)
    daemon.sees(gone(), NEW_PRIMARY, cut_off(upstream_host=HOSTS[PG1]))
    assert PG3 not in daemon.machine.jobs


@pytest.mark.parametrize(
    "left_alone",
    [
        {"upstream_host": HOSTS[PG2]},
        {"upstream_host": "203.0.113.7"},
        {"upstream_host": HOSTS[PG1], "primary_slot_name": "failoverd_frozen_9"},
        {"upstream_host": HOSTS[PG1], "system_identifier": SystemIdentifier("8")},
    ],
)
def test_standby_with_other_upstream_or_owner_is_not_repointed(left_alone):
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    daemon.machine = replace(daemon.machine, jobs={PG1: daemon.machine.jobs[PG1]}, saved={})
    daemon.sees(gone(), NEW_PRIMARY, cut_off(**left_alone))
    assert daemon.asked(Repoint) == []


def test_cascading_standby_keeps_upstream_then_falls_back_to_primary():
    memory = replace(watching(TRIO).machine.memory, primary=PG1, upstreams={PG3: PG2})
    seen = Machine(memory=memory, view=view(gone(), cut_off(), cut_off(), at=110))
    assert upstream_for(PG3, seen, 0) == PG2
    assert upstream_for(PG3, seen, 2) == PG1
    away = replace(seen, view=view(gone(), gone(), cut_off(), at=110))
    assert upstream_for(PG3, away, 0) == PG1


def test_old_primarys_slots_are_prepared_on_new_primary():
    slots = (Slot("reports", True, "reserved", 100, logical=True),)
    daemon = three_failed_over(slots).answered(Thaw, Thawed(WORDS))
    asked = daemon.asked(PreparePrimary)[0]
    assert [slot.name for slot in asked.slots] == ["reports", "pg1"]
    daemon.answered(PreparePrimary, FAILED)
    assert not daemon.asked(PreparePrimary)
    daemon.wakes(10).answered(PreparePrimary, PrimaryPrepared(WORDS))
    daemon.sees(gone(), healthy(timeline=2), cut_off())
    assert daemon.machine.memory.slots_owed == ()


RUN_BY_A_UNIT = replace(
    PAIR, nodes={name: replace(node, has_service=True) for name, node in PAIR.nodes.items()}
)


def with_a_unit():
    daemon = failed_over()
    daemon.policy = RUN_BY_A_UNIT
    return daemon.sees(dead(), healthy(timeline=2))


def test_old_primarys_service_is_kept_down_only_after_promotion():
    before_promotion = crashed(RUN_BY_A_UNIT).fenced()
    assert before_promotion.asked(KeepDown) == []
    daemon = with_a_unit()
    assert daemon.asked(KeepDown) == [KeepDown(PG1, daemon.machine.epoch)]
    daemon.answered(KeepDown, KeptDown(WORDS))
    assert daemon.asked(KeepDown) == []
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED


def test_node_without_service_is_not_kept_down():
    assert failed_over().asked(KeepDown) == []


def test_failed_keep_down_is_retried_and_returning_node_is_fenced():
    daemon = with_a_unit()
    daemon.answered(KeepDown, FAILED)
    assert daemon.asked(KeepDown) == []
    daemon.sees(healthy(), healthy(timeline=2))
    assert [effect.node for effect in daemon.asked(Fence)] == [PG1]
    daemon.wakes(10)
    job = daemon.machine.jobs[PG1]
    assert (job.keep_down_at, job.told, job.attempt) == (None, False, 1)


def test_node_restarted_externally_is_kept_down_again():
    daemon = with_a_unit()
    daemon.answered(KeepDown, KeptDown(WORDS))
    daemon.sees(healthy(), healthy(timeline=2))
    daemon.answered(Fence, Fenced(proof(daemon.at, node=PG1, epoch=daemon.machine.epoch)))
    daemon.sees(dead(), healthy(timeline=2)).wakes(10)
    assert len(daemon.asked(KeepDown)) == 1


def test_reply_from_earlier_visit_completes_pending_thaw():
    daemon = failed_over()
    daemon.answered(Thaw, Thawed(WORDS), visit=daemon.machine.visit - 1)
    assert daemon.machine.saved == {}


def test_late_thaw_reply_during_freeze_keeps_saved_settings():
    daemon = crashed()
    visit = daemon.machine.visit - 1
    daemon.fenced().froze({PG2: HERE})
    late = Thaw(PG2, daemon.machine.epoch, OWN)
    daemon.happens(Replied(visit, late, Thawed(WORDS)))
    assert daemon.machine.saved == {PG2: OWN}


def test_late_thaw_reply_after_later_freeze_keeps_saved_settings():
    daemon = crashed().froze({PG2: HERE}).answered(Fence, ALIVE)
    thaw, visit = daemon.asks[0], daemon.machine.visit
    daemon.machine = replace(daemon.machine, state=Watching())
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off(), after=0.21)
    freeze = next(effect for effect in daemon.asks if isinstance(effect, Freeze))
    frozen = FrozenAt(Frozen(PG2, Lsn(HERE), Timeline(1), OWN), WORDS)
    daemon.happens(Replied(daemon.machine.visit, freeze, frozen)).answered(Fence, ALIVE)
    daemon.machine = replace(daemon.machine, state=Watching())
    daemon.happens(Replied(visit, thaw, Thawed(WORDS)))
    assert daemon.machine.saved == {PG2: OWN}


def test_repoint_that_ends_during_the_next_failover_keeps_saved_settings():
    daemon = with_job(Job.REPOINTING, PG2)
    daemon.machine = replace(daemon.machine, saved={PG2: OWN})
    daemon.sees(healthy(), cut_off())
    reply = Replied(daemon.machine.visit, daemon.asked(Repoint)[0], Repointed(WORDS))
    daemon.sees(dead(), cut_off()).sees(dead(), cut_off(), after=0.21)
    (freeze,) = daemon.asked(Freeze)  # It waits in the standby's queue, behind the repointing.
    daemon.happens(reply)
    assert daemon.machine.saved == {PG2: OWN}
    assert (daemon.asked(Freeze), daemon.asked(ReadSettings)) == ([freeze], [])


def test_failed_thaw_is_retried_after_ten_seconds_as_new_attempt():
    daemon = failed_over()
    first = daemon.asks[0]
    daemon.answered(Thaw, FAILED)
    assert daemon.asks == ()
    assert daemon.last is not None
    assert daemon.last.wake_at == daemon.at + 10
    daemon.wakes(10)
    assert isinstance(daemon.asks[0], Thaw)
    assert daemon.asks[0] != first
    daemon.answered(Thaw, Thawed(WORDS))
    assert daemon.machine.saved == {}
    assert [type(e) for e in daemon.asks] == [PreparePrimary]


def test_guarded_primary_is_restarted_even_after_reverting_ends():
    daemon = with_job(Job.OWED_UNGUARD).sees(held_down, cut_off())
    assert [type(e) for e in daemon.asks] == [Unfence]
    daemon.answered(Unfence, FAILED)
    assert daemon.asks == ()
    daemon.wakes(11)
    assert [type(e) for e in daemon.asks] == [Unfence]
    assert daemon.answered(Unfence, Unfenced(WORDS)).machine.jobs == {}


def test_guarded_primary_is_not_restarted_if_another_daemon_froze_standby():
    daemon = with_job(Job.OWED_UNGUARD).sees(held_down, frozen_elsewhere)
    assert [type(e) for e in daemon.asks] == [Unguard, Thaw]


def test_probe_from_before_own_thaw_is_not_taken_for_foreign_freeze():
    daemon = crashed().fenced().sees(dead(), frozen_elsewhere, after=0.1)
    daemon.machine = replace(
        daemon.machine,
        state=Reverting(PG1, restart=False, then=None, why="it is well"),
        saved={PG2: OWN},
    )
    daemon.answered(Thaw, Thawed(WORDS))
    assert isinstance(daemon.state, Reverting)
    assert [type(e) for e in daemon.asks] == [Unguard]
    daemon.sees(healthy(), frozen_elsewhere)
    assert daemon.state == Watching()


def test_unguard_is_retried_until_it_succeeds():
    daemon = crashed().answered(Fence, ALIVE)
    while isinstance(daemon.state, Reverting):
        daemon.answered(Unguard, FAILED)
        daemon.wakes(31)
    assert daemon.state == Watching()
    for _ in range(3):
        daemon.wakes(10)
        assert [type(e) for e in daemon.asks] == [Unguard]
        daemon.answered(Unguard, FAILED)
    daemon.restarted()
    daemon.sees(healthy(), streaming())
    daemon.answered(Unguard, Unguarded(WORDS))
    assert (daemon.asks, daemon.machine.jobs) == ((), {})


def test_unguard_reply_for_earlier_epoch_is_ignored():
    daemon = with_job(Job.OWED_UNGUARD)
    daemon.happens(Replied(daemon.machine.visit, Unguard(PG1, Epoch(2)), Unguarded(WORDS)))
    assert daemon.machine.jobs[PG1].job is Job.OWED_UNGUARD


@pytest.mark.parametrize("job", [Job.OWED_UNGUARD, Job.OWED_THAW, Job.QUARANTINED])
def test_jobs_are_not_run_in_observe_mode(job):
    daemon = with_job(job, mode=Mode.OBSERVE)
    daemon.machine = replace(daemon.machine, saved={PG2: OWN})
    daemon.sees(healthy(), streaming())
    assert daemon.last is not None
    assert daemon.last.effects == ()


def test_old_primary_is_fenced_every_time_it_returns_writable():
    daemon = failed_over().answered(Thaw, Thawed(WORDS))
    attempts = set()
    for _ in range(3):
        daemon.sees(healthy(), NEW_PRIMARY)
        asked = daemon.asked(Fence)
        assert [(e.node, e.mode, e.epoch) for e in asked] == [
            (PG1, StopMode.FAST, daemon.machine.epoch)
        ]
        attempts.add(asked[0].attempt)
        daemon.fenced(node=PG1)
        assert not daemon.asked(Fence)
        daemon.sees(dead(), NEW_PRIMARY, after=10)
        assert daemon.state == Watching()
    assert len(attempts) == 3


def test_second_writer_that_was_never_fenced_is_not_touched():
    daemon = watching().sees(healthy(), healthy(timeline=2))
    assert daemon.asks == ()


def test_job_is_cleared_when_node_streams_from_new_primary():
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    daemon.answered(PreparePrimary, PrimaryPrepared(WORDS)).sees(gone(), SENDS, FOLLOWS)
    assert set(daemon.machine.jobs) == {PG1}
    assert daemon.machine.saved == {}
    daemon.sees(FOLLOWS, NEW_PRIMARY, FOLLOWS)
    assert daemon.machine.jobs == {}


def test_old_primary_streaming_from_standby_keeps_its_job():
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    daemon.answered(PreparePrimary, PrimaryPrepared(WORDS)).sees(gone(), SENDS, FOLLOWS)
    daemon.sees(streaming(timeline=2, upstream=HOSTS[PG3]), NEW_PRIMARY, FOLLOWS)
    assert set(daemon.machine.jobs) == {PG1}


def test_view_from_before_failover_does_not_complete_repoint():
    daemon = three_failed_over().sees(gone(), NEW_PRIMARY, streaming())
    assert daemon.machine.jobs[PG3].job is Job.REPOINTING


def test_detached_standby_is_not_thawed_when_later_failover_reverts():
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    stands = cut_off(timeline=1)
    for _ in range(3):
        daemon.sees(gone(), NEW_PRIMARY, stands)
    daemon.at += 1000
    daemon.sees(gone(), dead(), stands).sees(gone(), dead(), stands)
    assert daemon.machine.saved == {PG3: OWN}
    assert not daemon.asked(Thaw)


def test_second_failover_does_not_end_quarantine():
    daemon = three_failed_over().answered(Thaw, Thawed(WORDS))
    first = daemon.machine.epoch
    for _ in range(3):
        daemon.sees(held_down, SENDS, FOLLOWS)
    ended = cut_off(timeline=2)
    daemon.sees(held_down, dead(), ended, after=1000).sees(held_down, dead(), ended)
    assert isinstance(daemon.state, Fencing)
    assert daemon.machine.epoch > first
    assert [effect.node for effect in daemon.asked(ReadSettings)] == [PG3]
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED


def test_switching_to_observe_mode_suspends_pending_jobs():
    daemon = failed_over()
    assert daemon.asks
    daemon.policy = replace(PAIR, mode=Mode.OBSERVE)
    assert daemon.asks == ()


def test_custom_slot_is_remembered_while_its_standby_is_detached_or_down():
    daemon = watching().sees(healthy(), streaming(primary_slot_name="second"))
    daemon.sees(healthy(), streaming(primary_slot_name="failoverd_frozen_1"))
    daemon.sees(healthy(), dead())
    assert daemon.machine.memory.custom_slots == {PG2: "second"}
    daemon.sees(healthy(), streaming(primary_slot_name="pg2"))
    assert not daemon.machine.memory.custom_slots
