"""An SQL session shared between its owner and a borrower."""

import asyncio
import signal

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import Outcome
from failoverd.demo import postgres
from failoverd.transport.postgres import connect
from tests.cluster.harness.nodes import node

pytestmark = pytest.mark.long

QUERY = "select 1 as one"


@pytest.fixture
async def held(pair):
    probe, session = await connect(node(pair, pair.primary).address, monotonic, 5.0)
    assert session is not None, probe
    yield session
    await session.close()


@pytest.mark.campaign
async def test_owner_and_borrower_take_turns_and_the_borrower_does_not_close_the_session(held):
    borrowed = held.borrowed()
    answers = await asyncio.gather(
        *(user.row(QUERY, timeout_s=5.0) for user in (held, borrowed) for _ in range(20))
    )
    assert [answer.row for answer in answers] == [{"one": 1}] * 40
    await borrowed.close()
    assert (await held.row(QUERY, timeout_s=5.0)).ok


@pytest.mark.campaign
async def test_timeout_while_waiting_for_a_turn_keeps_the_session_usable(held):
    owner = asyncio.create_task(held.row("select 2 as two from pg_sleep(0.7)", timeout_s=10.0))
    await asyncio.sleep(0)
    waited = await held.borrowed().row(QUERY, timeout_s=0.1)
    assert waited.look.outcome is Outcome.TIMED_OUT
    assert (await owner).row == {"two": 2}
    assert held.usable


async def test_query_timeout_makes_the_session_unusable_for_both(held, pair):
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    try:
        silent = await held.borrowed().row(QUERY, timeout_s=0.2)
        assert silent.look.outcome is Outcome.TIMED_OUT
        assert not held.usable
    finally:
        postgres.signal_all(pair.primary, signal.SIGCONT)


async def test_cancelled_query_makes_the_session_unusable(held):
    """Otherwise the owner could receive the result of the cancelled query."""
    query = asyncio.create_task(held.borrowed().row("select pg_sleep(5)", timeout_s=10.0))
    while not held._turn.locked():  # noqa: ASYNC110 - no event signals the start of the query
        await asyncio.sleep(0)
    query.cancel()
    with pytest.raises(asyncio.CancelledError):
        await query
    assert not held.usable
