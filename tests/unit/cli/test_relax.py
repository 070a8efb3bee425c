"""`failoverd relax` allows asynchronous commits, and only for a limited time."""

from __future__ import annotations

from dataclasses import replace

import pytest
from click.testing import CliRunner

from failoverd import clock
from failoverd.api.commands import COMMANDS
from failoverd.cli import context
from failoverd.cli.main import cli
from tests.support.strict_pair import STRICT, StrictPair
from tests.support.unblocking import Cluster


def relax(pair, *arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(context, "ask", Cluster(pair, None, None).asked)
        patch.setattr(clock, "wall", lambda: pair.now.wall)
        return CliRunner().invoke(cli, ["relax", *arguments])


def test_relax_lasts_until_cancelled():
    pair = StrictPair().runs()
    result = relax(pair, "--for", "1h")
    assert (result.exit_code, pair.machine.relaxed.until) == (0, pair.now.wall + 3600)
    assert "failoverd relax --cancel" in result.output
    assert (relax(pair, "--cancel").exit_code, pair.machine.relaxed) == (0, None)
    assert pair.entries[-1].sentence == "ann restored synchronous: strict."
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
