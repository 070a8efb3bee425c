"""Commands that pause a cluster say when commits will wait, and what work continues."""

from dataclasses import replace

import pytest

from failoverd.core.facts.values import WallTime
from failoverd.core.state.events import OperatorRebuilds, OperatorRelaxes
from tests.support.builders import PAIR, PG1, PG2
from tests.support.strict_pair import FULL, STRICT, StrictPair
from tests.support.unblocking import run_command

MANAGED = replace(PAIR, synchronous_managed=True)
EACH_COMMAND = pytest.mark.parametrize("command", [["pause"], ["maintenance", "on"]])


def warning_of(command, pair):
    seen = pair.machine.view

    def poll():
        names = seen.server(PG1).synchronous_standby_names
        pair.runs(1, has_standby=seen.report(PG2).heard, sync=names)

    result = run_command(pair, command, poll)
    assert (result.exit_code, pair.status["state"]) == (0, "paused")
    return result.stderr


@EACH_COMMAND
@pytest.mark.parametrize("policy", [STRICT, replace(STRICT, synchronous_strict=False)])
@pytest.mark.parametrize(
    ("has_standby", "expected"),
    [(True, "unless a standby streams"), (False, "the keeper stops too, and commits wait")],
)
def test_pause_warns_that_the_keeper_stops_with_the_daemon(command, policy, has_standby, expected):
    warning = warning_of(command, StrictPair(policy).runs().runs(2, has_standby=has_standby))
    assert expected in warning
    assert "alter system set synchronous_standby_names = ''" in warning


@EACH_COMMAND
def test_pause_warns_that_a_managed_standby_is_not_removed(command):
    pair = StrictPair(MANAGED).runs(sync='ANY 1 ("pg2")')
    assert "During the pause, commits wait" in warning_of(command, pair)


@EACH_COMMAND
@pytest.mark.parametrize("policy", [PAIR, MANAGED])
def test_pause_does_not_warn_while_commits_are_asynchronous(command, policy):
    assert warning_of(command, StrictPair(policy).runs(sync="", has_standby=False)) == ""


def test_pause_does_not_warn_after_relax():
    pair = StrictPair().runs()
    pair.told(OperatorRelaxes("ann", WallTime(pair.now.wall + 3600)))
    assert warning_of(["pause"], pair.runs(3, FULL, sync="", has_standby=False)) == ""


@EACH_COMMAND
def test_pause_warns_that_a_rebuild_continues(command):
    pair = StrictPair(replace(PAIR, can_rejoin=True)).runs(sync="")
    pair.told(OperatorRebuilds("ann", PG2))
    assert pair.status["nodes"][PG2]["job"] == "rejoining"
    assert "may still stop pg2, replace its data" in warning_of(command, pair)


def test_maintenance_for_a_restore_warns_that_a_rebuild_continues():
    pair = StrictPair(replace(PAIR, can_rejoin=True)).runs(sync="")
    pair.told(OperatorRebuilds("ann", PG2)).runs(2, sync="", has_standby=False)
    assert "may still stop pg2" in warning_of(["maintenance", "on", PG1, "--restore"], pair)
