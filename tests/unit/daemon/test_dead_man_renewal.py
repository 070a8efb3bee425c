"""Renewals of the dead-man switch: their route, their timestamps, and loss of the switch."""

import asyncio
import contextlib
import math
from dataclasses import replace
from types import SimpleNamespace

import pytest

from failoverd import clock
from failoverd.core.facts.cluster import Outcome
from failoverd.core.facts.dead_man import (
    SHORT_GRANT_S,
    SHORT_MARGIN_S,
    SLOW_TTL_S,
    Phase,
    last_asked_at,
)
from failoverd.core.facts.reserved_names import HOLD_SUFFIX
from failoverd.core.facts.sync_guarantee import SyncGuarantee
from failoverd.core.state.events import DeadManLost
from failoverd.daemon import dead_man_renewal
from failoverd.daemon.dead_man_renewal import DeadManRenewal, RenewalResult
from failoverd.effects.context import Node
from failoverd.transport.budget import Purpose
from failoverd.transport.error_outcomes import Failure
from failoverd.transport.host import Call, HostExit
from failoverd.transport.postgres import SqlAddress, SqlAnswer
from tests.support.builders import PG1, PG2, gone, look, view
from tests.support.lease import LEASE, fencing_cluster, leased_cluster, primary, witness
from tests.support.scripted_host import HostWithLanes
from tests.support.smart_shutdown import shutting_down
from tests.support.virtual_time import BEGAN, run_in_virtual_time, virtual_now

UPTIME_S = 5000.0
DELAY_S = 0.05
"""How long a request takes to reach the host, and a reply to return."""


def uptime_cs() -> int:
    return int((UPTIME_S + virtual_now() - BEGAN) * 100)


class ScriptedHost(HostWithLanes):
    """The primary's host over SSH. It stops answering `silent_after_s` into the test."""

    def __init__(self) -> None:
        super().__init__()
        self.renewals: list[dict[str, str]] = []
        self.silent_after_s = math.inf
        self.name, self.verdict, self.exit_status = LEASE, "renewed", 0

    async def call(self, verb, arguments, *, timeout_s):
        call, is_renewal = Call(PG1, verb, arguments, "nonce"), verb == "dead_man_renew"
        if is_renewal:
            assert int(arguments["sent"]) <= uptime_cs()
            assert int(arguments["expires"]) <= uptime_cs() + 200
            self.renewals.append(dict(arguments))
        if virtual_now() - BEGAN >= self.silent_after_s:
            await asyncio.sleep(timeout_s)
            return call.failed(Failure(Outcome.TIMED_OUT, "no answer in time"), timeout_s)
        await asyncio.sleep(DELAY_S)
        lines = [
            "begin=nonce", "boot_id=boot", f"uptime={uptime_cs() / 100}", f"arming={self.name}",
            f"verdict={self.verdict}", "reason=it says so", "nonce=nonce",
        ]  # fmt: skip
        await asyncio.sleep(DELAY_S)
        return call.answer(self.exit_status if is_renewal else 0, "\n".join(lines), 2 * DELAY_S)


class ScriptedSession:
    """The primary over SQL. `shown` is the watcher's application_name without its clock."""

    def __init__(self) -> None:
        self.renewals: list[int] = []
        self.silent_after_s = math.inf
        self.shown, self.age_s = f"failoverd_watcher {LEASE}", 0.0
        self.on_read = lambda: None
        self.was_terminated = False

    @property
    def usable(self) -> bool:
        return virtual_now() - BEGAN < self.silent_after_s

    @property
    def is_delivered(self) -> bool:
        return self.usable

    async def connect(self, _address, _monotonic, timeout_s, *, purpose):
        assert purpose is Purpose.PROBE
        await asyncio.sleep(DELAY_S if self.usable else timeout_s)
        return None, self if self.usable else None

    async def again(self, _statement, *, timeout_s):
        await asyncio.sleep(DELAY_S)
        name = self.shown and f"{self.shown} {uptime_cs() - int(self.age_s * 100)}"
        await asyncio.sleep(DELAY_S)
        self.on_read()
        return SqlAnswer(look(Outcome.OK, virtual_now()), {"name": name, "age": self.age_s})

    async def run(self, script, *, timeout_s):
        verb, epoch, sent, *length = script.split("'")[1].split()
        assert (verb, epoch) == ("failoverd_renews_for" if length else "failoverd_renews", "0")
        self.renewals.append(int(sent))
        return SqlAnswer(look(Outcome.OK, virtual_now()))

    def terminate(self) -> None:
        self.was_terminated = True


