"""Looks at real servers that hang, refuse and come back: bounded, and nothing is left behind."""

from __future__ import annotations

import asyncio
import gc
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.clock import monotonic
from failoverd.core.diagnosis.memory import update_calibrations
from failoverd.core.facts.cluster import ClusterView, NodeName, NodeReport, Outcome
from failoverd.demo import postgres
from failoverd.effects.context import Node
from failoverd.probe.node import Attention, NodeProbe
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers
from tests.cluster.harness.nodes import node
from tests.support.waiting import until, wait_until

PATIENCE_S = 3.0
"""Enough for whoever answers at all."""


def probe(of: Node) -> NodeProbe:
    return NodeProbe(of.name, of.address, of.host, of.arguments, monotonic, lambda: None)


def attention(**over) -> Attention:
    usual = {
        "is_primary": True,
        "in_doubt": False,
        "host": True,
        "fresh": True,
        "write_check": True,
        "primary_address": None,
        "timeout_s": PATIENCE_S,
    }
    return Attention(**{**usual, **over})


async def look(one: NodeProbe, **over):
    return await one.round(attention(**over), lambda: None, lambda _: 0.0)


def descriptors() -> int:
    gc.collect()
    return len(list(Path("/proc/self/fd").iterdir()))


async def test_a_round_tells_everything_of_a_primary_and_of_a_standby(pair):
    primary, standby = (probe(node(pair, server)) for server in pair.servers)
    one, two = await look(primary), await look(standby, is_primary=False)
    assert one.held.ok and one.fresh.ok and one.write.ok and one.host.look.ok
    assert one.server is not None and not one.server.in_recovery
    assert one.server.timeline == 1 and one.server.written_lsn is not None
    assert [sender.application_name for sender in one.server.senders] == ["pg2"]
    assert two.server is not None and two.server.in_recovery
    assert two.server.receiver is not None and two.server.receiver.status == "streaming"
    assert two.server.receiver.sender_port == pair.primary.port
    assert two.server.system_identifier == one.server.system_identifier
    assert one.host.facts is not None
    assert one.server.backend_pid in {pid for pid, _ in one.host.facts.processes}
    assert ClusterView({one.name: one, two.name: two}).report(one.name).writable
    await asyncio.gather(primary.close(), standby.close())


@pytest.mark.long
async def test_a_standby_that_a_restore_has_left_a_recovery_target_says_so(pair):
    _, standby = pair.servers
    postgres.sql(standby, "alter system set recovery_target_time = '2040-01-01';")
    postgres.stop(standby)
    servers.start(standby)
    looks = probe(node(pair, standby))
    report = await look(looks, is_primary=False)
    assert report.server is not None and report.server.recovery_target
    await looks.close()


@pytest.mark.long
async def test_a_busy_host_is_no_silent_one_as_long_as_its_server_answers(pair):
    """Where it counts as silent nobody may be fenced, and no switchover begins."""

    class BusyHost(LocalHost):
        async def _run(self, *words, **more):
            await asyncio.sleep(2.0)
            return await super()._run(*words, **more)

    busy = BusyHost(NodeName("pg1"), monotonic)
    looks = probe(replace(node(pair, pair.primary), host=busy))
    reports = [await look(looks, timeout_s=1.0)]
    async with asyncio.timeout(60):
        while not reports[-1].host.look.ok:
            await asyncio.sleep(0.02)
            reports.append(await look(looks, timeout_s=1.0))
    assert len(reports) > 3, "every round waits for it"
    assert update_calibrations({}, reports[-1])
    doubted = await look(looks, timeout_s=1.0, in_doubt=True)
    assert doubted.host.look.ok
    postgres.kill(pair.primary)
    dead = await look(looks, timeout_s=1.0)
    assert dead.host.look.outcome is Outcome.TIMED_OUT
    await looks.close()


@pytest.mark.long
async def test_between_fresh_connections_the_held_session_is_asked_alone(pair):
    primary = probe(node(pair, pair.primary))
    first = await look(primary)
    second = await look(primary, fresh=False)
    assert second.held.ok and second.server is not None
    assert second.fresh == first.fresh
    postgres.kill(pair.primary)
    dead = await look(primary, fresh=False)
    assert dead.fresh.outcome is Outcome.REFUSED
    await primary.close()


