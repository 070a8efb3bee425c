"""The text that describes each reply, command and state."""

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import ControlState
from failoverd.core.facts.dead_man import FIRED
from failoverd.core.facts.evidence import Evidence, FenceProof, ProofKind, SavedSettings, WalLoss
from failoverd.core.facts.values import Epoch, Instant, Lsn, Timeline
from failoverd.core.reporting.event_sentences import event_text
from failoverd.core.reporting.sentences import (
    diagnosis_message,
    state_change_message,
    state_sentence,
)
from failoverd.core.state.effects import Redirect, Salvage, StopMode, Thaw, Unfence
from failoverd.core.state.events import OperatorAcknowledges, OperatorFailover, Replied, Trigger
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import Confirmed, EffectFailed, Redirected, Salvaged, Unfenced
from failoverd.core.state.states import (
    Blocked,
    BlockReason,
    Confirming,
    Electing,
    Fencing,
    Incident,
    Paused,
    Promoting,
    Reverting,
    Salvaging,
    Settling,
    Starting,
    Suspect,
    Watching,
)
from tests.support.builders import gone
from tests.support.scripted_failover import PG1, PG2, SAVED, Story, failover
from tests.support.unattended import detached_standby, down_primary, healthy_cluster

DONE = Evidence("it was done")
LOSS = WalLoss(0, True, "nothing")
INCIDENT = Incident(Epoch(3), Trigger.AUTOMATIC, Diagnosis.CRASHED)
PROOF = FenceProof(
    ProofKind.STOPPED, PG1, Epoch(3), Instant(1.0), ControlState.IN_PRODUCTION, None, DONE
)
AT = Instant(1.0)
CONFIRMED = Confirmed(Timeline(2), Lsn(5), True, (), "", DONE)


@pytest.mark.parametrize(
    ("event", "sentence"),
    [
        (Replied(1, Salvage(PG1, PG2), Salvaged(LOSS, DONE)), "it was done"),
        (Replied(1, Redirect(PG2), Redirected(DONE)), "it was done."),
        (Replied(1, Unfence(PG1, Epoch(3)), Unfenced(DONE)), "it was done."),
        (
            Replied(1, Thaw(PG2, Epoch(3), SAVED), EffectFailed("no", Evidence("it hangs"))),
            "Could not restore the replication settings of pg2: it hangs.",
        ),
        (OperatorFailover(Trigger.COMMAND, "alice"), "alice requested a failover."),
        (
            OperatorAcknowledges("alice"),
            "alice acknowledged the last failover, which ends the cooldown.",
        ),
    ],
)
def test_event_is_described_as_sentence(event, sentence):
    assert event_text(event).startswith(sentence)


def test_confirmation_mentions_waiting_commits():
    event = Replied(1, Redirect(PG2), CONFIRMED)
    assert event_text(event).endswith("Commits wait for a synchronous standby.")


STATES = [
    Starting(),
    Starting(resuming=True),
    Watching(),
    Suspect(Diagnosis.HUNG, AT, AT),
    Fencing(INCIDENT, PG1, StopMode.IMMEDIATE, (PG2,), "pg1 is hung"),
    Electing(PROOF, (PG2,)),
    Electing(PROOF, ()),
    Salvaging(PROOF, PG2, Lsn(5), LOSS),
    Promoting(PROOF, PG2, Lsn(5), LOSS),
    Confirming(PROOF, PG2, LOSS),
    Settling(PG2, CONFIRMED),
    Reverting(PG1, restart=True, then=None, why="nobody can take over"),
    Reverting(PG1, restart=False, then=None, why="it lives"),
    Reverting(PG1, restart=False, then=None, why="it lives", guard_owed=False),
    Paused("alice"),
    Blocked(BlockReason.COOLDOWN, "too soon", AT, AT, "failoverd ack"),
    Blocked(BlockReason.DEMOTED, "somebody acted", AT, AT),
]


@pytest.mark.parametrize("state", STATES, ids=lambda state: type(state).__name__)
def test_every_state_has_entry_and_status_sentences(state):
    before = Story().all_well().machine
    after = replace(before, state=state)
    for sentence in (str(state_change_message(before, after, None)), state_sentence(after)):
        assert sentence.endswith(".")
        assert not sentence.endswith("..")


def test_recovery_from_suspicion_is_announced():
    well = Story().all_well().machine
    suspect = replace(well, state=Suspect(Diagnosis.UNREACHABLE, AT, AT))
    assert str(state_change_message(suspect, well, None)) == "pg1 has recovered."


def test_failed_restart_of_primary_is_not_reported_as_reverted():
    well = Story().all_well().machine
    reverting = Reverting(PG1, restart=True, then=None, why="me asked to unfence pg1", retry_at=AT)
    message = str(state_change_message(replace(well, state=reverting), well, None))
    assert message == (
        "pg1 could not be started again. To do: check the primary's server log for the cause, then:"
        " failoverd unfence pg1"
    )
    restarted = replace(well, state=replace(reverting, guard_owed=False))
    assert "All changes were undone" in str(state_change_message(restarted, well, None))


def test_incomplete_revert_names_nodes_with_pending_work():
    well = Story().all_well().machine
    reverting = Reverting(PG1, restart=False, then=None, why="it is well", retry_at=AT)
    pending = replace(
        well, jobs={PG1: NodeJob(Job.OWED_UNGUARD, Epoch(1))}, saved={PG2: SavedSettings(())}
    )
    assert str(state_change_message(replace(well, state=reverting), pending, None)) == (
        "pg1 is still the primary. The settings of pg1 and pg2 will be restored as soon as"
        " possible."
    )


def test_unknown_primary_is_reported():
    machine = failover().machine
    nobody = replace(machine, memory=replace(machine.memory, primary=None))
    assert state_sentence(nobody) == "The primary is not known yet."


def test_additional_freeze_result_is_not_announced_as_new_election():
    before = replace(Story().all_well().machine, state=Electing(PROOF, (PG2,)))
    after = replace(before, state=Electing(PROOF, (PG2,), failed={PG2: "it hangs"}))
    assert str(state_change_message(before, after, None)) == ""


@pytest.mark.parametrize(
    ("facts", "sentence"),
    [
        ({}, "pg1 has crashed"),
        ({"dead_man": FIRED}, "pg1 was stopped by its dead-man switch."),
        ({"control": ControlState.IN_ARCHIVE_RECOVERY}, "pg1 is down, and last ran as a standby."),
    ],
)
def test_only_a_primary_that_crashed_is_said_to_have_crashed(facts, sentence):
    cluster = healthy_cluster().sees(down_primary(**facts), detached_standby())
    assert str(diagnosis_message(cluster.machine)).startswith(sentence)


def test_block_by_unseen_writes_says_that_the_switch_was_not_armed():
    cluster = healthy_cluster()
    cluster.machine = replace(cluster.machine, dead_man=None)
    cluster.sees(gone(), detached_standby(), after=20).loses_primary_host()
    assert "because the dead-man switch was not armed" in cluster.state.why
