"""An overloaded primary gets more time than a hung one, unless its host is lost."""

import asyncio
import socket
import time
from dataclasses import replace

import pytest

from failoverd.core.diagnosis.diagnosis import GONE, Diagnosis
from failoverd.core.diagnosis.overload import OVERLOADED_SILENCE_S
from failoverd.core.facts.cluster import UNANSWERED, Outcome
from failoverd.core.state.states import Suspect
from failoverd.transport.budget import Purpose
from failoverd.transport.postgres import SqlAddress, connect
from tests.support.builders import gone, hung, streaming, watching


def accepting(node):
    """Describe the same silent node, on a host that accepts TCP connections."""

    def accepts(name, at):
        report = node(name, at)
        return replace(report, fresh=replace(report.fresh, code=UNANSWERED))

    return accepts


def rounds_until_failover(first, then, late_rounds, wal_bytes=100):
    """Let the standby receive WAL in the first rounds, and count the silent rounds after them."""
    daemon, lag = watching(), 0
    for _ in range(late_rounds):
        lag -= wal_bytes
        daemon.sees(first, streaming(lag, reach=Outcome.TIMED_OUT))
    for rounds in range(1, 60):
        daemon.sees(then, streaming(lag, age=rounds + 0.1, reach=Outcome.TIMED_OUT))
        if not isinstance(daemon.state, Suspect):
            return rounds
        assert rounds < 3 or daemon.machine.diagnosis in {Diagnosis.BUSY, *GONE}
    raise AssertionError("no failover began")


def test_keepalives_of_a_hung_primary_give_it_no_extra_time():
    assert rounds_until_failover(accepting(hung()), accepting(hung()), 3, wal_bytes=0) <= 3


@pytest.mark.parametrize("node", [hung(), gone()], ids=["host answers", "host is too slow"])
def test_primary_that_sent_wal_late_may_be_silent_for_longer(node):
    rounds = rounds_until_failover(accepting(node), accepting(node), late_rounds=3)
    assert rounds == pytest.approx(OVERLOADED_SILENCE_S, abs=1)


@pytest.mark.parametrize(
    ("first", "then", "late_rounds"),
    [
        pytest.param(accepting(hung()), accepting(hung()), 1, id="hang"),
        pytest.param(accepting(gone()), gone(), 3, id="overloaded host is lost"),
        pytest.param(gone(), accepting(gone()), 3, id="hang after a cut link"),
    ],
)
def test_other_failures_get_no_extra_time(first, then, late_rounds):
    assert rounds_until_failover(first, then, late_rounds) <= 3


@pytest.mark.parametrize(("is_full", "code"), [(False, UNANSWERED), (True, "")])
@pytest.mark.long
async def test_timeout_is_unanswered_only_if_the_host_accepts_the_connection(is_full, code):
    """The kernel ignores connections to a full backlog, like a host that is lost."""
    with socket.create_server(("127.0.0.1", 0), backlog=0 if is_full else 8) as listener:
        host, port = listener.getsockname()
        _, filler = await asyncio.open_connection(host, port)
        address = SqlAddress(host, port, "failoverd", "postgres", lambda: None, "disable")
        look, _ = await connect(address, time.monotonic, 0.6, purpose=Purpose.PROBE)
        filler.close()
    assert (look.outcome, look.code) == (Outcome.TIMED_OUT, code)
