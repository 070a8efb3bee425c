"""`failoverd relax` allows asynchronous commits, and only for a limited time."""

from dataclasses import replace

import pytest

from failoverd.api.commands import COMMANDS
from failoverd.cli import context
from tests.support.strict_pair import FULL, STRICT, StrictPair
from tests.support.unblocking import run_command


def relax(pair, *arguments, answer=None, **seen):
    words = ["relax", *arguments]
    return run_command(pair, words, lambda: pair.runs(1, **seen), answer=answer)


def without_receivers():
    return StrictPair().runs().runs(5, FULL, has_standby=False)


def asynchronous():
    pair = without_receivers()
    assert relax(pair, "--for", "1h", has_standby=False, sync="").exit_code == 0
    return pair


@pytest.mark.parametrize("seen", [{}, {"sync": "", "sync_waiters": 3}])
@pytest.mark.long
def test_relax_fails_and_is_not_notified_while_commits_still_wait(seen):
    pair = without_receivers()
    result = relax(pair, "--for", "1h", has_standby=False, **seen)
    assert (result.exit_code, "not in effect: commits" in result.stderr) == (4, True)
    assert "relaxed" not in pair.noticed
    assert pair.runs(has_standby=False, sync="").noticed.count("relaxed") == 1


def test_probe_from_before_the_command_does_not_count():
    result = relax(StrictPair().runs(), "--for", "1h", "--timeout", "0")
    assert (result.exit_code, "has not been probed" in result.stderr) == (4, True)


@pytest.mark.parametrize(
    ("seen", "missing"), [({"sync": ""}, "is still ''"), ({"may_skip_wait": True}, "seen to wait")]
)
@pytest.mark.long
def test_cancel_fails_and_is_not_notified_until_commits_are_synchronous(seen, missing):
    pair = asynchronous()
    result = relax(pair, "--cancel", **seen)
    assert (result.exit_code, missing in result.stderr) == (4, True)
    assert "relaxation_ended" not in pair.noticed


@pytest.mark.parametrize(("answer", "exit_code"), [("n", 1), ("y", 0), (None, 0)])
def test_cancel_without_receivers_warns_and_asks_on_a_terminal(answer, exit_code):
    pair = asynchronous()
    result = relax(pair, "--cancel", answer=answer, has_standby=False)
    assert result.stdout.startswith("Commits on pg1 will wait")
    assert (result.exit_code, pair.machine.relaxed is None) == (exit_code, not exit_code)


def test_relax_lasts_until_cancelled():
    pair = StrictPair().runs()
    until = pair.now.wall + 3600
    result = relax(pair, "--for", "1h")
    assert (result.exit_code, pair.machine.relaxed.until) == (0, until)
    assert "failoverd relax --cancel" in result.output
    assert (relax(pair, "--cancel").exit_code, pair.machine.relaxed) == (0, None)
    assert pair.entries[-1].sentence == "ann requested that synchronous be strict again."
    assert pair.noticed == ["relaxed", "relaxation_ended"]


@pytest.mark.parametrize("arguments", [(), ("--for", "soon"), ("--for", "1h", "--cancel")])
def test_relax_needs_either_duration_or_cancel(arguments):
    pair = StrictPair().runs()
    assert (relax(pair, *arguments).exit_code, pair.machine.relaxed) == (context.EXIT_USAGE, None)


def test_relax_is_refused_without_strict():
    result = relax(StrictPair(replace(STRICT, synchronous_strict=False)).runs(), "--for", "1h")
    assert (result.exit_code, "nothing to relax" in result.output) == (1, True)


@pytest.mark.parametrize(
    "body", [{}, {"for_s": 0}, {"cancel": "yes"}, {"cancel": False}, {"for_s": 5, "cancel": True}]
)
def test_route_rejects_ambiguous_request(body):
    with pytest.raises(ValueError, match="for_s"):
        COMMANDS["relax"]("ann", body)
