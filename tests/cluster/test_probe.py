"""Probes of real servers that hang, refuse connections or recover: timeouts and leaks."""

import asyncio
import gc
import signal
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.clock import monotonic
from failoverd.core.diagnosis.calibration import update_calibrations
from failoverd.core.facts.cluster import ClusterView, NodeReport, Outcome
from failoverd.core.facts.values import NodeName
from failoverd.demo import postgres
from failoverd.effects.context import Node
from failoverd.probe.node import Attention, NodeProbe
from failoverd.transport.budget import SLOW_HOST_PATIENCE_S
from failoverd.transport.local import LocalHost
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers
from tests.cluster.harness.nodes import node
from tests.support.descriptors import open_descriptors
from tests.support.waiting import until, wait_until

pytestmark = pytest.mark.long

TIMEOUT_S = 3.0
"""A timeout long enough for any responsive server."""


def probe(target: Node) -> NodeProbe:
    return NodeProbe(
        target.name, target.address, target.host, target.arguments, monotonic, lambda: None
    )


def attention(**overrides) -> Attention:
    defaults = {
        "is_primary": True,
        "in_doubt": False,
        "host": True,
        "fresh": True,
        "write_check": True,
        "primary_address": None,
        "timeout_s": TIMEOUT_S,
    }
    return Attention(**{**defaults, **overrides})


async def poll(node_probe: NodeProbe, **overrides):
    return await node_probe.round(attention(**overrides), lambda: None, lambda _: 0.0)


def descriptors() -> int:
    gc.collect()
    return open_descriptors()


async def test_poll_reports_the_state_of_primary_and_standby(pair):
    primary, standby = (probe(node(pair, server)) for server in pair.servers)
    pg1, pg2 = await poll(primary), await poll(standby, is_primary=False)
    assert pg1.held.ok and pg1.fresh.ok and pg1.write.ok and pg1.host.look.ok
    assert pg1.server is not None and not pg1.server.in_recovery
    assert pg1.server.timeline == 1 and pg1.server.written_lsn is not None
    assert [sender.application_name for sender in pg1.server.senders] == ["pg2"]
    assert pg2.server is not None and pg2.server.in_recovery
    assert pg2.server.receiver is not None and pg2.server.receiver.status == "streaming"
    assert pg2.server.receiver.sender_port == pair.primary.port
    assert pg2.server.system_identifier == pg1.server.system_identifier
    assert pg1.host.facts is not None
    assert pg1.server.backend_pid in {pid for pid, _ in pg1.host.facts.processes}
    assert ClusterView({pg1.name: pg1, pg2.name: pg2}).report(pg1.name).writable
    await asyncio.gather(primary.close(), standby.close())


@pytest.mark.campaign
async def test_leftover_recovery_target_on_a_standby_is_reported(pair):
    _, standby = pair.servers
    postgres.sql(standby, "alter system set recovery_target_time = '2040-01-01';")
    postgres.stop(standby)
    servers.start(standby)
    node_probe = probe(node(pair, standby))
    report = await poll(node_probe, is_primary=False)
    assert report.server is not None and report.server.recovery_target
    await node_probe.close()


@pytest.mark.campaign
async def test_slow_host_is_not_reported_as_timed_out_while_its_server_answers(pair):
    """A host reported as timed out would block fencing and switchovers."""

    class BusyHost(LocalHost):
        delay_s = 2.0

        async def _run(self, *words, **more):
            await asyncio.sleep(self.delay_s)
            return await super()._run(*words, **more)

    busy = BusyHost(NodeName("pg1"), monotonic)
    node_probe = probe(replace(node(pair, pair.primary), host=busy))
    reports = [await poll(node_probe, timeout_s=1.0)]
    async with asyncio.timeout(60):
        while not reports[-1].host.look.ok:
            await asyncio.sleep(0.02)
            reports.append(await poll(node_probe, timeout_s=1.0))
    assert len(reports) > 3, "every round waits for it"
    assert update_calibrations({}, reports[-1])
    doubted = await poll(node_probe, timeout_s=1.0, in_doubt=True)
    assert doubted.host.look.ok
    postgres.kill(pair.primary)
    busy.delay_s = SLOW_HOST_PATIENCE_S + 3  # A host that is known to be slow gets more time.
    dead = await poll(node_probe, timeout_s=1.0)
    assert dead.host.look.outcome is Outcome.TIMED_OUT
    await node_probe.close()
    await busy.close()


