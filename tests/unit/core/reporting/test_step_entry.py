"""Which steps are journaled, and the text of their entries."""

from dataclasses import replace

from failoverd.core.facts.evidence import Evidence
from failoverd.core.policy import Mode
from failoverd.core.reporting import changes
from failoverd.core.reporting.journal_entry import EntryKind, IncidentOutcome
from failoverd.core.reporting.message import Message
from failoverd.core.reporting.sentences import state_sentence
from failoverd.core.state.effects import Fence
from failoverd.core.state.events import (
    DeadlinePassed,
    OperatorFailover,
    OperatorPause,
    OperatorResume,
    Replied,
    Trigger,
)
from failoverd.core.state.results import EffectFailed, StillAlive
from failoverd.core.state.states import StateName, name_of
from failoverd.core.wanted_effects import effects_of_state
from tests.support.scripted_failover import PG1, PG2, POLICY, Story, dead, failover, well


def outcomes(story):
    return [e.outcome for e in story.entries if e.outcome is not None]


def test_failover_is_journaled_step_by_step():
    text = " | ".join(entry.sentence for entry in failover().entries)
    for sentence in (
        "pg1 has crashed (connection refused).",
        "Failing over: fencing pg1.",
        "Fenced pg1: no process of its data directory is left",
        "pg2 has WAL up to 0/3000148. pg2 can take over.",
        "Promoting pg2. The amount of data lost is unknown.",
        "pg2 is now the primary, on timeline 2.",
        "pg2 is the primary, on timeline 2.",
    ):
        assert sentence in text


def test_entry_includes_command_that_was_run():
    proved = next(entry for entry in failover().entries if entry.answer == "Fenced")
    assert proved.runs[0].command.startswith("kill -0 70")


def test_failover_has_one_final_entry_with_loss():
    story = failover()
    assert outcomes(story) == [IncidentOutcome.SUCCEEDED]
    (end,) = [entry for entry in story.entries if entry.outcome is not None]
    assert end.loss is not None
    assert end.server_log[1].endswith("timeline ID: 2")


def test_election_is_journaled():
    (election,) = [e.election for e in failover().entries if e.election is not None]
    assert election.candidate == PG2


def test_primary_found_alive_cancels_failover():
    story = Story().all_well().primary_dies().answers(StillAlive)
    assert outcomes(story) == [IncidentOutcome.CANCELLED]
    assert story.entries[-1].sentence.endswith("pg1 is still the primary. All changes were undone.")


def test_revert_reason_appears_once():
    story = Story().all_well().primary_dies().answers(StillAlive)
    sentence = next(e.sentence for e in story.entries if e.to_state is StateName.REVERTING)
    assert sentence.count("a postmaster runs on pg1") == 1


def test_failover_without_candidate_is_journaled_as_refused():
    story = Story().all_well()
    for _ in range(2):
        story.rounds += 1
        story.at += 0.25
        lost = replace(well(PG2, story.rounds, story.at), server=None)
        story.sees(dead(PG1, story.rounds, story.at), lost)
    assert name_of(story.machine.state) is StateName.BLOCKED
    assert outcomes(story) == [IncidentOutcome.REFUSED]
    assert story.entries[-1].sentence.startswith("Blocked: pg1 has crashed; no standby can")


def read_only(story):
    story.rounds += 1
    story.at += 1
    primary = well(PG1, story.rounds, story.at)
    read_only_primary = replace(primary, server=replace(primary.server, read_only=True))
    return story.sees(read_only_primary, well(PG2, story.rounds, story.at))


def test_diagnosis_change_is_journaled_once_with_observations():
    story = Story().all_well()
    read_only(story)
    entry = story.entries[-1]
    assert entry.kind is EntryKind.DIAGNOSIS
    assert entry.diagnosis == "read_only"
    assert entry.sentence == "pg1 is up, but set to read-only."
    assert any(line.startswith("pg1: accepts writes on timeline 1") for line in entry.observations)
    assert any(line.startswith("pg2: standby, received up to") for line in entry.observations)
    assert all("s earlier" in line for line in entry.observations)
    count = len(story.entries)
    read_only(story)
    assert len(story.entries) == count