@pytest.mark.long
async def test_the_held_session_is_renewed_after_somebody_terminated_it(pair):
    primary = probe(node(pair, pair.primary))
    await look(primary)
    postgres.sql(
        pair.primary,
        "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'failoverd'",
    )
    again = await look(primary)
    assert again.held.ok and again.fresh.ok and again.writable
    await primary.close()


@pytest.mark.long
@pytest.mark.parametrize("host", [False, True])
async def test_a_new_connection_that_is_not_due_is_tried_while_the_open_session_hangs(pair, host):
    primary = probe(node(pair, pair.primary))
    await look(primary)
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    hung = await look(primary, fresh=False, host=host, timeout_s=1.5)
    postgres.signal_all(pair.primary, signal.SIGCONT)
    assert (hung.held.outcome, hung.fresh.outcome) == (Outcome.TIMED_OUT, Outcome.TIMED_OUT)
    assert hung.began_at < hung.fresh.began_at < hung.held.ended_at
    await primary.close()


@pytest.mark.long
async def test_a_killed_server_refuses_and_a_hung_one_times_out(pair):
    primary = probe(node(pair, pair.primary))
    await look(primary)
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    hung = await look(primary)
    assert (hung.held.outcome, hung.fresh.outcome) == (Outcome.TIMED_OUT, Outcome.TIMED_OUT)
    assert hung.host.look.ok and hung.host.local_socket.outcome is Outcome.TIMED_OUT
    assert hung.host.facts is not None
    assert {state for _, state in hung.host.facts.processes} == {"T"}
    postgres.signal_all(pair.primary, signal.SIGCONT)
    postgres.kill(pair.primary)
    killed = await look(primary)
    assert killed.held.outcome is Outcome.LOST
    assert killed.fresh.outcome is Outcome.REFUSED
    assert killed.host.facts is not None and not killed.host.facts.listener
    await primary.close()


@pytest.mark.long
@pytest.mark.parametrize("in_passing", [False, True])
async def test_nobody_is_asked_about_a_silence_that_may_be_our_own_lag(pair, in_passing):
    """To ask more would make a loop that has too much to do later still, for ever."""
    primary = probe(node(pair, pair.primary))
    await look(primary)
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    doubts: list[str] = []

    async def asked_with(lag_s: float) -> NodeReport:
        passing = attention(in_doubt=False, fresh=False, host=in_passing)
        return await primary.round(passing, lambda: doubts.append("doubt"), lambda _: lag_s)

    late = await asked_with(PATIENCE_S)
    assert late.our_fault and not late.held.ok and not doubts
    in_time = await asked_with(0.0)
    assert not in_time.our_fault and not in_time.held.ok and doubts
    assert in_time.host.local_socket.outcome is Outcome.TIMED_OUT
    postgres.signal_all(pair.primary, signal.SIGCONT)
    await primary.close()


@pytest.mark.long
async def test_a_calm_round_leaves_nothing_to_look_through_for_garbage(pair):
    """With a thousand clusters such looks are what makes polls late."""
    primary = probe(node(pair, pair.primary))
    calm = {"in_doubt": False, "host": False, "fresh": False, "write_check": False}
    await look(primary)
    for _ in range(3):
        await look(primary, **calm)
    gc.collect()
    gc.disable()
    try:
        for _ in range(50):
            assert (await look(primary, **calm)).held.ok
        assert gc.collect() < 50
    finally:
        gc.enable()
    await primary.close()


@pytest.mark.long
async def test_nothing_leaks_over_a_thousand_looks_at_a_hung_server(pair):
    of = node(pair, pair.primary)
    loop_tasks, open_before = len(asyncio.all_tasks()), descriptors()
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    for _ in range(50):
        looks = await asyncio.gather(*(connect(of.address, monotonic, 0.05) for _ in range(20)))
        assert {found.outcome for found, _ in looks} == {Outcome.TIMED_OUT}
    await until(lambda: len(asyncio.all_tasks()) == loop_tasks, "every task has ended")
    await until(lambda: descriptors() <= open_before + 2, "every descriptor is closed")
    postgres.signal_all(pair.primary, signal.SIGCONT)