class Renewer:
    """Runs the renewals against a scripted primary, and collects what they report."""

    def __init__(self) -> None:
        self.ssh, self.sql = ScriptedHost(), ScriptedSession()
        self.is_leader, self.polled = True, None
        self.later = None
        """A delay in seconds, and the cluster state that applies after it."""
        self.lost: list[DeadManLost] = []
        self.results: set[RenewalResult] = set()
        address = SqlAddress("127.0.0.1", 1, "failoverd", "postgres", lambda: None, "disable")
        self.watched = SimpleNamespace(
            nodes={PG1: Node(PG1, self.ssh, address, {"port": "5432"})},
            leadership=SimpleNamespace(owner="us", may_act=lambda: self.is_leader),
        )

    def run(self, cluster, seconds=6.5, **changes):
        """Renew the cluster's switch for that long, and return the record of the renewals."""
        machine, self.watched.policy = cluster.machine, cluster.policy
        arming = machine.dead_man and replace(machine.dead_man, **changes)
        self.watched.machine = replace(machine, dead_man=arming)
        renewal = DeadManRenewal(
            self.watched, self.lost.append, lambda result, _: self.results.add(result)
        )

        async def main():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await asyncio.gather(renewal.run(), self._poll())

        run_in_virtual_time(main())
        return renewal.renewals

    async def _poll(self):
        if self.later is not None:
            self.watched.machine = await asyncio.sleep(*self.later)
        while self.polled is not None:
            seen = view(self.polled, witness(), at=virtual_now())
            self.watched.machine = replace(self.watched.machine, view=seen)
            await asyncio.sleep(1)

    @property
    def last_stamp(self) -> float:
        """The latest timestamp of any renewal, on the daemon's clock."""
        stamps = [*self.sql.renewals, *(int(asked["sent"]) for asked in self.ssh.renewals)]
        return BEGAN + max(stamps) / 100 - UPTIME_S


@pytest.fixture
def renewer(monkeypatch):
    renewer = Renewer()
    monkeypatch.setattr(clock, "monotonic", virtual_now)
    monkeypatch.setattr(clock, "boottime", virtual_now)
    monkeypatch.setattr(dead_man_renewal, "connect", renewer.sql.connect)
    return renewer


class StuckSession(ScriptedSession):
    """A session whose backend never answers, although the host acknowledges each request."""

    async def again(self, _statement, *, timeout_s):
        await asyncio.sleep(timeout_s)
        return SqlAnswer(look(Outcome.TIMED_OUT, virtual_now()))


@pytest.mark.parametrize(("polled", "is_replaced"), [(primary(), True), (gone(), False)])
def test_stuck_session_is_replaced_only_if_the_polls_are_answered(
    renewer, monkeypatch, polled, is_replaced
):
    sessions = iter([StuckSession(), renewer.sql])

    async def connect(*_, **__):
        return None, next(sessions)

    monkeypatch.setattr(dead_man_renewal, "connect", connect)
    renewer.polled, renewer.ssh.silent_after_s = polled, 0.0
    renewer.run(leased_cluster())
    assert bool(renewer.sql.renewals) == is_replaced


def test_lease_is_renewed_over_sql_every_second_without_ssh(renewer):
    renewals = renewer.run(leased_cluster())
    assert (len(renewer.sql.renewals), len(renewer.ssh.renewals[1:])) == (7, 0)
    assert (renewer.results, renewer.lost) == ({RenewalResult.ACKNOWLEDGED}, [])
    assert renewals.acknowledged == LEASE
    assert renewals.acknowledged_at <= renewer.last_stamp <= renewals.sent_at


