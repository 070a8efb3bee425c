"""A probe does not wait twice for a silent host, and finds a primary whose name is gone."""

import asyncio

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.probe.host import SILENT_HOST_S, look_at_host, reach_node
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Call
from tests.support.builders import PG1
from tests.support.scripted_host import HostWithLanes


class HalfSilentHost(HostWithLanes):
    """A host whose `status` times out at once and whose socket check takes the given time."""

    def __init__(self, socket_takes_s: float) -> None:
        super().__init__()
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


@pytest.mark.parametrize(("takes_s", "outcome"), [(0.0, Outcome.OK), (30.0, Outcome.NOT_TRIED)])
def test_socket_result_counts_only_within_the_round(takes_s, outcome):
    began = clock.monotonic()
    look = look_at_host(HalfSilentHost(takes_s), {}, clock.monotonic, 1.0, socket_s=30.0)
    report = asyncio.run(look)
    assert report.look.outcome is Outcome.TIMED_OUT
    assert report.local_socket.outcome is outcome
    assert clock.monotonic() - began < SILENT_HOST_S + 15


class StandbyHost(HostWithLanes):
    """A host that gets these answers from `pg_isready`, by the host that it tries."""

    def __init__(self, answers) -> None:
        super().__init__()
        self.answers = answers

    async def call(self, verb, arguments, **_):
        output = f"begin=nonce\nanswer={self.answers[arguments['host']]}\nnonce=nonce"
        return Call(PG1, verb, arguments, "nonce").answer(0, output, 0.0)


@pytest.mark.parametrize(
    ("by_name", "by_address", "outcome"),
    [
        ("nobody", "accepting", Outcome.OK),
        ("accepting", "no_response", Outcome.OK),
        ("no_response", "nobody", Outcome.REFUSED),
    ],
)
async def test_primary_is_tried_by_name_and_at_its_last_address(
    names, by_name, by_address, outcome
):
    names.lose("pg1.test", "192.0.2.11")
    host = StandbyHost({"pg1.test": by_name, "192.0.2.11": by_address})
    assert (await reach_node(host, {"host": "pg1.test"}, clock.monotonic, 1.0)).outcome is outcome