@pytest.mark.campaign
async def test_poll_uses_only_the_open_session_between_new_connections(pair):
    primary = probe(node(pair, pair.primary))
    first = await poll(primary)
    second = await poll(primary, fresh=False)
    assert second.held.ok and second.server is not None
    assert second.fresh == first.fresh
    postgres.kill(pair.primary)
    dead = await poll(primary, fresh=False)
    assert dead.fresh.outcome is Outcome.REFUSED
    await primary.close()


@pytest.mark.campaign
async def test_terminated_session_is_reopened(pair):
    primary = probe(node(pair, pair.primary))
    await poll(primary)
    postgres.sql(
        pair.primary,
        "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'failoverd'",
    )
    again = await poll(primary)
    assert again.held.ok and again.fresh.ok and again.writable
    await primary.close()


@pytest.mark.campaign
@pytest.mark.parametrize("host", [False, True])
async def test_new_connection_is_tried_early_while_the_open_session_hangs(pair, host):
    primary = probe(node(pair, pair.primary))
    await poll(primary)
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    hung = await poll(primary, fresh=False, host=host, timeout_s=1.5)
    postgres.signal_all(pair.primary, signal.SIGCONT)
    assert (hung.held.outcome, hung.fresh.outcome) == (Outcome.TIMED_OUT, Outcome.TIMED_OUT)
    assert hung.began_at < hung.fresh.began_at < hung.held.ended_at
    await primary.close()


@pytest.mark.campaign
async def test_killed_server_refuses_and_hung_server_times_out(pair):
    primary = probe(node(pair, pair.primary))
    await poll(primary)
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    hung = await poll(primary)
    assert (hung.held.outcome, hung.fresh.outcome) == (Outcome.TIMED_OUT, Outcome.TIMED_OUT)
    assert hung.host.look.ok and hung.host.local_socket.outcome is Outcome.TIMED_OUT
    assert hung.host.facts is not None
    assert {state for _, state in hung.host.facts.processes} == {"T"}
    postgres.signal_all(pair.primary, signal.SIGCONT)
    postgres.kill(pair.primary)
    killed = await poll(primary)
    assert killed.held.outcome is Outcome.LOST
    assert killed.fresh.outcome is Outcome.REFUSED
    assert killed.host.facts is not None and not killed.host.facts.listener
    await primary.close()


@pytest.mark.campaign
@pytest.mark.parametrize("in_passing", [False, True])
async def test_timeout_caused_by_event_loop_lag_triggers_no_extra_probes(pair, in_passing):
    """Extra probes would add to the load of an event loop that is already behind."""
    primary = probe(node(pair, pair.primary))
    await poll(primary)
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    doubts: list[str] = []

    async def poll_with_lag(lag_s: float) -> NodeReport:
        passing = attention(in_doubt=False, fresh=False, host=in_passing)
        return await primary.round(passing, lambda: doubts.append("doubt"), lambda _: lag_s)

    late = await poll_with_lag(TIMEOUT_S)
    assert late.our_fault and not late.held.ok and not doubts
    in_time = await poll_with_lag(0.0)
    assert not in_time.our_fault and not in_time.held.ok and doubts
    assert in_time.host.local_socket.outcome is Outcome.TIMED_OUT
    postgres.signal_all(pair.primary, signal.SIGCONT)
    await primary.close()