@pytest.mark.parametrize("is_leader", [True, False])
@pytest.mark.parametrize(
    ("others", "is_ended"),
    [({"application_sessions": 1}, False), ({"has_watcher": True}, False), ({}, True)],
)
def test_session_ends_once_a_shutdown_waits_only_for_daemons(renewer, others, is_ended, is_leader):
    cluster, states = leased_cluster(), []
    seen = view(shutting_down(**others), witness(), at=BEGAN)

    async def shut_down():
        await asyncio.sleep(1.5)
        renewer.watched.machine = replace(renewer.watched.machine, view=seen)
        renewer.is_leader = is_leader
        states.append(await asyncio.sleep(0.01, renewer.sql.was_terminated))
        await asyncio.sleep(1.5)
        states.append(renewer.sql.was_terminated)

    renewer._poll = shut_down
    renewer.run(cluster)
    assert states == [False, is_ended]


def test_unconfigured_switch_is_renewed_once_the_state_shows_it(renewer):
    cluster = leased_cluster()
    renewer.later = 1.5, cluster.machine
    renewer.run(
        SimpleNamespace(
            machine=replace(cluster.machine, dead_man=None),
            policy=replace(cluster.policy, dead_man=None),
        )
    )
    assert len(renewer.sql.renewals) == 5


@pytest.mark.parametrize("route", ["sql", "ssh"])
def test_either_route_alone_keeps_the_lease_renewed(renewer, route):
    getattr(renewer, route).silent_after_s = 2
    renewer.polled = primary()
    renewals = renewer.run(leased_cluster(), 10.5)
    assert min(renewer.last_stamp, renewals.acknowledged_at) > BEGAN + 8.5
    assert renewer.lost == []


def test_lease_whose_watcher_still_waits_for_a_renewal_is_renewed_over_ssh_too(renewer):
    renewer.sql.shown = f"failoverd_waiting {LEASE}"
    renewer.run(leased_cluster())
    assert (len(renewer.ssh.renewals), renewer.lost) == (7, [])


def test_daemon_that_is_not_leader_sends_no_renewal(renewer):
    renewer.is_leader = False
    renewer.run(leased_cluster())
    assert (renewer.sql.renewals, renewer.ssh.renewals, renewer.results) == ([], [], set())


def test_silent_host_neither_postpones_the_expiry_nor_loses_the_switch(renewer):
    renewer.ssh.silent_after_s = renewer.sql.silent_after_s = 2.5
    renewer.polled = gone()
    renewals = renewer.run(leased_cluster(), 20)
    assert renewals.acknowledged_at <= renewer.last_stamp <= renewals.sent_at < BEGAN + 2.5
    assert RenewalResult.UNANSWERED in renewer.results
    assert (renewer.lost, renewals.unwatched_since) == ([], None)


def test_poll_from_before_the_silence_does_not_lose_the_switch(renewer):
    renewer.ssh.silent_after_s = renewer.sql.silent_after_s = 2.5
    renewer.run(leased_cluster(), 20)
    assert renewer.lost == []


def test_switch_is_lost_if_renewals_fail_while_the_primary_answers(renewer):
    renewer.ssh.silent_after_s = renewer.sql.silent_after_s = 2.5
    renewer.polled = primary()
    renewer.run(leased_cluster(), 20)
    assert DeadManLost(LEASE, "its service on the host is not seen running") in renewer.lost


@pytest.mark.parametrize(
    ("shown", "age_s"),
    [("", 0.0), ("failoverd_watcher released", 0.0), (f"failoverd_watcher {LEASE}", 3.0)],
    ids=["no session", "released", "stalled"],
)
@pytest.mark.parametrize(("seconds", "is_lost"), [(2.4, False), (3.5, True)])
def test_lease_is_lost_if_the_primary_keeps_answering_without_its_watcher(
    renewer, shown, age_s, seconds, is_lost
):
    renewer.ssh.silent_after_s = 0
    renewer.sql.shown, renewer.sql.age_s = shown, age_s
    assert renewer.run(leased_cluster(), seconds).unwatched_since is not None
    assert bool(renewer.lost) is is_lost


