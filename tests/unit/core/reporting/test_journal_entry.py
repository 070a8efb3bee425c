"""Which steps are journaled, and the text of their entries."""

from __future__ import annotations

from dataclasses import replace

from failoverd.core.facts.cluster import Epoch, Evidence, Instant
from failoverd.core.policy import Mode
from failoverd.core.reporting import journal_entry
from failoverd.core.reporting.journal_entry import EntryKind, IncidentOutcome, durable_change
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


def test_a_failover_is_told_step_by_step():
    told = " | ".join(entry.sentence for entry in failover().entries)
    for sentence in (
        "pg1 has crashed: its PostgreSQL processes are gone, and it was not shut down",
        "Failing over: making sure that pg1 is stopped.",
        "pg1 can't take writes any more: no process of its data directory is left",
        "pg2 has WAL up to 0/3000148. pg2 can take over.",
        "Promoting pg2. As far as is known, no data is lost.",
        "pg2 is the primary now, on timeline 2.",
        "pg2 is the primary, on timeline 2.",
    ):
        assert sentence in told


def test_every_entry_carries_the_command_that_was_run():
    proved = next(entry for entry in failover().entries if entry.answer == "Fenced")
    assert proved.runs[0].command.startswith("kill -0 70")


def test_a_failover_ends_once_and_with_what_was_lost():
    story = failover()
    assert outcomes(story) == [IncidentOutcome.SUCCEEDED]
    (end,) = [entry for entry in story.entries if entry.outcome is not None]
    assert end.loss is not None
    assert end.server_log[1].endswith("timeline ID: 2")


def test_the_election_is_kept_with_its_reasons():
    (election,) = [e.election for e in failover().entries if e.election is not None]
    assert election.candidate == PG2


def test_a_primary_that_turns_out_alive_is_a_cancelled_failover():
    story = Story().all_well().primary_dies().answers(StillAlive)
    assert outcomes(story) == [IncidentOutcome.CANCELLED]
    assert story.entries[-1].sentence.endswith(
        "pg1 is the primary as before: everything was taken back."
    )


def test_one_reason_is_not_told_twice():
    story = Story().all_well().primary_dies().answers(StillAlive)
    told = next(e.sentence for e in story.entries if e.to_state is StateName.REVERTING)
    assert told.count("a postmaster runs on pg1") == 1


def test_a_failover_that_nobody_can_take_over_is_refused_and_not_an_incident():
    story = Story().all_well()
    for _ in range(2):
        story.rounds += 1
        story.at += 0.25
        lost = replace(well(PG2, story.rounds, story.at), server=None)
        story.sees(dead(PG1, story.rounds, story.at), lost)
    assert name_of(story.machine.state) is StateName.BLOCKED
    assert outcomes(story) == [IncidentOutcome.REFUSED]
    assert story.entries[-1].sentence.startswith("Needs you: pg1 has crashed; no standby can")


def read_only(story):
    story.rounds += 1
    story.at += 1
    primary = well(PG1, story.rounds, story.at)
    set_so = replace(primary, server=replace(primary.server, read_only=True))
    return story.sees(set_so, well(PG2, story.rounds, story.at))


def test_a_change_of_diagnosis_is_told_with_what_each_vantage_point_said_and_when():
    story = Story().all_well()
    read_only(story)
    told = story.entries[-1]
    assert told.kind is EntryKind.DIAGNOSIS
    assert told.diagnosis == "read_only"
    assert told.sentence == "pg1 answers, and is set to read-only."
    assert any(line.startswith("pg1: takes writes on timeline 1") for line in told.observations)
    assert any(line.startswith("pg2: a standby that has received") for line in told.observations)
    assert all("s before" in line for line in told.observations)
    count = len(story.entries)
    read_only(story)
    assert len(story.entries) == count


def test_what_observe_mode_would_have_done_is_told_once_and_nothing_is_asked():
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


def test_a_quiet_round_leaves_nothing_behind():
    story = Story().all_well(3)
    before = len(story.entries)
    story.all_well(10)
    assert len(story.entries) == before


def test_a_deadline_that_changes_nothing_leaves_nothing_behind():
    story = Story().all_well()
    before = len(story.entries)
    story.happens(DeadlinePassed())
    assert len(story.entries) == before