@pytest.mark.campaign
async def test_safeguards_are_verified_although_the_primary_is_always_in_doubt(pair, monkeypatch):
    monkeypatch.setattr("failoverd.probe.node.PRIMARY_OVERDUE_S", 1.0)
    node_probe, facts = probe(node(pair, pair.primary)), None
    async with asyncio.timeout(60):
        while facts is None or facts.missing_safeguards is None:
            facts = (await poll(node_probe, in_doubt=True)).host.facts
    assert facts.missing_safeguards == frozenset()
    await node_probe.close()


@pytest.mark.campaign
async def test_routine_poll_creates_no_reference_cycles(pair):
    """With a thousand clusters, garbage collection pauses would delay the polls."""
    primary = probe(node(pair, pair.primary))
    routine = {"in_doubt": False, "host": False, "fresh": False, "write_check": False}
    await poll(primary)
    for _ in range(3):
        await poll(primary, **routine)
    gc.collect()
    gc.disable()
    try:
        for _ in range(300):
            assert (await poll(primary, **routine)).held.ok
        assert gc.collect() < 300
    finally:
        gc.enable()
        await primary.close()


@pytest.mark.campaign
async def test_thousand_connection_attempts_to_a_hung_server_leak_nothing(pair):
    target = node(pair, pair.primary)
    loop_tasks, open_before = len(asyncio.all_tasks()), descriptors()
    postgres.signal_all(pair.primary, signal.SIGSTOP)
    for _ in range(50):
        attempts = await asyncio.gather(
            *(connect(target.address, monotonic, 0.05) for _ in range(20))
        )
        assert {attempt.outcome for attempt, _ in attempts} == {Outcome.TIMED_OUT}
    # The first logins are watched until the server lets go of them, and hold back all others.
    assert descriptors() <= open_before + 2 + 20
    postgres.signal_all(pair.primary, signal.SIGCONT)
    await until(lambda: len(asyncio.all_tasks()) == loop_tasks, "every task has ended")
    await until(lambda: descriptors() <= open_before + 2, "every descriptor is closed")


@pytest.mark.campaign
async def test_session_timeouts_leak_nothing(pair):
    target = node(pair, pair.primary)
    loop_tasks, open_before = len(asyncio.all_tasks()), descriptors()
    for _ in range(10):
        opened = await asyncio.gather(*(connect(target.address, monotonic, 5) for _ in range(5)))
        postgres.signal_all(pair.primary, signal.SIGSTOP)
        sessions = [session for _, session in opened if session is not None]
        assert len(sessions) == 5
        answers = await asyncio.gather(*(s.row("select 1", timeout_s=0.05) for s in sessions))
        assert {answer.look.outcome for answer in answers} == {Outcome.TIMED_OUT}
        assert not any(session.usable for session in sessions)
        postgres.signal_all(pair.primary, signal.SIGCONT)
        await until(lambda: len(asyncio.all_tasks()) == loop_tasks, "every task has ended")
    await until(lambda: descriptors() <= open_before + 2, "every descriptor is closed")


@pytest.mark.parametrize(
    ("listens", "expected"), [(True, Outcome.TIMED_OUT), (False, Outcome.REFUSED)]
)
async def test_connection_to_an_unresponsive_address_fails_within_the_timeout(listens, expected):
    with socket.socket() as server, socket.socket() as queued:
        server.bind(("127.0.0.1", 0))
        port = server.getsockname()[1]
        if listens:
            # With a full accept queue the kernel drops SYN packets, as a dead host would.
            server.listen(0)
            queued.connect(("127.0.0.1", port))
        address = SqlAddress("127.0.0.1", port, "failoverd", "postgres", lambda: "x", "disable")
        attempt, session = await connect(address, monotonic, TIMEOUT_S)
    assert session is None
    assert attempt.outcome is expected
    assert attempt.ended_at - attempt.began_at < TIMEOUT_S * 3


TRANSLATIONS = Path("/usr/share/locale/de/LC_MESSAGES")