@pytest.mark.parametrize(
    ("name", "verdict", "exit_status", "why"),
    [
        (LEASE, "not_watching", 11, "it says so"),
        (LEASE, "disarmed", 11, "it says so"),
        (LEASE, "fired", 11, "it says so"),
        (LEASE, "stale_epoch", 14, "it says so"),
        ("another", "renewed", 0, "the host no longer has it"),
        (LEASE, "expired", 15, ""),
        (LEASE, "cannot", 16, ""),
    ],
)
def test_switch_is_lost_only_if_host_reports_it_ended_or_taken_over(
    renewer, name, verdict, exit_status, why
):
    renewer.ssh.name, renewer.ssh.verdict, renewer.ssh.exit_status = name, verdict, exit_status
    renewer.sql.silent_after_s = 0
    renewer.run(leased_cluster(), 0.5)
    assert renewer.lost == ([DeadManLost(LEASE, why)] if why else [])
    assert renewer.results == {RenewalResult.REFUSED if why else RenewalResult.UNANSWERED}


@pytest.mark.parametrize("phase", [Phase.ASKED, Phase.LOST, Phase.DISARMING])
def test_lease_that_may_be_running_is_renewed_but_not_relied_on(renewer, phase):
    renewals = renewer.run(leased_cluster(), phase=phase, name="", marker="")
    assert BEGAN + 5 < renewer.last_stamp <= renewals.sent_at
    assert (renewals.acknowledged, renewer.results, renewer.lost) == ("", set(), [])


def test_renewal_is_not_sent_if_fencing_began_while_the_clock_was_read(renewer):
    fencing = fencing_cluster().machine
    renewer.sql.on_read = lambda: setattr(renewer.watched, "machine", fencing)
    renewer.ssh.silent_after_s = 0
    assert renewer.run(leased_cluster()).sent_at == -math.inf
    assert (renewer.sql.renewals, renewer.ssh.renewals) == ([], [])


def test_renewals_resume_at_once_when_a_failover_is_abandoned(renewer):
    renewer.later = 3.25, leased_cluster().machine
    renewer.run(fencing_cluster(), 3.7)
    assert len(renewer.sql.renewals) == 1
    assert renewer.last_stamp > BEGAN + 3.25


@pytest.mark.parametrize(
    ("phase", "is_slow", "has_session", "uses_ssh"),
    [
        (Phase.ASKED, True, True, False),
        (Phase.ASKED, True, False, True),
        (Phase.ASKED, False, True, True),
        (Phase.ARMED, True, True, True),
    ],
)
def test_slow_host_is_spared_renewals_over_ssh_while_it_arms(
    renewer, phase, is_slow, has_session, uses_ssh
):
    renewer.sql.shown, renewer.sql.silent_after_s = "", math.inf if has_session else 0
    if is_slow:
        renewer.ssh.budget.note_lagging_server(BEGAN)
    renewer.run(leased_cluster(), phase=phase)
    # The first one is sent before the session is open.
    assert (len(renewer.ssh.renewals) > 1) == uses_ssh


class FullWitness(ScriptedHost):
    """A witness's host, whose server has no free replication slot."""

    refusals = 0

    async def call(self, verb, arguments, *, timeout_s):
        if verb != "dead_man_hold":
            return await super().call(verb, arguments, timeout_s=timeout_s)
        self.refusals += 1
        reply = "begin=nonce\nverdict=not_held\nreason=all slots are in use\nnonce=nonce"
        return Call(PG2, verb, arguments, "nonce").answer(HostExit.NOT_DONE, reply, 0.0)


def sized_cluster(renewer, witness_host):
    """Return a synchronous cluster with a sized lease, whose witness has that host."""
    cluster, nodes = leased_cluster(), renewer.watched.nodes
    nodes[PG2] = replace(nodes[PG1], name=PG2, host=witness_host)
    promise = SyncGuarantee("pg2", frozenset({"pg2"}), in_force=True)
    memory = replace(cluster.machine.memory, promise=promise)
    arming = replace(cluster.machine.dead_man, is_sized=True)
    machine = replace(cluster.machine, memory=memory, dead_man=arming)
    return SimpleNamespace(machine=machine, policy=cluster.policy)


def test_witness_without_a_free_slot_is_rarely_asked_for_the_hold(renewer):
    host = FullWitness()
    renewer.run(sized_cluster(renewer, host), 600)
    assert 2 <= host.refusals <= 8


