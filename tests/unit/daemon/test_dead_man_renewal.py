"""Renewals of the dead-man switch: their timestamps, their results, and loss of the switch."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Epoch, Instant, Outcome
from failoverd.core.facts.dead_man import Arming, HostClockReading, Phase, ServerRun
from failoverd.core.state.events import DeadManLost
from failoverd.core.state.machine import Machine
from failoverd.core.state.states import Watching
from failoverd.daemon.dead_man_renewal import DeadManRenewal, RenewalResult
from failoverd.effects.context import Node
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Call
from failoverd.transport.postgres import SqlAddress
from tests.support.builders import PG1, PG2, watching
from tests.support.waiting import until

LIFE = ServerRun("boot", 70, "1700000000")
UPTIME_S = 5000.0


class AnsweringHost:
    """A host that answers each call with a well-formed reply, or times out if `silent`."""

    node = PG1

    def __init__(self) -> None:
        self.began = clock.boottime()
        self.asked: list[dict[str, str]] = []
        self.silent = False
        self.verdict, self.exit_status = "renewed", 0

    @property
    def uptime_s(self) -> float:
        return round(UPTIME_S + clock.boottime() - self.began, 2)

    async def call(self, verb, arguments, *, timeout_s):
        self.asked.append(dict(arguments))
        call = Call(PG1, verb, arguments, "nonce")
        if self.silent:
            return call.failed(Failure(Outcome.TIMED_OUT, "no answer in time"), timeout_s)
        lines = [
            "begin=nonce", "boot_id=boot", f"uptime={self.uptime_s}", "armed_boot_id=boot",
            "armed_postmaster_pid=70", "armed_postmaster_started=1700000000",
            f"verdict={self.verdict}", "reason=it says so", "nonce=nonce",
        ]  # fmt: skip
        return call.answer(self.exit_status, "\n".join(lines), 0.01)

    async def close(self) -> None:
        pass


@pytest.fixture
def host():
    return AnsweringHost()


def armed_machine() -> Machine:
    now = clock.boottime()
    first = HostClockReading("boot", UPTIME_S, Instant(now - 0.02), Instant(now - 0.01))
    arming = Arming(
        PG1, frozenset({PG2}), 5.0, Epoch(1), Phase.ARMED, 1,
        name="first", armed_for=LIFE, reading=first,
    )  # fmt: skip
    machine = watching().machine
    assert isinstance(machine.state, Watching)
    return replace(machine, dead_man=arming)


def renewals(host, machine, *, leads=lambda: True):
    address = SqlAddress(
        "192.0.2.11", 5432, "failoverd", "postgres", lambda: None, "disable", None, "test"
    )
    node = Node(PG1, host, address, {"port": "5432"})
    lost, results = [], []
    watched = SimpleNamespace(
        machine=machine, nodes={PG1: node}, leadership=SimpleNamespace(owner="us", may_act=leads)
    )
    return (
        DeadManRenewal(watched, lost.append, lambda *result: results.append(result)),
        lost,
        results,
    )


async def run_until(renewal, condition):
    task = asyncio.create_task(renewal.run())
    try:
        await until(condition, "the fake has seen it")
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


def test_renewal_is_dated_at_the_hosts_last_reply(host):
    machine = armed_machine()
    renewal, lost, results = renewals(host, machine)
    asyncio.run(run_until(renewal, lambda: len(results) >= 3))
    first, _, third = (int(asked["sent"]) for asked in host.asked[:3])
    assert first == UPTIME_S * 100
    assert first < third <= host.uptime_s * 100
    assert int(host.asked[2]["expires"]) <= (host.uptime_s + 2) * 100
    assert {outcome for outcome, _ in results} == {RenewalResult.ACKNOWLEDGED}
    assert lost == []


def test_daemon_that_is_not_leader_sends_no_renewal(host):
    checks = []

    def leads():
        checks.append(1)
        return False

    renewal, _, results = renewals(host, armed_machine(), leads=leads)
    asyncio.run(run_until(renewal, lambda: len(checks) >= 3))
    assert host.asked == []
    assert results == []


def test_unanswered_renewals_do_not_extend_the_deadline(host):
    machine = armed_machine()
    renewal, lost, results = renewals(host, machine)
    first = machine.dead_man.reading
    host.silent = True
    asyncio.run(run_until(renewal, lambda: len(results) >= 2))
    assert {asked["sent"] for asked in host.asked} == {str(int(UPTIME_S * 100))}
    assert renewal.dead_man.sent_at == first.answered_at
    assert renewal.dead_man.acknowledged_at == first.asked_at
    assert {outcome for outcome, _ in results} == {RenewalResult.UNANSWERED}
    assert lost == []


def test_acknowledged_time_precedes_sent_time(host):
    renewal, _, results = renewals(host, armed_machine())
    asyncio.run(run_until(renewal, lambda: len(results) >= 2))
    dead_man = renewal.dead_man
    assert dead_man.acknowledged_at < dead_man.sent_at < clock.boottime()


@pytest.mark.parametrize(
    ("verdict", "exit_status", "is_lost"),
    [
        ("not_watching", 11, True),
        ("disarmed", 11, True),
        ("fired", 11, True),
        ("stale_epoch", 14, True),
        ("expired", 15, False),
        ("cannot", 16, False),
    ],
)
def test_switch_is_lost_only_if_host_reports_it_ended_or_taken_over(
    host, verdict, exit_status, is_lost
):
    renewal, lost, results = renewals(host, armed_machine())
    host.verdict, host.exit_status = verdict, exit_status
    asyncio.run(run_until(renewal, lambda: len(results) >= 1))
    assert (DeadManLost("first", "it says so") in lost) is is_lost
    assert results[0][0] is (RenewalResult.REFUSED if is_lost else RenewalResult.UNANSWERED)


@pytest.mark.parametrize("phase", [Phase.ASKED, Phase.LOST, Phase.DISARMING])
def test_switch_that_is_not_armed_is_neither_renewed_nor_relied_on(host, phase):
    machine = armed_machine()
    renewal, _, _ = renewals(
        host, replace(machine, dead_man=replace(machine.dead_man, phase=phase))
    )
    assert renewal.dead_man is None
    with pytest.raises(TimeoutError):
        asyncio.run(run_briefly(renewal, host))
    assert host.asked == []


async def run_briefly(renewal, host):
    async with asyncio.timeout(0.2):
        await run_until(renewal, lambda: host.asked)
