"""Command names, help, and the exit status of commands."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from failoverd.cli import context
from failoverd.cli.failover import _say_what_would_be_done, require_redirected
from failoverd.cli.main import ELSEWHERE, SECTIONS, cli
from failoverd.observability.status_document import status_document
from tests.support.builders import TRIO, watching


@pytest.mark.parametrize(("to", "best"), [("pg2", True), ("pg3", False)])
def test_choosing_a_standby_other_than_the_candidate_prints_a_warning(to, best, capsys):
    """The warning depends on the `candidate` field, not on the wording of the outlook."""
    daemon = watching(TRIO)
    status = status_document("main", daemon.machine, daemon.now, TRIO)
    status["outlook"]["would"] = f"do something about {to}"
    _say_what_would_be_done(status, to)
    assert ("is not the best standby" in capsys.readouterr().out) is not best


def test_naming_the_only_standby_is_not_called_impossible(capsys):
    daemon = watching(TRIO)
    status = status_document("main", daemon.machine, daemon.now, TRIO)
    status["outlook"]["candidate"] = None
    _say_what_would_be_done(status, "pg2")
    assert capsys.readouterr().out.endswith("failoverd would not choose pg2 by itself.\n")


def test_pending_redirect_makes_the_command_fail(capsys):
    redirected = {"owed": False, "sentence": ""}
    require_redirected({"primary": "pg2", "targets": {"haproxy": redirected}})
    lost = {"owed": True, "sentence": "its console can't be reached"}
    with pytest.raises(SystemExit) as ended:
        require_redirected(
            {"primary": "pg2", "targets": {"haproxy": redirected, "pgbouncer": lost}}
        )
    assert ended.value.code == 1
    output = capsys.readouterr().err
    assert "not yet redirected to pg2 by pgbouncer (its console can't be reached)" in output


@pytest.mark.long
def test_version_imports_no_command():
    code = "import sys, failoverd.cli.main; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {"failoverd.cli.setup", "failoverd.cli.client"}.isdisjoint(modules)


def test_every_command_is_registered_in_exactly_one_section():
    defined = [
        f"{path.stem}.{function.name}"
        for path in Path(context.__file__).parent.rglob("*.py")
        for function in ast.parse(path.read_text()).body
        if isinstance(function, ast.FunctionDef)
        if any(".command(" in ast.unparse(decorator) for decorator in function.decorator_list)
    ]
    listed = [entry for entries in SECTIONS.values() for entry in entries]
    assert sorted(listed) == sorted(defined), "name it once in SECTIONS of cli/main.py"
    assert len(cli.commands) == len(listed), "two commands have the same name"
    assert [name for name, command in cli.commands.items() if command.name != name] == []


@pytest.mark.parametrize(("typed", "meant"), [("reinit", "rebuild"), ("cluster", "list")])
def test_command_name_from_another_tool_suggests_the_equivalent(typed, meant):
    result = CliRunner().invoke(cli, [typed, "pg1"])
    assert result.exit_code == 2
    assert f"failoverd {meant}: " in result.output


def test_names_from_other_tools_do_not_shadow_commands():
    assert not set(ELSEWHERE) & set(cli.commands)
    assert set(ELSEWHERE.values()) <= set(cli.commands)


@pytest.mark.parametrize("not_to_wait", [("--no-wait",), ("--timeout", "0")])
def test_rejoin_without_waiting_only_sends_the_request(not_to_wait, monkeypatch):
    """Scripts written for the first release use `--timeout 0`."""
    requests = []

    def ask(_daemon, method, where, *_):
        requests.append((method, where))
        return 200, {"clusters": [{"cluster": "main"}], "nodes": {}, "ok": True}

    monkeypatch.setattr(context, "ask", ask)
    result = CliRunner().invoke(cli, ["rejoin", "pg1", "--yes", *not_to_wait])
    assert result.exit_code == 0, result.output
    assert requests[-1] == ("POST", "/api/v1/clusters/main/rejoin")


def test_failover_that_accepts_a_loss_is_not_called_impossible(capsys):
    daemon = watching(TRIO)
    status = status_document("main", daemon.machine, daemon.now, TRIO)
    status["outlook"]["candidate"] = None
    _say_what_would_be_done(status, None, accepts_loss=True)
    assert "not possible within the usual loss limits" in capsys.readouterr().out
