"""A probe does not wait twice for a silent host, but keeps a timely socket result."""

from __future__ import annotations

import asyncio

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.probe.node import SILENT_HOST_S, look_at_host
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Call
from tests.support.builders import PG1


class HalfSilentHost:
    """A host whose `status` times out at once and whose socket check takes the given time."""

    node = PG1

    def __init__(self, socket_takes_s: float) -> None:
        self.socket_takes_s = socket_takes_s

    async def call(self, verb, arguments, *, timeout_s):
        call = Call(PG1, verb, arguments, "nonce")
        if verb == "status":
            return call.failed(Failure(Outcome.TIMED_OUT, "no answer in time"), 0.0)
        try:
            async with asyncio.timeout(timeout_s):
                await asyncio.sleep(self.socket_takes_s)
        except TimeoutError:
            return call.failed(Failure(Outcome.TIMED_OUT, "no answer in time"), timeout_s)
        return call.answer(0, "begin=nonce\nanswer=accepting\nnonce=nonce", self.socket_takes_s)

    async def close(self) -> None:
        pass


@pytest.mark.parametrize(("takes_s", "outcome"), [(0.0, Outcome.OK), (30.0, Outcome.NOT_TRIED)])
def test_socket_result_counts_only_within_the_round(takes_s, outcome):
    began = clock.monotonic()
    look = look_at_host(HalfSilentHost(takes_s), {}, clock.monotonic, 1.0, socket_s=30.0)
    report = asyncio.run(look)
    assert report.look.outcome is Outcome.TIMED_OUT
    assert report.local_socket.outcome is outcome
    assert clock.monotonic() - began < SILENT_HOST_S + 15
