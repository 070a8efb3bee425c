"""The command line itself: its names, and what is written where."""

from __future__ import annotations

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from failoverd.cli import context
from failoverd.cli.main import ELSEWHERE, FORMER_NAMES, SECTIONS, cli
from failoverd.cli.operator_commands import _say_what_would_be_done, require_redirected
from failoverd.observability.status_document import status_document
from tests.docs.manual import manual
from tests.support.builders import TRIO, watching


@pytest.mark.parametrize(("former", "present"), FORMER_NAMES.items())
def test_a_command_that_got_another_name_answers_to_the_old_one_unseen(former, present):
    run = CliRunner().invoke
    assert (
        run(cli, [former, "--help"]).output.splitlines()[2:]
        == (run(cli, [present, "--help"]).output.splitlines()[2:])
    )
    words = [one.value for one in ShellComplete(cli, {}, "failoverd", "_X").get_completions([], "")]
    assert present in words
    assert former not in words
    assert f"\n  {former} " not in run(cli, ["--help"]).output
    assert rf"\fB{former}\fR" not in manual()


@pytest.mark.parametrize(("to", "best"), [("pg2", True), ("pg3", False)])
def test_whoever_wants_another_one_than_the_best_is_told_so(to, best, capsys):
    """By the field that names it: the sentence may say it in any words."""
    daemon = watching(TRIO)
    status = status_document("main", daemon.machine, daemon.now, TRIO)
    status["outlook"]["would"] = f"do something about {to}"
    _say_what_would_be_done(status, to)
    assert ("is not the best one" in capsys.readouterr().out) is not best


def test_a_target_that_does_not_lead_to_the_new_primary_is_no_success(capsys):
    led = {"owed": False, "sentence": ""}
    require_redirected({"primary": "pg2", "targets": {"haproxy": led}})
    lost = {"owed": True, "sentence": "its console can't be reached"}
    with pytest.raises(SystemExit) as ended:
        require_redirected({"primary": "pg2", "targets": {"haproxy": led, "pgbouncer": lost}})
    assert ended.value.code == 1
    said = capsys.readouterr().err
    assert "not led to pg2 by pgbouncer yet (its console can't be reached)" in said


def test_help_lists_each_command_once_by_what_one_wants():
    listed = [name for names in SECTIONS.values() for name in names]
    assert sorted(listed) == sorted(cli.commands)


@pytest.mark.parametrize(("typed", "meant"), [("reinit", "rejoin"), ("cluster", "list")])
def test_a_name_from_another_tool_leads_to_the_command_that_is_meant(typed, meant):
    done = CliRunner().invoke(cli, [typed, "pg1"])
    assert done.exit_code == 2
    assert f"failoverd {meant}: " in done.output


def test_no_name_from_another_tool_hides_a_command():
    assert not set(ELSEWHERE) & set(cli.commands)
    assert set(ELSEWHERE.values()) <= set(cli.commands)


@pytest.mark.parametrize("not_to_wait", [("--no-wait",), ("--timeout", "0")])
def test_a_rejoin_that_need_not_be_waited_for_is_only_asked_for(not_to_wait, monkeypatch):
    """Scripts that were written for the first release say `--timeout 0`."""
    asked = []

    def ask(_daemon, method, where, *_):
        asked.append((method, where))
        return 200, {"clusters": [{"cluster": "main"}], "ok": True}

    monkeypatch.setattr(context, "ask", ask)
    done = CliRunner().invoke(cli, ["rejoin", "pg1", "--yes", *not_to_wait])
    assert done.exit_code == 0, done.output
    assert asked[-1] == ("POST", "/api/v1/clusters/main/rejoin")
