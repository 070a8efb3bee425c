"""A plan begins with its effect on applications and fits a screen, and a verdict ends the run."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from failoverd.api.commands import COMMANDS
from failoverd.cli import context, verification, waiting
from failoverd.cli.application_effect import write_pause_text
from failoverd.cli.following import follow, result
from failoverd.cli.main import cli
from failoverd.core.facts.cluster import HostReport
from failoverd.core.reporting.next_steps import Action, NextStep
from failoverd.daemon.dry_run import dry_run_document
from failoverd.observability.step_lines import step_document
from tests.lab.harness.checks.terminal_output import ROWS, rows
from tests.support.builders import healthy, streaming
from tests.support.dry_run import nodes
from tests.support.strict_pair import StrictPair
from tests.support.unblocking import Cluster, ScriptedTime


@pytest.fixture
def pair(monkeypatch):
    pair = StrictPair().runs()

    def ask(daemon, method, where, body=None, *_):
        if not where.endswith("rehearsal"):
            return Cluster(pair, None, None).asked(daemon, method, where, body)
        order = COMMANDS["switchover" if body.get("switchover") else "failover"]("ann", {})
        return 200, dry_run_document(pair.machine, pair.now, pair.policy, nodes(), order)

    monkeypatch.setattr(context, "ask", ask)
    return pair


@pytest.mark.usefixtures("pair")
@pytest.mark.parametrize(
    "command",
    ["switchover", "switchover --dry-run", "drill", "failover", "failover --dry-run",
     "rebuild pg2"],
)  # fmt: skip
def test_plan_begins_with_the_effect_and_fits_a_screen(command):
    output = CliRunner().invoke(cli, command.split(), catch_exceptions=False).output
    assert output.startswith("Applications ")
    assert rows(output) < ROWS, output


@pytest.mark.usefixtures("pair")
@pytest.mark.parametrize("command", ["switchover", "failover"])
def test_verbose_dry_run_shows_the_commands(command):
    assert "pg_promote" in CliRunner().invoke(cli, [command, "--dry-run", "--verbose"]).output


@pytest.mark.parametrize("force", [False, True])
def test_only_clients_of_a_pausing_target_are_said_to_wait(force):
    text = write_pause_text(
        {"targets": {"pool": {"pauses": True}, "dns": {"pauses": False}}}, force=force
    )
    assert "clients of pool wait" in text
    assert ("are ended" in text) is force


def test_result_ends_with_the_verdict():
    status = {"headline": ["verdict", "forecast"], "details": ["outage"]}
    status |= {"verdict": {"needs_operator": False}, "blocked": None}
    assert result(status) == "outage\nverdict"


@pytest.mark.parametrize("needs_operator", [False, True])
def test_result_names_the_steps_if_the_verdict_needs_the_operator(needs_operator):
    step = NextStep(Action.COMMAND, "Copy pg1 again.", command="failoverd rejoin pg1")
    status = {
        "headline": ["verdict"],
        "verdict": {"needs_operator": needs_operator},
        "blocked": None,
        "details": [],
        "write_outage": None,
        "next_steps": [],
        "repair_steps": [step_document(step)],
    }
    steps = ["1. Copy pg1 again: failoverd rejoin pg1"] if needs_operator else []
    assert result(status).splitlines() == ["verdict", *steps]
    blocked = {**status, "blocked": {"reason": "no standby"}}
    assert result(blocked, has_followed=False).splitlines() == ["verdict", *steps]
    assert result(blocked) == "verdict"


@pytest.mark.usefixtures("pair")
@pytest.mark.long
def test_progress_repeats_no_sentence(monkeypatch, capsys):
    details = ["", "pg2 is rejoining", ""]
    obj = context.Context("", "", "main")
    status = obj.status()

    def is_over(_):
        status["nodes"]["pg2"]["job_detail"] = details.pop(0)
        return not details

    monkeypatch.setattr(context, "ask", lambda *_: (200, status))
    follow(obj, is_over, 10)
    assert capsys.readouterr().out.splitlines() == [status["sentence"], "pg2 is rejoining"]


def test_verdict_comes_from_a_probe_after_the_command(pair, monkeypatch, capsys):
    before = pair.status["headline"][0]
    later = ScriptedTime(pair, lambda: pair.runs(5, has_standby=False))
    monkeypatch.setattr(waiting, "time", later)
    verification.print_verdict(context.Context("", "", "main"))
    assert before != capsys.readouterr().out.strip() == pair.status["headline"][0]


@pytest.mark.parametrize("answers", [True, False])
def test_switchover_waits_for_the_first_probe_of_a_host(answers, pair, monkeypatch):
    def reloaded():
        pair.sees(lambda *seen: replace(healthy()(*seen), host=HostReport()), streaming())

    reloaded()
    later = ScriptedTime(pair, pair.runs if answers else reloaded)
    monkeypatch.setattr(waiting, "time", later)
    output = CliRunner().invoke(cli, ["switchover", "--dry-run"], catch_exceptions=False).output
    assert ("cannot be stopped" in output) is not answers
    assert ("has not answered a probe yet" in output) is not answers


@pytest.mark.parametrize("is_back", [True, False])
def test_verdict_after_a_rejoin_waits_briefly_for_a_probe_of_that_node(is_back, pair, monkeypatch):
    assert not pair.runs(1, has_standby=False).status["nodes"]["pg2"]["up"]
    later = ScriptedTime(pair, lambda: pair.runs(1, has_standby=is_back))
    monkeypatch.setattr(waiting, "time", later)
    status = verification.await_rejoined(context.Context("", "", "main"), "pg2")
    assert ("pg2 is down" in result(status)) is not is_back