def test_what_a_restart_forgets_is_no_durable_change():
    machine = Story().all_well().machine
    memory = replace(machine.memory, failed_rounds=2, last_alive_at=Instant(1.0))
    assert not durable_change(machine, replace(machine, memory=memory))


def test_what_a_restart_remembers_is_a_durable_change():
    machine = Story().all_well().machine
    memory = replace(machine.memory, highest_epoch=Epoch(9))
    assert durable_change(machine, replace(machine, memory=memory))


def test_an_operator_is_named_with_what_was_asked():
    story = Story().all_well()
    story.happens(OperatorFailover(Trigger.SWITCHOVER, "alice", to=PG2, accept_loss_bytes=4096))
    asked = story.entries[-1]
    assert asked.trigger is Trigger.SWITCHOVER
    assert asked.sentence.startswith(
        "alice asked for a switchover to pg2, and accepts that 4 kB of WAL may be lost."
    )


def test_pausing_and_resuming_are_commands():
    story = Story().all_well()
    story.happens(OperatorPause("bob"))
    story.happens(OperatorResume("bob"))
    paused, resumed = story.entries[-2:]
    assert paused.sentence.startswith("bob asked failoverd to pause. bob has paused failoverd")
    assert (paused.trigger, resumed.trigger) == (Trigger.COMMAND, Trigger.COMMAND)


def test_a_fence_that_failed_says_what_a_person_can_do():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine)
    assert isinstance(fence, Fence)
    failed = EffectFailed(
        "timed_out", Evidence("no answer from pg1"), "failoverd confirm-fenced pg1"
    )
    story.happens(Replied(story.machine.visit, fence, failed))
    told = story.entries[-1]
    assert told.kind is EntryKind.TRANSITION
    assert (
        "Needs you: pg1 has crashed; no answer from pg1. To do: failoverd confirm-fenced pg1"
        in told.sentence
    )


def test_an_answer_that_came_too_late_is_told_and_changes_nothing():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine)
    story.happens(Replied(story.machine.visit - 1, fence, StillAlive(Evidence("alive"))))
    assert story.entries[-1].kind is EntryKind.REPLY
    assert name_of(story.machine.state) is StateName.FENCING


def test_where_it_stands_can_be_said_in_every_state():
    for _, _, after, _, _ in failover().steps:
        assert state_sentence(after).endswith(".")


def test_a_failover_that_had_to_be_taken_back_is_reverted():
    story = Story().all_well().primary_dies()
    story.answers(EffectFailed)
    for _ in range(4):
        story.answers(EffectFailed)
    assert outcomes(story) == [IncidentOutcome.REVERTED]
    assert name_of(story.machine.state) is StateName.BLOCKED


def test_a_command_that_changes_nothing_is_noted_as_one():
    story = Story().all_well()
    story.happens(OperatorResume("bob"))
    assert story.entries[-1].kind is EntryKind.COMMAND
    assert story.entries[-1].outcome is None


def test_a_split_brain_is_no_refused_failover():
    story = Story().all_well()
    writable = replace(well(PG1, 9, story.at), name=PG2)
    for number in range(9, 12):
        story.at += 1
        other = replace(writable, round=number)
        story.sees(well(PG1, number, story.at), other)
    assert name_of(story.machine.state) is StateName.BLOCKED
    assert outcomes(story) == []


def test_a_failure_that_blocks_is_told_once():
    story = Story().all_well().primary_dies()
    fence, *_ = effects_of_state(story.machine)
    failed = EffectFailed(
        "timed_out", Evidence("no answer from pg1"), "failoverd confirm-fenced pg1"
    )
    story.happens(Replied(story.machine.visit, fence, failed))
    assert story.entries[-1].sentence.count("no answer from pg1") == 1


def test_what_made_it_go_back_is_told_once_whatever_the_words(monkeypatch):
    monkeypatch.setattr(journal_entry, "event_text", lambda _: "it runs after all")
    story = Story().all_well().primary_dies().answers(StillAlive)
    reverting = next(one for one in story.entries if one.to_state is StateName.REVERTING)
    assert "it runs after all" not in reverting.sentence
