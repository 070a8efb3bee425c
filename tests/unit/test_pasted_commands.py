"""No period follows a printed command, because an operator would paste it with the command."""

import re
from dataclasses import replace
from types import SimpleNamespace

import click
import pytest

from failoverd.cli import context, copy_progress, following, rebuild, rehearsal
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.evidence import Evidence
from failoverd.core.facts.values import Epoch, Instant
from failoverd.core.reporting.event_sentences import event_message
from failoverd.core.reporting.rolling_restart import step_text
from failoverd.core.reporting.step_report import report_step
from failoverd.core.state.effects import Rejoin, Repoint
from failoverd.core.state.events import DeadlinePassed, OperatorRejoins, Replied
from failoverd.core.state.jobs import Job, NodeJob
from failoverd.core.state.results import REJOIN_FAILED, EffectFailed
from failoverd.core.state.rolling_restart import RestartRequest, RollingRestart, RollingStep
from failoverd.core.state.states import Blocked, BlockReason
from failoverd.effects.attempt import NotDone
from failoverd.effects.rejoin import _host_failure
from failoverd.observability.status_document import status_document
from failoverd.observability.status_notes import node_notes
from failoverd.transport.host import HostAnswer
from tests.support.builders import PAIR, PG1, PG2, dead, healthy, watching

REJOIN = Rejoin(PG2, PG1, Epoch(0))
COMMAND = "failoverd rebuild pg2"
TEXT = f"pg2 has no data. To copy it: {COMMAND}"
"""A text in which the command can no longer be told apart, as in the journal or the API."""


def assert_can_be_pasted(command, text):
    assert command in text
    assert not re.search(rf"{re.escape(command)}\S", text), text


def status_of(daemon):
    return status_document("main", daemon.machine, daemon.now, daemon.policy)


def host_failure(**fields):
    """Return the result of a rejoin whose host reports these fields."""
    attempt = SimpleNamespace(
        not_done=lambda why, _, advice: NotDone(EffectFailed(REJOIN_FAILED, Evidence(why), advice))
    )
    answer = HostAnswer(Outcome.OK, 0, {name: (text,) for name, text in fields.items()}, None)
    return _host_failure(attempt, REJOIN, answer).result


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        ({"failure": "the disk is full", "cause": "no_room"}, f"{COMMAND} --in-place"),
        ({"failure": "recovery failed", "cause": "unusable"}, COMMAND),
        ({"failure": "checksum", "damaged": "base/1/2"}, f"{COMMAND} --from NODE"),
        ({"failure": "To update the host program there: failoverd setup"}, "failoverd setup"),
    ],
)
def test_failed_rejoin_gives_its_command_in_the_log_and_the_status(fields, command):
    failure = host_failure(**fields)
    daemon = watching(replace(PAIR, can_rejoin=True))
    daemon.machine = replace(daemon.machine, jobs={PG2: NodeJob(Job.QUARANTINED, Epoch(0))})
    daemon.sees(healthy(), dead()).told(OperatorRejoins("ann", PG2)).answered(Rejoin, failure)
    assert_can_be_pasted(command, "\n".join(node_notes(status_of(daemon))))
    assert_can_be_pasted(command, str(event_message(Replied(0, REJOIN, failure))))


@pytest.mark.parametrize(
    "command", [COMMAND, "failoverd fence pg1; failoverd fence pg2", "sudo -u postgres psql -l"]
)
def test_advice_is_journaled_as_written(command):
    failure = EffectFailed("failed", Evidence("no answer"), command)
    reply = Replied(0, Repoint(PG2, PG1, Epoch(0), None), failure)
    assert_can_be_pasted(command, str(event_message(reply)))
    before = watching().machine
    after = replace(before, state=Blocked(BlockReason.DEMOTED, "why", Instant(0.0), None, command))
    changes = report_step(before, DeadlinePassed(), after, PAIR).changes
    assert_can_be_pasted(command, " ".join(change.text for change in changes))


def test_stopped_rolling_restart_quotes_its_stored_failure():
    plan = RollingRestart(1, "ann", RestartRequest(), PG1, (PG2,), step=RollingStep.STOPPED)
    assert_can_be_pasted(COMMAND, step_text(replace(plan, failure=TEXT)))


def test_status_quotes_what_a_rolling_restart_or_a_drill_waits_for():
    status = status_of(watching()) | {"rolling_restart": {"step": "waiting", "detail": TEXT}}
    assert_can_be_pasted(COMMAND, "\n".join(node_notes(status)))
    assert_can_be_pasted(COMMAND, *following.drill_notes({"scheduled": {"obstacles": [TEXT]}}))


@pytest.mark.parametrize(
    "show",
    [
        lambda obj: following.follow(obj, lambda _: True, 10),
        lambda obj: copy_progress._Display(verbose=True).show(obj.status()["nodes"][PG2]),
        lambda obj: click.echo(rebuild._result_text({"succeeded": False, "sentence": TEXT})),
        lambda obj: rehearsal.print_warnings({"warnings": [TEXT]}),
    ],
    ids=["progress", "copy", "rebuild", "warning"],
)
def test_command_line_quotes_the_text_of_the_daemon(show, monkeypatch, capsys):
    status = status_of(watching())
    status["nodes"][PG2]["job_detail"] = TEXT
    monkeypatch.setattr(context, "ask", lambda *_: (200, {**status, "clusters": [status]}))
    show(context.Context("", "", "main"))
    assert_can_be_pasted(COMMAND, capsys.readouterr().out)
