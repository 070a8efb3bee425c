"""Split brain: detection, alerting, counting diverged commits, and when a node is fenced."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ClusterView, Guard, Timeline
from failoverd.core.policy import Mode, OnSplitBrain
from failoverd.core.reporting.journal_entry import incident_of_step
from failoverd.core.state.effects import Fence, MeasureDivergence, StopMode
from failoverd.core.state.events import Observed, OperatorAdopts, OperatorPause, Replied
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import DivergenceMeasured, Fenced
from failoverd.core.state.states import Blocked, BlockReason, Paused, Watching
from tests.support.builders import (
    FAILED,
    HOSTS,
    PAIR,
    PG1,
    PG2,
    WORDS,
    cut_off,
    dead,
    gone,
    healthy,
    proof,
    streaming,
    watching,
)
from tests.support.divergence import divergence
from tests.support.split_brain import NEW, counts, isolated

FENCES = replace(PAIR, on_split_brain=OnSplitBrain.FENCE)


def fences(daemon):
    assert daemon.last is not None
    return [e for e in daemon.last.effects if isinstance(e, Fence)]


def counted(daemon, **changes):
    (asked,) = counts(daemon)
    found = divergence(node=asked.node, against=asked.against, **changes)
    return daemon.happens(Replied(daemon.machine.visit, asked, DivergenceMeasured(found, WORDS)))


def test_two_that_were_never_seen_writing_at_one_moment_are_no_split_brain():
    daemon = watching()
    old = healthy()(PG1, daemon.at + 1.0)
    daemon.at += 2.0
    # pg1 was stopped and pg2 promoted by hand. The probe of pg1 predates both.
    daemon.happens(Observed(ClusterView({PG1: old, PG2: NEW(PG2, daemon.at)})))
    assert daemon.machine.diagnosis is not Diagnosis.SPLIT_BRAIN
    assert daemon.state == Watching()
    daemon.sees(dead(), NEW)
    assert daemon.machine.diagnosis is not Diagnosis.SPLIT_BRAIN


def test_the_next_look_at_the_first_shows_that_both_write():
    daemon = watching()
    old = healthy()(PG1, daemon.at + 1.0)
    daemon.at += 1.5
    stranger = NEW(PG2, daemon.at)
    daemon.happens(Observed(ClusterView({PG1: old, PG2: stranger})))
    daemon.at += 0.5
    daemon.happens(Observed(ClusterView({PG1: healthy()(PG1, daemon.at), PG2: stranger})))
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.SPLIT_BRAIN
    assert "pg1 (timeline 1) and pg2 (timeline 2) take writes" in daemon.state.why
    assert "failoverd adopt pg2 && failoverd fence pg1" in daemon.state.advice


def test_a_split_brain_has_a_number_of_its_own_until_it_is_over():
    daemon = watching()
    before = daemon.machine.epoch
    daemon.sees(healthy(), NEW)
    number = daemon.machine.split_brain
    assert number == daemon.machine.epoch == before + 1
    daemon.sees(healthy(), NEW).sees(healthy(), NEW)
    assert daemon.machine.split_brain == number
    daemon.sees(healthy(), dead())
    assert daemon.machine.split_brain == 0
    daemon.sees(healthy(), NEW)
    assert daemon.machine.split_brain == number + 1


def test_of_two_that_the_journal_knows_nothing_about_neither_is_fenced_by_its_timeline_number():
    """Rule 9."""
    daemon = watching(FENCES)
    for _ in range(5):
        daemon.sees(healthy(), NEW)
        assert fences(daemon) == []
    assert isinstance(daemon.state, Blocked)


def test_who_was_replaced_is_remembered_and_with_alert_not_touched():
    daemon = isolated()
    assert daemon.machine.jobs[PG1].job is Job.SUPERSEDED
    daemon.restarted()
    for _ in range(3):
        daemon.sees(healthy(), NEW)
        assert fences(daemon) == []
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.advice == "failoverd fence pg1"


def test_with_fence_whoever_the_journal_records_as_superseded_is_fenced():
    """Rule 9."""
    daemon = isolated(FENCES).sees(healthy(), NEW)
    (asked,) = fences(daemon)
    assert (asked.node, asked.mode, asked.epoch) == (PG1, StopMode.FAST, daemon.machine.split_brain)
    daemon.answered(Fence, Fenced(proof(daemon.at, node=PG1, epoch=daemon.machine.epoch)))
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED
    assert daemon.machine.memory.primary == PG2


@pytest.mark.parametrize("mode", [Mode.MANUAL, Mode.OBSERVE])
def test_only_automatic_mode_fences_by_itself(mode):
    daemon = isolated(replace(FENCES, mode=mode)).sees(healthy(), NEW).sees(healthy(), NEW)
    assert fences(daemon) == []


def test_paused_nothing_is_fenced():
    daemon = isolated(FENCES).told(OperatorPause("me")).sees(healthy(), NEW)
    assert isinstance(daemon.state, Paused)
    assert fences(daemon) == []
    assert daemon.machine.jobs[PG1].job is Job.SUPERSEDED


def test_who_was_promoted_anew_since_it_was_replaced_is_somebodys_act_and_not_fenced():
    daemon = isolated(FENCES)
    for _ in range(3):
        daemon.sees(healthy(timeline=3), NEW)
        assert fences(daemon) == []


def test_beside_a_primary_that_is_not_seen_writing_nobody_is_fenced():
    daemon = isolated(FENCES)
    for _ in range(3):
        daemon.sees(healthy(), dead())
        assert fences(daemon) == []


def test_what_an_operator_has_replaced_is_superseded_too():
    daemon = watching(FENCES).sees(healthy(), NEW).told(OperatorAdopts("me", PG2))
    assert daemon.machine.jobs[PG1].job is Job.SUPERSEDED
    assert daemon.machine.jobs[PG1].timeline == Timeline(1)
    daemon.sees(healthy(), NEW)
    assert [e.node for e in fences(daemon)] == [PG1]


def test_whoever_is_adopted_again_is_superseded_no_more():
    daemon = isolated(FENCES).sees(gone(), NEW)
    daemon.policy = PAIR
    daemon.sees(healthy(), NEW).told(OperatorAdopts("me", PG1))
    assert PG1 not in daemon.machine.jobs
    assert daemon.machine.jobs[PG2].job is Job.SUPERSEDED


def test_who_follows_the_new_primary_is_superseded_no_more():
    daemon = isolated()
    daemon.sees(streaming(upstream="192.0.2.12", timeline=2), NEW)
    assert daemon.machine.jobs == {}


def test_what_only_the_stale_one_has_is_counted_at_first_sight_and_again_when_it_is_over():
    daemon = isolated().sees(healthy(), NEW)
    (asked,) = counts(daemon)
    assert (asked.node, asked.against) == (PG1, PG2)
    assert (asked.timeline, asked.against_timeline) == (1, 2)
    counted(daemon, commits=3, running=True)
    for _ in range(3):
        daemon.sees(healthy(), NEW)
        assert counts(daemon) == []
    daemon.sees(dead(), NEW)
    counted(daemon, commits=9)
    assert daemon.machine.divergences[PG1].divergence.commits == 9
    for _ in range(3):
        daemon.sees(dead(), NEW)
        assert counts(daemon) == []
    assert daemon.machine.split_brain == 0


def test_where_the_journal_does_not_know_the_lower_timeline_is_counted_and_not_touched():
    daemon = watching().sees(healthy(), NEW)
    (asked,) = counts(daemon)
    assert (asked.node, asked.against) == (PG1, PG2)


def test_counting_is_done_in_observe_mode_too():
    daemon = watching(replace(PAIR, mode=Mode.OBSERVE)).sees(healthy(), NEW)
    assert [e.node for e in counts(daemon)] == [PG1]


def test_a_host_that_does_not_answer_is_not_asked_to_count():
    daemon = isolated().sees(gone(), NEW)
    assert counts(daemon) == []


def test_what_could_not_be_counted_is_tried_again_later_and_more_and_more_rarely():
    daemon = isolated().sees(healthy(), NEW)
    for seconds in (10, 20, 40):
        (asked,) = counts(daemon)
        daemon.happens(Replied(daemon.machine.visit, asked, FAILED))
        daemon.sees(healthy(), NEW, after=seconds - 0.5)
        assert counts(daemon) == []
        daemon.sees(healthy(), NEW, after=0.6)
    assert len(counts(daemon)) == 1


def test_a_count_of_a_failovers_old_primary_is_kept_under_that_failover():
    daemon = isolated(FENCES).sees(healthy(), NEW)
    number = daemon.machine.split_brain
    daemon.answered(Fence, Fenced(proof(daemon.at, node=PG1, epoch=daemon.machine.epoch)))
    before = daemon.machine
    asked = MeasureDivergence(PG1, PG2, Timeline(1), Timeline(2))
    event = Replied(before.visit, asked, DivergenceMeasured(divergence(), WORDS))
    assert incident_of_step(before, event, daemon.happens(event).machine) == number


def test_a_guarded_old_primary_started_again_takes_no_writes_and_is_counted_once():
    daemon = isolated()
    daemon.sees(dead(guard=Guard.OURS), NEW)
    counted(daemon, commits=2)
    daemon.sees(cut_off(), NEW)
    assert counts(daemon) == []


def test_what_has_begun_to_follow_is_not_counted_once_more_by_the_timeline_that_it_follows():
    """Otherwise the new primary's commits would count as diverged and force a full copy."""
    daemon = isolated()
    daemon.sees(dead(guard=Guard.OURS), NEW)
    assert len(counts(daemon)) == 1
    daemon.machine = daemon.machine.with_job(
        PG1, NodeJob(Job.REJOINING, daemon.machine.epoch, begun=True)
    )
    for follows in (cut_off(timeline=2), streaming(timeline=2, upstream=HOSTS[PG2])):
        daemon.sees(follows, NEW)
        assert [asked.timeline for asked in counts(daemon)] in ([], [1])