class StalledWitness(ScriptedHost):
    """A witness's host whose disk stalls during the first request for the hold."""

    def __init__(self, stall_s: float) -> None:
        super().__init__()
        self._stall_s, self._holds = stall_s, 0

    async def call(self, verb, arguments, *, timeout_s):
        self._holds += verb == "dead_man_hold"
        is_stalled = self._holds and virtual_now() - BEGAN < self._stall_s
        self.silent_after_s = 0.0 if is_stalled else math.inf
        return await super().call(verb, arguments, timeout_s=timeout_s)


def test_hold_of_an_unanswered_request_does_not_shorten_the_proof(renewer):
    """No timeout interrupts the fsync of a new slot, which appears whenever the disk returns."""
    renewals = renewer.run(sized_cluster(renewer, StalledWitness(math.inf)), 60)
    assert last_asked_at(PG2, BEGAN + 60, renewals, None) == BEGAN + 60


@pytest.mark.parametrize("is_inherited", [False, True])
def test_hold_that_has_appeared_counts_once_a_request_is_answered(renewer, is_inherited):
    cluster = sized_cluster(renewer, StalledWitness(30.0))
    seen = view(primary(), witness(LEASE, LEASE + HOLD_SUFFIX))
    renewer.later = (0.0 if is_inherited else 3.0, replace(cluster.machine, view=seen))
    renewals = renewer.run(cluster, 60)
    asked_at = last_asked_at(PG2, BEGAN + 60, renewals, BEGAN if is_inherited else None)
    assert BEGAN + 30 < asked_at < BEGAN + 45


def test_long_lease_is_renewed_only_as_often_as_its_watcher_looks(renewer):
    renewer.run(sized_cluster(renewer, ScriptedHost()), 30, ttl_s=SLOW_TTL_S)
    assert 7 <= len(renewer.sql.renewals) <= 11
    assert len(renewer.ssh.renewals) <= 1, "only the first one may go over SSH"


class SlowSession(ScriptedSession):
    """A primary that answers promptly, except once after 5 s, when its watcher shows `shown`."""

    def __init__(self, shown: str) -> None:
        super().__init__()
        self._later = [shown]

    async def again(self, statement, *, timeout_s):
        if self._later and virtual_now() - BEGAN > 5:
            self.shown = await asyncio.sleep(0.6, self._later.pop())
        return await super().again(statement, timeout_s=timeout_s)


@pytest.mark.parametrize(("word", "is_overloaded"), [("watcher", False), ("wavering", True)])
def test_one_slow_answer_is_an_overload_only_if_the_watcher_is_starved(
    renewer, monkeypatch, word, is_overloaded
):
    renewer.sql = SlowSession(f"failoverd_{word} {LEASE}")
    monkeypatch.setattr(dead_man_renewal, "connect", renewer.sql.connect)
    renewer.run(sized_cluster(renewer, ScriptedHost()), 6.9)
    assert [event.is_overloaded for event in renewer.lost] == [True] * is_overloaded
    assert (renewer.watched.nodes[PG1].address.budget.late_answer_at > BEGAN) is is_overloaded


class SteppedSession(ScriptedSession):
    """A primary whose wall clock is set forward just after its last heartbeat, at 20 s."""

    def __init__(self, step_s: float) -> None:
        super().__init__()
        self._step_s = step_s

    async def again(self, statement, *, timeout_s):
        answer = await super().again(statement, timeout_s=timeout_s)
        if virtual_now() - BEGAN < 20:
            return answer
        return SqlAnswer(answer.look, {**answer.row, "age": self._step_s})


@pytest.mark.parametrize("step_s", [0.0, 0.8, 3600.0])
def test_forward_step_of_the_primarys_clock_does_not_outlast_the_proof(
    renewer, monkeypatch, step_s
):
    renewer.sql = SteppedSession(step_s)
    monkeypatch.setattr(dead_man_renewal, "connect", renewer.sql.connect)
    monkeypatch.setattr(dead_man_renewal, "sized_grant_s", lambda *_, **__: SHORT_GRANT_S)
    renewals = renewer.run(sized_cluster(renewer, ScriptedHost()), 20.9)
    margin_s = renewals.sized_until - (renewer.last_stamp + SHORT_GRANT_S)
    assert SHORT_MARGIN_S <= margin_s < SHORT_MARGIN_S + 2 * DELAY_S
