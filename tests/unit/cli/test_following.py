"""A command that follows the daemon outlasts its restart, and ends with the right message."""

import pytest
from click.testing import CliRunner

from failoverd.cli import client, context
from failoverd.cli.client import TimedOut, Unreachable
from failoverd.cli.following import (
    SERVES,
    current_state,
    follow,
    result,
    status_despite_restart,
    was_reverted,
)
from failoverd.cli.main import cli
from failoverd.core.diagnosis.diagnosis import FINE
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.observability.step_lines import step_document
from tests.support.waiting_commands import healthy_status


@pytest.fixture
def obj(tmp_path):
    obj = context.Context(str(tmp_path / "config.yaml"), str(tmp_path / "none"), None)
    obj.cluster, obj.daemon = "main", obj.address_for()
    return obj


@pytest.mark.long
def test_wait_is_announced_once_and_ends_with_the_status(obj, monkeypatch):
    answers, announcements = iter([(503, ""), (404, ""), (200, {"cluster": "main"})]), []
    monkeypatch.setattr(context, "ask", lambda *_: next(answers))
    status = status_despite_restart(obj, 60, lambda: announcements.append("waiting"))
    assert (status, announcements) == ({"cluster": "main"}, ["waiting"])


@pytest.mark.parametrize(("failure", "printed"), [("", "no daemon answers"), ("Gone.", "Gone.")])
def test_daemon_that_stays_away_ends_the_command_with_status_3(obj, capsys, failure, printed):
    with pytest.raises(SystemExit, match="3"):
        status_despite_restart(obj, 0, lambda: None, failure)
    assert capsys.readouterr().err.startswith(printed)


def answer_with(monkeypatch, *answers):
    """Let the daemon give these answers in turn, and repeat the last one."""
    remaining = list(answers)

    def ask(*_):
        answer = remaining.pop(0) if remaining[1:] else remaining[0]
        if isinstance(answer, Exception):
            raise answer
        return 200, answer

    monkeypatch.setattr(context, "ask", ask)


@pytest.mark.long
def test_restarted_daemon_is_not_asked_for_a_result_before_it_has_resumed(obj, monkeypatch):
    settling, starting = healthy_status(state="settling"), healthy_status(state="starting")
    answer_with(monkeypatch, settling, Unreachable("gone"), starting, settling, healthy_status())
    assert follow(obj, lambda now: now["state"] != "settling", 60)["state"] == "watching"


@pytest.mark.parametrize(("error", "code"), [(Unreachable("gone"), "3"), (TimedOut("hung"), "4")])
@pytest.mark.long
def test_command_that_loses_the_daemon_says_what_it_saw_last(obj, monkeypatch, capsys, error, code):
    last = healthy_status(sentence="pg2 has taken over.", nodes={"pg1": {"job": "rejoining"}})
    answer_with(monkeypatch, last, error)
    with pytest.raises(SystemExit, match=code):
        follow(obj, lambda _: False, 0.5)
    assert "last reported: pg2 has taken over.\n  pg1: rejoining\n" in capsys.readouterr().err


def test_result_names_a_block_before_its_explanation():
    status = {"headline": ["verdict", ""], "details": ["reason"], "blocked": {"why": "reason"}}
    status["verdict"] = {"needs_operator": False}
    assert result(status) == "verdict\nreason"


def test_old_primary_is_called_unchanged_only_if_it_works():
    assert frozenset(FINE) == SERVES
    assert current_state("pg1", {"diagnosis": "healthy"}) == "pg1 is still the primary."
    step = step_document(NextStep(Action.COMMAND, "Start it.", command="failoverd unfence pg1"))
    blocked = healthy_status(diagnosis="crashed", blocked={"why": ""}, next_steps=[step])
    expected = "pg1 is not working and has not been replaced.\n1. Start it: failoverd unfence pg1"
    assert current_state("pg1", blocked) == expected
    suspect = healthy_status(diagnosis="crashed")
    assert current_state("pg1", suspect).endswith("To follow it: failoverd status")


@pytest.mark.parametrize(
    ("state", "diagnosis", "over"),
    [
        ("reverting", "healthy", False),
        ("watching", "recovering", False),
        ("suspect", "recovering", False),
        ("watching", "sync_blocked", True),
        ("blocked", "crashed", True),
    ],
)
def test_revert_is_followed_until_primary_works_or_daemon_is_blocked(state, diagnosis, over):
    assert was_reverted({"state": state, "diagnosis": diagnosis, "blocked": None}) is over


@pytest.mark.long
def test_progress_is_printed_once_although_the_daemon_retries(obj, monkeypatch, capsys):
    sentences = ("Fencing pg1.", "Blocked.", "Fencing pg1.", "Done.")
    answer_with(monkeypatch, *(healthy_status(sentence=sentence) for sentence in sentences))
    follow(obj, lambda now: now["sentence"] == "Done.", 60)
    assert capsys.readouterr().out == "Fencing pg1.\nBlocked.\nDone.\n"


def output_of(monkeypatch, line, *statuses):
    """Run a command that the daemon accepts, and that then sees these statuses in turn."""
    remaining = []

    def ask(_daemon, method, where, *_, **__):
        if method == "POST":
            remaining[:] = statuses
            return 200, {"ok": True}
        status = remaining.pop(0) if remaining[1:] else next(iter(remaining), healthy_status())
        return 200, {"clusters": [status]} if where.endswith("clusters") else status

    monkeypatch.setattr(client, "exchange", ask)
    outcome = CliRunner().invoke(cli, ["--socket", "/nonexistent", *line.split()])
    assert outcome.exit_code == 0, outcome.output
    return outcome.output.splitlines()


@pytest.mark.parametrize(
    ("rejoin_in_s", "last_line"),
    [
        (0.0, "pg2 is stopped, and will rejoin as a standby by itself."),
        (None, "pg2 is stopped. To bring it back as a standby: failoverd rejoin pg2"),
    ],
)
def test_fence_says_whether_the_node_rejoins_by_itself(monkeypatch, rejoin_in_s, last_line):
    stopped = healthy_status(nodes={"pg2": {"job": "quarantined", "rejoin_in_s": rejoin_in_s}})
    assert output_of(monkeypatch, "fence pg2 --yes", stopped)[-1] == last_line


def test_unfence_announces_no_primary_that_has_not_started(monkeypatch):
    unstarted = healthy_status(diagnosis="crashed", sentence="pg1 is the primary.")
    lines = output_of(monkeypatch, "unfence pg1 --yes", unstarted, healthy_status())
    assert "pg1 is the primary." not in lines
    assert lines[-2:] == ["Watching pg1.", "pg1 is the primary again."]
