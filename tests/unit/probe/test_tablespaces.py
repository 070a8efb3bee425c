"""A tablespace that takes no writes fails the write check, but only while nothing commits."""

import asyncio
import time
from dataclasses import replace

import pytest

from failoverd.core.facts.cluster import NOT_TRIED, Outcome
from failoverd.core.facts.commits import Activity
from failoverd.probe.server import SqlRound
from failoverd.probe.tablespaces import TablespaceProbe
from failoverd.transport.host import Host
from tests.support.builders import server

HANGS, FULL = "disk_fault=yes\ndisk_hangs=yes\n", "disk_fault=yes\n"


class ScriptedHost(Host):
    def __init__(self, output):
        super().__init__("pg1", time.monotonic)
        self._output = output

    def _why(self, error):
        raise error

    async def _run(self, words, text, exchange, *, with_errors):
        nonce = text.decode().partition("FD_nonce=")[2].split()[0]
        return 0, f"{self._output}nonce={nonce}\n"


async def failure_after(output, commits, *, volumes=3, do_writes_abort=False):
    """Poll once for each number of commits. The first poll finds that they have stopped."""
    host = ScriptedHost("free_bytes=1\n" * volumes + output)
    probe = TablespaceProbe(host, {}, time.monotonic)
    probe.note_inspection(await host.call("status", {}, timeout_s=5))
    for at, count in enumerate(commits):
        facts = replace(server(at, in_recovery=False), activity=Activity(at - 1, count, 0, 0, None))
        result = SqlRound(NOT_TRIED, NOT_TRIED, NOT_TRIED, facts, have_commits_stopped=at == 0)
        probe.update(result, NOT_TRIED, do_writes_abort=do_writes_abort)
        if probe._test is not None:
            await asyncio.wait({probe._test})
    return probe.failure and probe.failure.outcome


@pytest.mark.parametrize(
    ("output", "commits", "options", "outcome"),
    [
        pytest.param(HANGS, (0, 0, 0), {}, Outcome.TIMED_OUT, id="hangs"),
        pytest.param(FULL, (0, 0), {"do_writes_abort": True}, Outcome.FAILING, id="full"),
        pytest.param(FULL, (0, 0), {}, None, id="full but unused"),
        pytest.param(HANGS, (0, 0, 1, 0), {}, Outcome.TIMED_OUT, id="a stray commit"),
        pytest.param(HANGS, (0, 0, 1, 1), {}, None, id="applications commit again"),
        pytest.param(HANGS, (0, 0), {"volumes": 2}, None, id="no tablespace"),
        pytest.param("", (0, 0), {}, None, id="works"),
    ],
)
async def test_fault_counts_only_while_it_may_stop_applications(output, commits, options, outcome):
    assert await failure_after(output, commits, **options) == outcome
