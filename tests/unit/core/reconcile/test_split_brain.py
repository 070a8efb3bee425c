"""Split brain: detection, alerting, counting diverged commits, and when a node is fenced."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ClusterView, ControlState, Guard
from failoverd.core.facts.values import Timeline
from failoverd.core.policy import Mode, OnSplitBrain
from failoverd.core.reconcile.split_brain import split_brain_text, timeline_of
from failoverd.core.reporting.step_incident import incident_of_step
from failoverd.core.state.effects import Fence, MeasureDivergence, StopMode
from failoverd.core.state.events import (
    Observed,
    OperatorAdopts,
    OperatorFences,
    OperatorPause,
    Replied,
)
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.rebuild import RebuildRequest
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
    measured = divergence(node=asked.node, against=asked.against, **changes)
    return daemon.happens(Replied(daemon.machine.visit, asked, DivergenceMeasured(measured, WORDS)))


def test_writers_never_seen_at_same_time_are_not_split_brain():
    daemon = watching()
    old = healthy()(PG1, daemon.at + 1.0)
    daemon.at += 2.0
    # pg1 was stopped and pg2 promoted by hand. The probe of pg1 predates both.
    daemon.happens(Observed(ClusterView({PG1: old, PG2: NEW(PG2, daemon.at)})))
    assert daemon.machine.diagnosis is not Diagnosis.SPLIT_BRAIN
    assert daemon.state == Watching()
    daemon.sees(dead(), NEW)
    assert daemon.machine.diagnosis is not Diagnosis.SPLIT_BRAIN


def test_split_brain_is_detected_once_first_writer_is_seen_again():
    daemon = watching()
    old = healthy()(PG1, daemon.at + 1.0)
    daemon.at += 1.5
    stranger = NEW(PG2, daemon.at)
    daemon.happens(Observed(ClusterView({PG1: old, PG2: stranger})))
    daemon.at += 0.5
    daemon.happens(Observed(ClusterView({PG1: healthy()(PG1, daemon.at), PG2: stranger})))
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.reason is BlockReason.SPLIT_BRAIN
    assert "pg1 (timeline 1) and pg2 (timeline 2) are accepting writes" in daemon.state.why


def test_advice_keeps_the_confirmed_primary_and_names_the_alternative():
    advice = watching().sees(healthy(), NEW).state.advice
    assert advice.startswith("failoverd fence pg2   # ")
    assert advice.endswith("to keep pg2 instead: failoverd adopt pg2 && failoverd fence pg1")


def test_advice_keeps_the_later_timeline_if_the_primary_was_never_seen_healthy():
    machine = watching().sees(healthy(), NEW).machine
    machine = replace(machine, memory=replace(machine.memory, seen_healthy=False))
    assert split_brain_text(machine)[1].startswith("failoverd adopt pg2 && failoverd fence pg1 ")


def test_each_split_brain_gets_its_own_epoch():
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


def test_neither_writer_is_fenced_on_timeline_id_alone():
    """Rule 9: the timeline ID alone never justifies fencing a primary."""
    daemon = watching(FENCES)
    for _ in range(5):
        daemon.sees(healthy(), NEW)
        assert fences(daemon) == []
    assert isinstance(daemon.state, Blocked)


def test_superseded_node_is_remembered_but_not_fenced_with_alert_policy():
    daemon = isolated()
    assert daemon.machine.jobs[PG1].job is Job.SUPERSEDED
    daemon.restarted()
    for _ in range(3):
        daemon.sees(healthy(), NEW)
        assert fences(daemon) == []
    assert isinstance(daemon.state, Blocked)
    assert daemon.state.advice == "failoverd fence pg1"


def test_superseded_node_is_fenced_with_fence_policy():
    """Rule 9: a primary may be fenced if the journal records it as superseded."""
    daemon = isolated(FENCES).sees(healthy(), NEW)
    (asked,) = fences(daemon)
    assert (asked.node, asked.mode, asked.epoch) == (PG1, StopMode.FAST, daemon.machine.split_brain)
    daemon.answered(Fence, Fenced(proof(daemon.at, node=PG1, epoch=daemon.machine.epoch)))
    assert daemon.machine.jobs[PG1].job is Job.QUARANTINED
    assert daemon.machine.memory.primary == PG2


@pytest.mark.parametrize("mode", [Mode.MANUAL, Mode.OBSERVE])
def test_split_brain_is_fenced_only_in_automatic_mode(mode):
    daemon = isolated(replace(FENCES, mode=mode)).sees(healthy(), NEW).sees(healthy(), NEW)
    assert fences(daemon) == []


def test_split_brain_is_not_fenced_while_paused():
    daemon = isolated(FENCES).told(OperatorPause("me")).sees(healthy(), NEW)
    assert isinstance(daemon.state, Paused)
    assert fences(daemon) == []
    assert daemon.machine.jobs[PG1].job is Job.SUPERSEDED


def test_superseded_node_promoted_again_is_not_fenced():
    daemon = isolated(FENCES)
    for _ in range(3):
        daemon.sees(healthy(timeline=3), NEW)
        assert fences(daemon) == []


def test_superseded_node_is_not_fenced_unless_primary_is_writable():
    daemon = isolated(FENCES)
    for _ in range(3):
        daemon.sees(healthy(), dead())
        assert fences(daemon) == []


def test_adopt_marks_previous_primary_superseded():
    daemon = watching(FENCES).sees(healthy(), NEW).told(OperatorAdopts("me", PG2))
    assert daemon.machine.jobs[PG1].job is Job.SUPERSEDED
    assert daemon.machine.jobs[PG1].timeline == Timeline(1)
    daemon.sees(healthy(), NEW)
    assert [e.node for e in fences(daemon)] == [PG1]


def test_adopting_the_other_side_and_fencing_belong_to_the_same_split_brain():
    daemon = watching().sees(healthy(), NEW)
    number, earlier = daemon.machine.split_brain, daemon.machine.view
    daemon.wakes(0.1).told(OperatorAdopts("me", PG2))
    daemon.happens(Observed(earlier))  # Neither node has been probed again.
    assert daemon.machine.split_brain == number > 0
    assert daemon.told(OperatorFences("me", PG1)).machine.jobs[PG1].epoch == number


def test_readopted_node_is_no_longer_superseded():
    daemon = isolated(FENCES).sees(gone(), NEW)
    daemon.policy = PAIR
    daemon.sees(healthy(), NEW).told(OperatorAdopts("me", PG1))
    assert PG1 not in daemon.machine.jobs
    assert daemon.machine.jobs[PG2].job is Job.SUPERSEDED


def test_node_streaming_from_new_primary_is_no_longer_superseded():
    daemon = isolated()
    daemon.sees(streaming(upstream="192.0.2.12", timeline=2), NEW)
    assert daemon.machine.jobs == {}


def test_divergence_is_measured_at_start_and_end_of_split_brain():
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


def test_node_promoted_beside_the_confirmed_primary_is_measured_against_it():
    daemon = watching().sees(healthy(), NEW)
    (asked,) = counts(daemon)
    assert (asked.node, asked.against) == (PG2, PG1)


def test_divergence_is_measured_in_observe_mode():
    daemon = watching(replace(PAIR, mode=Mode.OBSERVE)).sees(healthy(), NEW)
    assert [e.node for e in counts(daemon)] == [PG2]


def test_divergence_is_not_measured_on_unreachable_host():
    daemon = isolated().sees(gone(), NEW)
    assert counts(daemon) == []


def test_failed_divergence_measurement_is_retried_with_backoff():
    daemon = isolated().sees(healthy(), NEW)
    for seconds in (10, 20, 40):
        (asked,) = counts(daemon)
        daemon.happens(Replied(daemon.machine.visit, asked, FAILED))
        daemon.sees(healthy(), NEW, after=seconds - 0.5)
        assert counts(daemon) == []
        daemon.sees(healthy(), NEW, after=0.6)
    assert len(counts(daemon)) == 1


def test_divergence_is_recorded_under_incident_that_fenced_node():
    daemon = isolated(FENCES).sees(healthy(), NEW)
    number = daemon.machine.split_brain
    daemon.answered(Fence, Fenced(proof(daemon.at, node=PG1, epoch=daemon.machine.epoch)))
    before = daemon.machine
    asked = MeasureDivergence(PG1, PG2, Timeline(1), Timeline(2))
    event = Replied(before.visit, asked, DivergenceMeasured(divergence(), WORDS))
    assert incident_of_step(before, event, daemon.happens(event).machine) == number


def test_guarded_old_primary_is_measured_only_once():
    daemon = isolated()
    daemon.sees(dead(guard=Guard.OURS), NEW)
    counted(daemon, commits=2)
    daemon.sees(cut_off(), NEW)
    assert counts(daemon) == []


def test_rejoining_node_is_not_measured_on_its_new_timeline():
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


@pytest.mark.parametrize("begun", [False, True])
def test_rebuilt_node_is_measured_only_before_its_copy_has_begun(begun):
    """Its directory may then hold an older backup, whose timeline looks diverged."""
    daemon = isolated()
    job = NodeJob(Job.REJOINING, daemon.machine.epoch, begun=begun, rebuild=RebuildRequest(1))
    daemon.machine = daemon.machine.with_job(PG1, job)
    daemon.sees(dead(guard=Guard.OURS), NEW)
    assert bool(counts(daemon)) is not begun


def test_count_is_refreshed_while_the_stale_primary_writes():
    daemon = counted(watching().sees(healthy(), NEW), running=True)
    assert counts(daemon.sees(healthy(), NEW, after=5)) == []
    assert [count.node for count in counts(daemon.sees(healthy(), NEW, after=6))] == [PG2]


def test_wal_that_a_stopped_standby_received_is_not_counted_as_its_own():
    stopped = dead(ControlState.SHUT_DOWN_IN_RECOVERY, timeline=2)
    assert counts(isolated().sees(stopped, NEW)) == []
    assert counts(isolated().sees(dead(timeline=2), NEW)) != []


def test_standby_is_measured_on_the_timeline_that_it_received_despite_its_control_file():
    machine = watching().sees(healthy(), dead(ControlState.IN_ARCHIVE_RECOVERY)).machine
    memory = replace(machine.memory, standby_timelines={PG2: Timeline(4)})
    assert timeline_of(replace(machine, memory=memory), PG2) == 4