def test_observe_mode_journals_intended_failover_once():
    story = Story(policy=replace(POLICY, mode=Mode.OBSERVE)).all_well().primary_dies()
    would = "failoverd would fail over from pg1 to pg2"
    assert would in state_sentence(story.machine)
    assert would not in state_sentence(story.stumbles().machine), "nothing calls for it now"
    assert would in state_sentence(story.primary_dies().machine)
    observed = [entry for entry in story.entries if entry.outcome is IncidentOutcome.OBSERVED]
    assert len(observed) == 1
    assert "failoverd would fail over from pg1 to pg2, but failover.mode" in observed[0].sentence
    assert observed[0].observations
    assert story.machine.epoch == 0


def test_uneventful_round_is_not_journaled():
    story = Story().all_well(3)
    before = len(story.entries)
    story.all_well(10)
    assert len(story.entries) == before


def test_uneventful_deadline_is_not_journaled():
    story = Story().all_well()
    before = len(story.entries)
    story.happens(DeadlinePassed())
    assert len(story.entries) == before


def test_command_entry_names_operator_and_request():
    story = Story().all_well()
    story.happens(OperatorFailover(Trigger.SWITCHOVER, "alice", to=PG2, accept_loss_bytes=4096))
    entry = story.entries[-1]
    assert entry.trigger is Trigger.SWITCHOVER
    assert entry.sentence.startswith("alice requested a switchover to pg2, with --accept-loss 4kB.")


def test_pause_and_resume_are_journaled_as_commands():
    story = Story().all_well()
    story.happens(OperatorPause("bob"))
    story.happens(OperatorResume("bob"))
    paused, resumed = story.entries[-2:]
    assert paused.sentence.startswith("bob requested a pause. Paused:")
    assert (paused.trigger, resumed.trigger) == (Trigger.COMMAND, Trigger.COMMAND)


def test_failed_fence_entry_includes_advice():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    assert isinstance(fence, Fence)
    failed = EffectFailed("timed_out", Evidence("no answer from pg1"), "power off pg1")
    story.happens(Replied(story.machine.visit, fence, failed))
    entry = story.entries[-1]
    assert entry.kind is EntryKind.TRANSITION
    assert (
        "Blocked: pg1 has crashed; no answer from pg1. To do: power off pg1."
        " Promote pg2: failoverd confirm-fenced pg1"
    ) in entry.sentence


def test_late_reply_is_journaled_without_changing_state():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    story.happens(Replied(story.machine.visit - 1, fence, StillAlive(Evidence("alive"))))
    assert story.entries[-1].kind is EntryKind.REPLY
    assert name_of(story.machine.state) is StateName.FENCING


def test_every_failover_state_has_a_sentence():
    for _, _, after, _, _ in failover().steps:
        assert state_sentence(after).endswith(".")


def test_undone_failover_is_journaled_as_reverted():
    story = Story().all_well().primary_dies()
    story.answers(EffectFailed)
    for _ in range(4):
        story.answers(EffectFailed)
    assert outcomes(story) == [IncidentOutcome.REVERTED]
    assert name_of(story.machine.state) is StateName.BLOCKED


def test_command_without_effect_is_journaled():
    story = Story().all_well()
    story.happens(OperatorResume("bob"))
    assert story.entries[-1].kind is EntryKind.COMMAND
    assert story.entries[-1].outcome is None


def test_split_brain_is_not_journaled_as_refused_failover():
    story = Story().all_well()
    writable = replace(well(PG1, 9, story.at), name=PG2)
    for number in range(9, 12):
        story.at += 1
        other = replace(writable, round=number)
        story.sees(well(PG1, number, story.at), other)
    assert name_of(story.machine.state) is StateName.BLOCKED
    assert outcomes(story) == []


def test_blocking_failure_appears_once():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine, story.policy)
    failed = EffectFailed(
        "timed_out", Evidence("no answer from pg1"), "failoverd confirm-fenced pg1"
    )
    story.happens(Replied(story.machine.visit, fence, failed))
    assert story.entries[-1].sentence.count("no answer from pg1") == 1


def test_revert_entry_omits_event_text_regardless_of_wording(monkeypatch):
    monkeypatch.setattr(changes, "event_message", lambda *_: Message("it runs after all"))
    story = Story().all_well().primary_dies().answers(StillAlive)
    reverting = next(entry for entry in story.entries if entry.to_state is StateName.REVERTING)
    assert "it runs after all" not in reverting.sentence