@pytest.mark.long
async def test_nothing_leaks_when_held_sessions_time_out(pair):
    of = node(pair, pair.primary)
    loop_tasks, open_before = len(asyncio.all_tasks()), descriptors()
    for _ in range(10):
        opened = await asyncio.gather(*(connect(of.address, monotonic, 5) for _ in range(5)))
        postgres.signal_all(pair.primary, signal.SIGSTOP)
        sessions = [session for _, session in opened if session is not None]
        assert len(sessions) == 5
        answers = await asyncio.gather(*(s.row("select 1", timeout_s=0.05) for s in sessions))
        assert {answer.look.outcome for answer in answers} == {Outcome.TIMED_OUT}
        assert not any(session.usable for session in sessions)
        postgres.signal_all(pair.primary, signal.SIGCONT)
        await until(lambda: len(asyncio.all_tasks()) == loop_tasks, "every task has ended")
    await until(lambda: descriptors() <= open_before + 2, "every descriptor is closed")


@pytest.mark.long
@pytest.mark.parametrize("address", ["192.0.2.1:5432", "localhost:1"])
async def test_an_address_where_nothing_answers_is_bounded(pair, address):
    host, _, port = address.rpartition(":")
    of = SqlAddress(host, int(port), "failoverd", "postgres", lambda: "x", "disable")
    found, session = await connect(of, monotonic, PATIENCE_S)
    assert session is None
    assert not found.ok
    assert found.ended_at - found.began_at < PATIENCE_S * 3


TRANSLATIONS = Path("/usr/share/locale/de/LC_MESSAGES")


@pytest.fixture
def german(monkeypatch, grounds, room, running):
    """Its lc_messages is German; LANGUAGE stands for that, since the locale may be missing."""
    found = [one for one in servers.binaries_by_major() if str(one.directory).startswith("/usr")]
    if not found or not list(TRANSLATIONS.glob("postgres-*")):
        pytest.skip("no PostgreSQL with its translations here")
    plain, ground = postgres.clean_environment, grounds(found[0])
    with monkeypatch.context() as patched:
        language = {"LANGUAGE": "de", "LC_ALL": "C.UTF-8", "LANG": "C.UTF-8"}
        patched.setattr(postgres, "clean_environment", lambda: {**plain(), **language})
        return running(servers.start_primary(ground, room, lc_messages="C.UTF-8"))


def probe_of(server) -> NodeProbe:
    asked = servers.ask_about(server)
    address = SqlAddress("127.0.0.1", server.port, "postgres", "postgres", lambda: "x", "disable")
    name = NodeName(server.name)
    return NodeProbe(name, address, asked.host, asked.arguments, monotonic, lambda: None)


def lets_nobody_in(server) -> bool:
    try:
        postgres.sql(server, "select 1")
    except postgres.PostgresFailed:
        return True
    return False


@pytest.mark.long
async def test_a_shutdown_is_known_in_every_language(german):
    """By who still has a session; for whoever has none, by postmaster.pid."""
    waits, comes_later = probe_of(german), probe_of(german)
    await look(waits)
    postgres.pg_ctl(german, "stop", "-m", "smart", "-W")

    await asyncio.to_thread(wait_until, lambda: lets_nobody_in(german), 20, "it shuts down")
    by_session, by_host = await look(waits), await look(comes_later)
    assert "57P03" in by_session.fresh.detail and "shutting down" not in by_session.fresh.detail
    assert by_session.held.ok and by_session.fresh.outcome is Outcome.SHUTTING_DOWN
    assert not by_host.held.ok and by_host.fresh.outcome is Outcome.SHUTTING_DOWN
    await asyncio.gather(waits.close(), comes_later.close())


def make_slow_to_start(server) -> None:
    """A passphrase is asked for after postmaster.pid was written, and before the start time."""
    servers.certify(server, passphrase="x")
    postgres.sql(server, "alter system set ssl = on;")
    postgres.sql(server, "alter system set ssl_passphrase_command = 'sleep 3; echo x';")
    postgres.stop(server)
    servers.start(server)


@pytest.mark.long
async def test_the_run_of_a_server_that_was_slow_to_start_is_known(primary):
    make_slow_to_start(primary)
    started = "select floor(extract(epoch from pg_postmaster_start_time()))"
    looks = probe_of(primary)
    report = await look(looks)
    assert report.server is not None and report.host.facts is not None
    written = (primary.data_dir / "postmaster.pid").read_text().splitlines()[2]
    assert int(postgres.sql(primary, started)) - int(written) > 1
    assert report.server.postmaster_started == report.host.facts.postmaster_started
    calm = await look(looks, host=False)
    assert calm.server is not None
    assert calm.server.postmaster_started == report.server.postmaster_started
    assert update_calibrations({}, report)
    await looks.close()
