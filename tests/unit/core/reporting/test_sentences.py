"""The text that describes each reply, command and state."""

from __future__ import annotations

from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import Diagnosis
from failoverd.core.facts.cluster import (
    ClusterView,
    ControlState,
    Epoch,
    Evidence,
    FenceProof,
    HostReport,
    Instant,
    Look,
    Lsn,
    NodeReport,
    Outcome,
    ProofKind,
    SavedSettings,
    Timeline,
    WalLoss,
)
from failoverd.core.reporting.sentences import (
    event_text,
    learnt_text,
    observation_lines,
    state_change_text,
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
from tests.support.scripted_failover import (
    PG1,
    PG2,
    SAVED,
    Story,
    dead,
    failover,
    host,
    look,
    server,
    well,
)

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
            "Could not give pg2 its own settings back: it hangs.",
        ),
        (OperatorFailover(Trigger.COMMAND, "alice"), "alice asked for a failover."),
        (
            OperatorAcknowledges("alice"),
            "alice has seen the last failover: another one may follow at once.",
        ),
    ],
)
def test_what_was_heard_is_said_as_a_sentence(event, sentence):
    assert event_text(event).startswith(sentence)


def test_commits_that_wait_are_part_of_the_confirmation():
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
def test_a_state_can_be_entered_and_stood_in(state):
    before = Story().all_well().machine
    after = replace(before, state=state)
    for said in (state_change_text(before, after, None), state_sentence(after)):
        assert said.endswith(".")
        assert not said.endswith("..")


def test_a_primary_that_is_well_again_says_what_it_was_suspected_of():
    well = Story().all_well().machine
    suspect = replace(well, state=Suspect(Diagnosis.UNREACHABLE, AT, AT))
    assert state_change_text(suspect, well, None) == "pg1 is well again."


def test_a_primary_that_could_not_be_started_again_is_not_said_to_be_as_before():
    well = Story().all_well().machine
    back = Reverting(PG1, restart=True, then=None, why="me asked to unfence pg1", retry_at=AT)
    said = state_change_text(replace(well, state=back), well, None)
    assert said == (
        "pg1 could not be started again. To do: see in its log why it does not start, then:"
        " failoverd unfence pg1"
    )
    given_back = replace(well, state=replace(back, guard_owed=False))
    assert "everything was taken back" in state_change_text(given_back, well, None)


def test_what_is_still_to_be_taken_back_is_named_where_its_host_was_away():
    well = Story().all_well().machine
    back = Reverting(PG1, restart=False, then=None, why="it is well", retry_at=AT)
    owed = replace(
        well, jobs={PG1: NodeJob(Job.OWED_UNGUARD, Epoch(1))}, saved={PG2: SavedSettings(())}
    )
    assert state_change_text(replace(well, state=back), owed, None) == (
        "pg1 is the primary as before. pg1 and pg2 get their own settings back as soon as"
        " that works."
    )


def test_watching_nobody_is_said():
    machine = failover().machine
    nobody = replace(machine, memory=replace(machine.memory, primary=None))
    assert state_sentence(nobody) == "It is not known yet which server is the primary."


def test_what_was_learnt_is_named():
    assert learnt_text(["promise"]) == "Noted: what synchronous replication promises."
    assert learnt_text(["a_field_of_later"]) == "Noted: a_field_of_later."
    assert learnt_text([]) == "Nothing has changed."


def test_one_more_standby_that_stands_still_is_no_new_election():
    before = replace(Story().all_well().machine, state=Electing(PROOF, (PG2,)))
    after = replace(before, state=Electing(PROOF, (PG2,), failed={PG2: "it hangs"}))
    assert state_change_text(before, after, None) == ""


# Observations: the result and age of each probe.


def said(report, at=10.0):
    return observation_lines(ClusterView({report.name: report}), Instant(at))


def test_each_look_has_its_own_age():
    report = replace(dead(PG1, 1, 9.0), held=look(Outcome.LOST, 4.0))
    lines = said(report)
    assert lines[0] == "pg1: the open session: lost, 5.99 s before"
    assert lines[1] == "pg1: a new connection: refused (Connection refused), 0.99 s before"


def test_what_was_not_tried_is_not_told():
    assert said(NodeReport(PG1)) == ()


def test_a_primary_says_where_it_writes():
    report = NodeReport(PG1, server=server(9.0, in_recovery=False, lsn=0x3000148))
    assert said(report) == ("pg1: takes writes on timeline 1, at 0/3000148, 1.00 s before",)


def test_a_standby_says_from_whom_it_receives():
    assert any(
        "streaming from 192.0.2.11:5432, 1.00 s before" in one for one in said(well(PG2, 1, 9.0))
    )


def test_a_standby_that_may_not_say_it_is_not_taken_for_one_that_receives_nothing():
    facts = replace(server(9.0, in_recovery=True, lsn=1), receiver=None, receiver_readable=False)
    (line,) = said(NodeReport(PG2, server=facts))
    assert "does not say from whom it receives (failoverd's role lacks pg_monitor)" in line


def test_a_host_that_does_not_answer_says_how():
    silent = HostReport(look(Outcome.TIMED_OUT, 9.0, "no banner\nin 1 s"))
    (line,) = said(NodeReport(PG1, host=silent))
    assert line == "pg1: its host: timed out (no banner in 1 s), 0.99 s before"


def test_a_host_says_what_runs_there():
    (line,) = said(NodeReport(PG1, host=host(9.0, running=True)))
    assert line.startswith("pg1: its host: 2 processes of the data directory, listens, the control")


def test_a_round_that_we_spoilt_ourselves_says_so():
    report = replace(NodeReport(PG1), held=Look(Outcome.TIMED_OUT), our_fault=True)
    assert said(report)[-1] == "pg1: failoverd was held up itself, so this look proves nothing"


def test_a_look_is_never_from_the_future():
    assert "0.00 s before" in said(NodeReport(PG1, held=look(Outcome.OK, 50.0)))[0]
