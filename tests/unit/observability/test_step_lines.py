"""The text, the page, the log and the notifications only render the obstacle and the steps."""

from dataclasses import replace

import pytest

from failoverd.api.page import ClusterOnPage, page
from failoverd.cli.status import status_screen
from failoverd.core.facts.cluster import GateState
from failoverd.core.readiness.survey import Check, Verdict
from failoverd.core.reporting.next_steps import Action, NextStep, WayOut
from failoverd.core.state.events import OperatorHolds, OperatorPause
from failoverd.core.state.hold import HoldPurpose
from failoverd.daemon.notifications.notices import verdict_notice
from failoverd.observability import ongoing_problems
from failoverd.observability.status_document import status_document
from failoverd.observability.step_lines import for_cluster, step_document, to_do_lines
from tests.support.builders import PAIR, PG1, PG2, cut_off, dead
from tests.support.health import checked
from tests.support.reported import reported
from tests.support.strict_pair import FULL, StrictPair

WAY_OUT = WayOut(
    "pg2 is stopped",
    (
        NextStep(Action.KEEP_OFF, "Keep pg1 off.", PG1),
        NextStep(Action.START_SERVER, "Start pg2.", PG2, "systemctl start postgresql", PG2),
        NextStep(Action.COMMAND, "Fail over.", command="failoverd failover", risk="It loses 1 MB."),
    ),
)
LINES = [
    "1. Keep pg1 off.",
    "2. Start pg2: systemctl start postgresql   # on pg2",
    "3. Fail over: failoverd failover",
    "   It loses 1 MB.",
]


@pytest.fixture
def crashed(monkeypatch):
    """Return a function that lets the primary be down, with `WAY_OUT` as the plan."""

    def for_seconds(seconds, command=OperatorPause("ann")):  # noqa: B008 - it is immutable
        cluster = reported(replace(PAIR, restart=False), GateState.NONE).told(command)
        for _ in range(seconds + 1):
            cluster.sees(dead(), cut_off())
        monkeypatch.setattr(ongoing_problems, "way_out", lambda *_, **__: WAY_OUT)
        return cluster

    return for_seconds


def test_steps_follow_the_first_line_which_names_the_obstacle(crashed):
    first, *rest = status_screen(crashed(20).status()).splitlines()
    assert first == (
        "main: Needs you: pg1 has crashed; pg2 is stopped. Writes have been down for 20 s."
    )
    assert rest[: len(LINES)] == LINES


def test_steps_need_the_operator_only_once_the_outage_has_lasted(crashed):
    assert not crashed(9).status()["verdict"]["needs_operator"]
    assert crashed(10).status()["verdict"]["needs_operator"]


def test_page_and_notification_give_the_same_steps(crashed):
    cluster = crashed(20)
    status = cluster.status()
    notice = verdict_notice(status, cluster.machine, cluster.now.wall)
    assert (notice["advice"].splitlines(), notice["next_steps"]) == (LINES, status["next_steps"])
    html = page([ClusterOnPage(status)], [])
    assert html.count('class="copy"') == 2
    assert ">systemctl start postgresql   # on pg2</pre>" in html
    assert "<p>Fail over. It loses 1 MB.</p>" in html


def test_steps_during_announced_work_are_only_offered(crashed):
    cluster = crashed(20, OperatorHolds("ann", PG1, HoldPurpose.RESTORE))
    status = cluster.status()
    assert not status["verdict"]["needs_operator"]
    assert to_do_lines(status)[0].startswith("This outage was announced.")
    assert verdict_notice(status, cluster.machine, cluster.now.wall)["next_steps"] == []


def test_outage_in_a_maintenance_names_the_command_that_announced_it(crashed):
    status = crashed(20).status()
    status["write_outage"]["excused_by"] = "maintenance"
    assert "announced with `failoverd maintenance`." in to_do_lines(status)[0]


def test_hanging_commits_get_no_advice_but_the_steps():
    pair = StrictPair().runs().runs(5, FULL, has_standby=False)
    machine = replace(pair.machine, view=replace(pair.machine.view, is_journal_disk_full=True))
    checks = [Check(Verdict.FAIL, "", name="ssh_login", node=PG2)]
    health = checked(pair, checks, ongoing=pair.ongoing)
    status = status_document("main", machine, pair.now, pair.policy, health=health)
    above_the_table = status_screen(status).partition("\n\n")[0]
    assert "failoverd relax" in above_the_table
    assert "state_dir is full" in above_the_table
    assert "Free space on" not in "".join(status["details"])
    assert "ssh_login" not in above_the_table


def test_cluster_option_is_added_to_failoverds_commands_only():
    ours = NextStep(Action.COMMAND, "Resume.", command="failoverd resume")
    other = NextStep(Action.PROMOTE, "Promote.", command="psql -c 'select pg_promote()'")
    steps = for_cluster([step_document(ours), step_document(other)], "billing")
    assert [step["command"] for step in steps] == [
        "failoverd resume --cluster billing",
        other.command,
    ]


def test_long_command_and_detail_get_lines_of_their_own():
    command = f"psql -c '{'x' * 80}'"
    step = NextStep(
        Action.PROMOTE, "Promote pg2.", PG2, command, PG2, "A risk.", detail="A detail."
    )
    assert to_do_lines({"next_steps": [step_document(step)], "write_outage": None}) == [
        "1. Promote pg2:",
        f"   {command}   # on pg2",
        "   A risk.",
        "   A detail.",
    ]
