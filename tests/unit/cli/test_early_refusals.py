"""A command with an unusable argument is refused before it asks for confirmation."""

import pytest
from click.testing import CliRunner

from failoverd.api.commands import COMMANDS
from failoverd.cli import context, restore
from failoverd.cli.main import cli
from failoverd.core.facts.values import WallTime
from failoverd.core.state.events import OperatorHolds, OperatorMaintains, OperatorPause
from failoverd.core.state.hold import HoldPurpose
from tests.support.builders import PG1, PG2, gone, healthy, streaming, watching
from tests.support.strict_pair import FULL, StrictPair
from tests.support.unblocking import Cluster, run_command


@pytest.mark.parametrize(
    ("words", "refusal"),
    [
        ("switchover --to pg9", "unknown node 'pg9'; the nodes are pg1 and pg2"),
        ("switchover --to pg1 --at 2099-01-01T03:00", "pg1 is already the primary"),
        (
            "confirm-fenced pg1 --reason ...",
            "replace the --reason placeholder with how you know that pg1 is",
        ),
    ],
)
def test_refusal_comes_before_the_question(words, refusal, monkeypatch):
    monkeypatch.setattr(context, "ask", Cluster(watching(), healthy(), streaming()).asked)
    result = CliRunner().invoke(cli, words.split())
    assert result.exit_code == 1
    assert result.output.startswith(f"refused: {refusal}")


@pytest.mark.parametrize(
    ("report", "has_standby", "start"),
    [
        (FULL, True, "refused: commits on pg1 wait for pg2"),
        (FULL, False, "Applications stay connected"),
        (None, True, "Applications stay connected"),
    ],
)
def test_rebuild_of_the_last_receiver_is_refused_before_the_question(report, has_standby, start):
    pair = StrictPair().runs().runs(5, report, has_standby=has_standby)
    assert run_command(pair, ["rebuild", "pg2"], pair.runs, answer="n").output.startswith(start)


@pytest.mark.parametrize("command", ["switchover", "switchover --yes", "drill"])
def test_pause_refuses_a_switchover_before_the_question(command, monkeypatch):
    daemon = watching().told(OperatorPause("ann"))
    monkeypatch.setattr(context, "ask", Cluster(daemon, healthy(), streaming()).asked)
    result = CliRunner().invoke(cli, command.split())
    refusal = "refused: failoverd is paused by ann (to resume: failoverd resume)\n"
    assert (result.exit_code, result.output) == (1, refusal)


@pytest.mark.parametrize("flags", [[], ["--yes"]])
def test_upgrade_refuses_a_failover_before_it_is_announced(flags, monkeypatch):
    daemon = watching().told(OperatorHolds("ann", PG1, HoldPurpose.UPGRADE))
    monkeypatch.setattr(context, "ask", Cluster(daemon, healthy(), streaming()).asked)
    monkeypatch.setattr(restore, "PROBE_S", 0.0)
    result = CliRunner().invoke(cli, ["failover", *flags])
    assert result.exit_code == 1
    assert result.output.startswith("refused: pg1 is unchanged")


def test_pause_refuses_a_failover_before_the_question_and_says_how_to_resume():
    result = run_command(watching().told(OperatorPause("ann")), ["failover"], None)
    assert result.output == "refused: failoverd is paused by ann. To resume: failoverd resume\n"


def test_rehearsal_of_a_bad_request_is_refused_without_a_traceback(monkeypatch):
    cluster = Cluster(watching(), healthy(), streaming())

    def ask(daemon, method, *request):
        bad_request = 400, {"ok": False, "message": "bad request: too large"}
        return cluster.asked(daemon, method, *request) if method == "GET" else bad_request

    monkeypatch.setattr(context, "ask", ask)
    result = CliRunner().invoke(cli, ["failover", "--dry-run"])
    assert (result.exit_code, result.output.splitlines()[-1]) == (
        1,
        "refused: bad request: too large",
    )


@pytest.mark.parametrize(
    "words", ["failover --to pg2", "switchover", "drill", "rejoin pg1", "adopt pg2"]
)
def test_refused_command_with_yes_announces_nothing(words):
    daemon = watching().told(OperatorMaintains("ann", PG2, WallTime(1_700_003_700.0), ""))
    result = run_command(daemon.sees(healthy(), gone()), [*words.split(), "--yes"], None)
    assert result.output.splitlines()[-1].startswith("refused: ")
    assert "About to" not in result.output


@pytest.mark.parametrize("command", ["switchover", "drill"])
def test_refusal_for_a_loss_announces_no_pause_in_writes(command, monkeypatch):
    cluster = Cluster(watching(), healthy(), streaming())

    def ask(daemon, method, *request):
        refusal = 200, {"unaccepted_loss": "it would lose rows"}
        return cluster.asked(daemon, method, *request) if method == "GET" else refusal

    monkeypatch.setattr(context, "ask", ask)
    assert CliRunner().invoke(cli, [command]).output == "refused: it would lose rows\n"


def test_api_blames_no_field_that_was_not_sent():
    with pytest.raises(ValueError, match=r"^drill: expected true or false$"):
        COMMANDS["switchover"]("ann", {"drill": "no"})
