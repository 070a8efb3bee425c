"""`--json` tells whether a command changed anything, and a repeated command succeeds."""

import json

import pytest
from click.testing import CliRunner

from failoverd.cli import context
from failoverd.cli.client import TimedOut
from failoverd.cli.main import cli
from failoverd.core.facts.values import WallTime
from failoverd.core.state.events import OperatorHolds, OperatorMaintains, OperatorPause
from failoverd.core.state.hold import HoldPurpose
from tests.support.builders import PG1, PG2, cut_off, dead, healthy, streaming, watching
from tests.support.unblocking import Cluster, run_command

LATER = WallTime(4_000_000_000.0)


def reported(daemon, line):
    """Run a command line with --json, and return its exit status and `changed`."""
    result = run_command(daemon, [*line.split(), "--json"], lambda: daemon.sees(*PAIR))
    return result.exit_code, json.loads(result.stdout)["changed"]


PAIR = healthy(), streaming()


@pytest.mark.parametrize(
    "line",
    ["resume", "maintenance off", "maintenance off pg1", "maintenance off pg2",
     "switchover --to pg1", "switchover --to pg1 --dry-run", "switchover --cancel"],
)  # fmt: skip
def test_command_in_the_wanted_state_succeeds_and_says_so(line):
    result = run_command(watching(), [*line.split(), "--json"], None)
    assert (result.exit_code, json.loads(result.stdout)["changed"]) == (0, False)
    assert result.stderr.startswith("Nothing was changed: ")


def test_only_the_first_pause_and_the_first_resume_change_something():
    daemon = watching()
    results = [reported(daemon, line) for line in ("pause", "pause", "resume", "resume")]
    assert results == [(0, True), (0, False), (0, True), (0, False)]


def test_only_the_first_end_of_a_maintenance_changes_something():
    daemon = watching().told(OperatorMaintains("ann", PG2, LATER, ""))
    results = [reported(daemon, "maintenance off pg2 --no-wait") for _ in range(2)]
    assert results == [(0, True), (0, False)]


def test_timed_pause_replaces_the_end_of_an_earlier_one():
    daemon = watching().told(OperatorPause("ann", LATER))
    assert reported(daemon, "pause --for 1h") == (0, True)
    assert daemon.machine.paused_until < LATER


def test_untimed_pause_removes_the_end_of_a_timed_one():
    daemon = watching().told(OperatorPause("ann", LATER))
    assert reported(daemon, "pause") == (0, True)
    assert daemon.machine.paused_until is None


def test_pause_is_still_refused_during_a_restore():
    daemon = watching().told(OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    assert reported(daemon, "pause") == (1, False)


def test_switchover_to_a_primary_that_is_down_is_refused():
    daemon = watching().told(OperatorPause("ann")).sees(dead(), cut_off())
    assert reported(daemon, "switchover --to pg1 --no-wait") == (1, False)


@pytest.mark.parametrize(
    ("line", "status"),
    [("maintenance off pg9", 1), ("switchover --to pg9", 1), ("pause --for never", 2),
     ("resume --unknown", 2), ("remove", 2), ("set work_mem", 2), ("add --token-file x pg3", 2)],
)  # fmt: skip
def test_mistake_keeps_its_exit_status_and_still_gives_the_object(line, status):
    assert reported(watching(), line) == (status, False)


def test_command_without_an_answer_may_have_changed_something(monkeypatch):
    cluster = Cluster(watching(), *PAIR)

    def ask(daemon, method, *request):
        if method == "POST":
            raise TimedOut("no answer")
        return cluster.asked(daemon, method, *request)

    monkeypatch.setattr(context, "ask", ask)
    result = CliRunner().invoke(cli, ["pause", "--json"])
    assert (result.exit_code, json.loads(result.stdout)["changed"]) == (4, True)


def test_refusal_of_a_daemon_that_does_not_lead_is_no_success(monkeypatch):
    status = Cluster(watching(), *PAIR).status | {"leadership": {"leads": False}}

    def ask(_daemon, method, where, *_):
        if method == "POST":
            return 409, {"ok": False, "message": "nothing was done: another daemon leads"}
        return 200, {"clusters": [status]} if where.endswith("clusters") else status

    monkeypatch.setattr(context, "ask", ask)
    assert CliRunner().invoke(cli, ["resume"]).exit_code == 1