@pytest.fixture
def german(monkeypatch, installations, work_dir, running):
    """Provide a server with German messages, set by LANGUAGE because the locale may be missing."""
    installed = [
        binaries
        for binaries in servers.binaries_by_major()
        if str(binaries.directory).startswith("/usr")
    ]
    if not installed or not list(TRANSLATIONS.glob("postgres-*")):
        pytest.skip("no PostgreSQL with its translations here")
    plain, installation = postgres.clean_environment, installations(installed[0])
    with monkeypatch.context() as patched:
        language = {"LANGUAGE": "de", "LC_ALL": "C.UTF-8", "LANG": "C.UTF-8"}
        patched.setattr(postgres, "clean_environment", lambda: {**plain(), **language})
        return running(servers.start_primary(installation, work_dir, lc_messages="C.UTF-8"))


def probe_of(server) -> NodeProbe:
    client = servers.host_client(server)
    address = SqlAddress("127.0.0.1", server.port, "postgres", "postgres", lambda: "x", "disable")
    name = NodeName(server.name)
    return NodeProbe(name, address, client.host, client.arguments, monotonic, lambda: None)


def refuses_connections(server) -> bool:
    try:
        postgres.sql(server, "select 1")
    except postgres.PostgresFailed:
        return True
    return False


async def test_shutdown_is_recognized_with_translated_server_messages(german):
    """A probe learns of it through its open session or, without one, from postmaster.pid."""
    connected, unconnected = probe_of(german), probe_of(german)
    await poll(connected)
    postgres.pg_ctl(german, "stop", "-m", "smart", "-W")

    await asyncio.to_thread(wait_until, lambda: refuses_connections(german), 20, "it shuts down")
    by_host, by_session = await poll(unconnected), await poll(connected)
    assert "57P03" in by_session.fresh.detail and "shutting down" not in by_session.fresh.detail
    assert by_session.held.ok and by_session.fresh.outcome is Outcome.SHUTTING_DOWN
    assert not by_host.held.ok and by_host.fresh.outcome is Outcome.SHUTTING_DOWN
    await asyncio.gather(connected.close(), unconnected.close())


def make_slow_to_start(server) -> None:
    """Delay startup between writing postmaster.pid and recording the postmaster's start time."""
    servers.install_certificate(server, passphrase="x")
    postgres.sql(server, "alter system set ssl = on;")
    postgres.sql(server, "alter system set ssl_passphrase_command = 'sleep 3; echo x';")
    postgres.stop(server)
    servers.start(server)


@pytest.mark.campaign
async def test_sql_and_host_agree_on_the_start_time_after_a_slow_start(primary):
    make_slow_to_start(primary)
    started = "select floor(extract(epoch from pg_postmaster_start_time()))"
    node_probe = probe_of(primary)
    report = await poll(node_probe)
    assert report.server is not None and report.host.facts is not None
    written = (primary.data_dir / "postmaster.pid").read_text().splitlines()[2]
    assert int(postgres.sql(primary, started)) - int(written) > 1
    assert report.server.postmaster_started == report.host.facts.postmaster_started
    routine = await poll(node_probe, host=False)
    assert routine.server is not None
    assert routine.server.postmaster_started == report.server.postmaster_started
    assert update_calibrations({}, report)
    await node_probe.close()


@pytest.mark.campaign
async def test_slot_of_a_standby_that_has_not_streamed_shows_its_retained_wal(pair):
    standby = pair.servers[1]
    postgres.sql(standby, "select pg_create_physical_replication_slot('kept', true);")
    postgres.sql(standby, "alter system set primary_conninfo = '';")
    postgres.stop(standby)
    postgres.start(standby)
    assert postgres.sql(standby, "select pg_last_wal_receive_lsn() is null;") == "t"
    standby_probe = probe(node(pair, standby))
    (slot,) = (await poll(standby_probe, is_primary=False)).server.slots
    await standby_probe.close()
    assert slot.retained_bytes > 0
