"""Polls of a stalled server wait for no lock, and leave little behind on it (rule 35)."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess

import pytest

from failoverd.clock import monotonic
from failoverd.core.facts.cluster import LOCK_NOT_AVAILABLE, UNANSWERED, Outcome
from failoverd.demo import postgres
from failoverd.probe.node import Attention, NodeProbe
from failoverd.probe.server import SqlProbe
from failoverd.transport import wire
from failoverd.transport.application_connection import ClientLogin, visit
from failoverd.transport.budget import MOST_UNANSWERED, Purpose
from failoverd.transport.postgres import connect
from tests.cluster.harness.demo_pair import running_pair
from tests.cluster.harness.nodes import node
from tests.cluster.harness.stalls import locked, waiting_logins
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

TIMEOUT_S = 0.3
CATALOGS = "select relname from pg_class where relnamespace = 11 and relkind in ('r', 'v')"
IN_DOUBT = Attention(
    is_primary=True, in_doubt=True, host=True, fresh=True, write_check=True,
    primary_address=None, timeout_s=1.5,
)  # fmt: skip


@pytest.fixture(scope="module")
def pair():
    with running_pair() as (_, running):
        yield running


@pytest.fixture
async def polled(pair):
    """Provide the primary, its node and an SQL probe whose session is open."""
    server = pair.servers[0]
    target = node(pair, server)
    probe = SqlProbe(target.address, monotonic, lambda: None)
    assert (await probe.round(5, write_check=True, fresh_due=True)).held.ok
    yield server, target, probe
    await probe.close()


@contextlib.contextmanager
def running_statement(server, statement):
    """Send the statement in a session that stays open."""
    address = ("-h", server.socket_dir, "-p", str(server.port), "-U", postgres.SUPERUSER)
    command = [server.binaries.directory / "psql", "-XqAt", *address, "-c", statement, "-f", "-"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as psql:
        yield psql


@contextlib.contextmanager
def suspended(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


async def until_released(budget):
    async with asyncio.timeout(10):
        while budget.is_stalled:
            await budget.next_change()


@pytest.mark.parametrize("index", [0, 1], ids=["primary", "standby"])
@pytest.mark.sampled(2)
async def test_status_is_read_while_every_catalog_is_locked(pair, index):
    primary, target = pair.servers[0], node(pair, pair.servers[index])
    probe = SqlProbe(target.address, monotonic, lambda: None)
    await probe.round(5, write_check=True, fresh_due=True)
    # That resets part of what the session has cached about roles.
    postgres.sql(primary, "drop role if exists newcomer; create role newcomer login")
    assert (await probe.round(5, write_check=False, fresh_due=False)).held.ok
    tables = postgres.sql(primary, f"{CATALOGS} and relname !~ '^pg_(group|.*user.*)'").split()
    with locked(primary, ", ".join(tables)):
        async with asyncio.timeout(10):
            while session := (await connect(target.address, monotonic, TIMEOUT_S))[1]:
                await session.close()  # A standby has yet to replay the locks.
        for _ in range(2):
            result = await probe.round(1, write_check=True, fresh_due=False)
            assert result.held.ok, result.held
            assert result.server.in_recovery == bool(index)
            assert result.write.outcome in (Outcome.OK, Outcome.NOT_TRIED)
    await probe.close()


async def test_login_that_meets_the_lock_timeout_leaves_nothing_and_names_the_lock(polled):
    server, _, probe = polled
    with locked(server, "pg_db_role_setting"):
        result = await probe.round(1, write_check=False, fresh_due=True)
        assert (result.held.outcome, result.fresh.code) == (Outcome.OK, LOCK_NOT_AVAILABLE)
        assert result.server.lock_wait.session.is_idle
        assert waiting_logins(server) == 0


async def test_polls_leave_two_logins_at_most_and_name_the_lock(polled, monkeypatch):
    monkeypatch.setattr("failoverd.transport.budget.SECOND_LOGIN_AFTER_S", TIMEOUT_S)
    server, target, probe = polled
    with locked(server, "pg_authid"):
        for _ in range(5):
            result = await probe.round(TIMEOUT_S, write_check=False, fresh_due=True)
            assert (result.held.outcome, result.fresh.code) == (Outcome.OK, UNANSWERED)
        for purpose in (Purpose.CHECK, Purpose.ACTION):
            assert (await connect(target.address, monotonic, 0.1, purpose=purpose))[1] is None
        assert waiting_logins(server) == MOST_UNANSWERED
        holder = result.server.lock_wait.session
        assert holder.is_idle
        assert holder.pid in postgres.processes(server)
    await until_released(target.address.budget)
    assert (await probe.round(5, write_check=False, fresh_due=True)).fresh.ok


async def test_network_cut_during_a_lock_adds_one_login_and_delays_no_recovery(polled, monkeypatch):
    monkeypatch.setattr("failoverd.transport.budget.SECOND_LOGIN_AFTER_S", TIMEOUT_S)
    server, target, probe = polled
    with locked(server, "pg_authid"):
        for cuts in range(3):
            for _ in range(4):
                result = await probe.round(TIMEOUT_S, write_check=False, fresh_due=True)
                assert result.fresh.code == UNANSWERED
            await connect(target.address, monotonic, 0.1, purpose=Purpose.ACTION)
            assert waiting_logins(server) == MOST_UNANSWERED + cuts
            for watcher in list(wire._watchers):  # A cut ends them without the server's knowledge.
                watcher.cancel()
            await until_released(target.address.budget)
    assert (await probe.round(5, write_check=False, fresh_due=True)).fresh.ok
    assert not target.address.budget.has_lost_login


async def test_lock_wait_names_the_statement_and_its_blocker_without_literals(polled):
    server, _, probe = polled
    reading = "begin; select count(*) from pg_tables where tablename = 'secret'"
    with running_statement(server, reading) as reader:
        assert reader.stdout.readline()
        with running_statement(server, "vacuum full pg_class"):
            async with asyncio.timeout(10):
                while (result := await probe.round(1, write_check=False, fresh_due=True)).fresh.ok:
                    pass
            reader.stdin.close()
    wait = result.server.lock_wait
    assert (wait.session.statement, wait.session.is_idle) == ("vacuum full pg_class", False)
    assert wait.blocker.statement == "begin; select count(*) from pg_tables where tablename ="


@pytest.mark.parametrize("verb", ["describe", "rehearse"])
async def test_comparison_and_rehearsal_wait_for_no_lock(pair, verb):
    server = pair.servers[0]
    target = node(pair, server)
    with locked(server, "pg_cast"):
        answer = await target.host.call(verb, {**target.arguments, "seconds": "30"}, timeout_s=60)
    assert answer.field("timed_out")
    assert "canceling statement due to statement timeout" not in server.log.read_text()
    assert "canceling statement due to lock timeout" in server.log.read_text()


async def test_host_names_the_lock_if_no_session_is_open(pair):
    server = pair.servers[0]
    target = node(pair, server)
    probe = NodeProbe(
        target.name, target.address, target.host, target.arguments, monotonic, lambda: None
    )
    await target.host.call("status", target.arguments, timeout_s=10)
    with locked(server, "pg_class"):
        for _ in range(3):
            report = await probe.round(IN_DOUBT, lambda: None, lambda _: 0.0)
            if report.lock_wait is not None:
                break
        assert report.server is None
        assert report.logins_wait
        assert report.lock_wait.session.is_idle
    await probe.close()
    await target.host.close()


async def test_late_answer_keeps_the_session_and_counts_as_a_sign_of_life(polled):
    _, target, probe = polled
    session, budget = probe.held, target.address.budget
    pid = (await session.row("select pg_backend_pid() as pid", timeout_s=5)).row["pid"]
    with suspended(pid):
        answer = await session.row("select 1", timeout_s=TIMEOUT_S)
        assert answer.look.outcome is Outcome.TIMED_OUT
    assert (await session.row("select 2 as n", timeout_s=5)).row == {"n": 2}
    assert budget.late_answer_at > answer.look.ended_at
    assert budget.pace.timeout_s(TIMEOUT_S) > TIMEOUT_S


async def test_session_is_watched_closely_only_until_it_answers_again(polled):
    session = polled[2].held
    tcp = session._wire._socket
    await session.row("select pg_sleep(1)", timeout_s=0.05)
    assert tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
    assert (await session.row("select 1", timeout_s=5)).ok
    assert not tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
    assert not tcp.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


async def test_statement_of_an_action_is_counted_until_the_server_ends_it(polled):
    _, target, _ = polled
    _, session = await connect(target.address, monotonic, 5)
    answer = await session.run("select pg_sleep(0.6)", timeout_s=0.1)
    assert (answer.look.outcome, session.usable) == (Outcome.TIMED_OUT, False)
    assert target.address.budget.abandoned_statements == ["select pg_sleep(0.6)"]
    await until_released(target.address.budget)


async def test_login_that_an_earlier_primary_holds_does_not_block_the_test_of_a_redirect(polled):
    server, target, _ = polled
    address = target.address
    login = ClientLogin(address.user, address.database, address.password, address.host, "disable")
    with locked(server, "pg_authid"):
        for primary in ("pg1", "pg1", "pg2"):
            await visit((address.host, address.port), login, TIMEOUT_S, primary=primary)
        assert waiting_logins(server) == 2


async def test_login_of_a_failover_is_made_although_the_budget_is_used_up(polled):
    server, target, _ = polled
    with locked(server, "pg_authid"):
        for _ in range(MOST_UNANSWERED):
            await connect(target.address, monotonic, TIMEOUT_S)
        await connect(target.address, monotonic, TIMEOUT_S, purpose=Purpose.FAILOVER)
        wait_until(lambda: waiting_logins(server) == MOST_UNANSWERED + 1, 5, "it has logged in")


async def test_reload_that_turns_off_synchronous_commit_is_seen_on_a_slow_server(polled):
    server, target, probe = polled

    async def reload(*settings):
        before = (await probe.round(5, write_check=False, fresh_due=False)).server.settings_loaded
        for setting in settings:
            postgres.sql(server, f"alter system {setting}")
        postgres.sql(server, "select pg_reload_conf()")
        async with asyncio.timeout(10):
            while True:
                facts = (await probe.round(5, write_check=False, fresh_due=False)).server
                if facts.settings_loaded != before:
                    return facts

    target.address.budget.pace.note_answer(1.0, monotonic())
    facts = await reload("set synchronous_standby_names = 'x'", "set synchronous_commit = off")
    await reload("reset synchronous_standby_names", "reset synchronous_commit")
    assert [bypass.value for bypass in facts.sync_bypasses] == ["off"]
