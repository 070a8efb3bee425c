"""What the commands print when no daemon is running."""

import asyncio
import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from failoverd.cli.client import Unreachable
from failoverd.cli.context import Context
from failoverd.cli.main import cli
from failoverd.config.load import load
from failoverd.core.facts.cluster import GateState
from failoverd.core.state.effects import Redirect
from tests.support.builders import PAIR, cut_off, dead, healthy
from tests.support.config_files import SHORT
from tests.support.failover_stages import NOTHING
from tests.support.reported import reported


@pytest.fixture
def run(tmp_path):
    config = tmp_path / "config.yaml"
    daemon = f"daemon: {{state_dir: {tmp_path}/state, control_socket: {tmp_path}/socket}}\n"
    config.write_text(f"{SHORT}\n{daemon}")
    return lambda *words: CliRunner().invoke(cli, ["-c", str(config), *words])


def failed_over():
    cluster = reported(replace(PAIR, restart=False), GateState.NONE)
    cluster.sees(dead(), cut_off()).sees(dead(), cut_off())
    return cluster.promotes_pg2().answered(Redirect, NOTHING)


def write_journal(cluster, directory):
    asyncio.run(cluster.written_to(directory / "state")).close()


@pytest.mark.long
def test_history_report_and_explain_read_the_journal(run, tmp_path):
    write_journal(failed_over(), tmp_path)
    history = run("history", "--json")
    assert [row["new_primary"] for row in json.loads(history.stdout)] == ["pg2"]
    assert "The daemon is not running" in history.stderr
    assert "pg1 crashed, pg2 took over" in run("report").stdout
    assert "each gave the same result" in run("explain", "1").stdout
    assert [run("report", name).exit_code for name in ("7", "9" * 30, "a b")] == [1, 1, 1]


def test_report_defaults_to_the_current_block_and_not_to_the_last_failover(run, tmp_path):
    cluster = failed_over()
    for _ in range(3):
        cluster.sees(dead(), healthy(timeline=2))
    for _ in range(3):
        cluster.sees(cut_off(), dead())
    write_journal(cluster, tmp_path)
    assert json.loads(run("report", "--json").stdout)["outcome"] == "refused"


def test_history_without_a_readable_journal_exits_with_3(run, tmp_path):
    assert run("history").exit_code == 3
    (tmp_path / "state").mkdir()
    (tmp_path / "state" / "journal.sqlite3").write_text("not a database" * 100)
    assert run("history").exit_code == 3


def test_journal_is_not_read_in_place_of_a_daemon_on_another_socket(run, tmp_path):
    write_journal(failed_over(), tmp_path)
    assert run("--socket", str(tmp_path / "other"), "history").exit_code == 3


def test_missing_configuration_points_to_setup_unless_a_socket_was_named(tmp_path, monkeypatch):
    monkeypatch.delenv("FAILOVERD_SOCKET", raising=False)
    missing, error = str(tmp_path / "config.yaml"), Unreachable("no daemon")
    assert Context(missing, None, None).why_unreachable(error).endswith("failoverd setup HOST...")
    assert Context(missing, str(tmp_path / "socket"), None).why_unreachable(error) == "no daemon"


def test_check_warns_that_no_daemon_runs_and_still_exits_with_0(run, monkeypatch):
    async def passes(*_):
        return {"ready": True, "checks": [], "objectives": []}

    monkeypatch.setattr(
        "failoverd.cli.context.load", lambda file, **_: load(file, check_files=False)
    )
    monkeypatch.setattr("failoverd.cli.check.check_without_daemon", passes)
    result = run("check")
    assert result.stdout.splitlines()[1].startswith("main: WARNING: no failoverd daemon responds")
    assert result.exit_code == 0
    assert "WARNING" not in run("check", "--direct").stdout
