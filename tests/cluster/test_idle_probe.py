"""Routine probes leave an idle server alone, and still notice what an application would."""

import asyncio
import os
import signal
from dataclasses import replace

import pytest

from failoverd.clock import monotonic
from failoverd.config.grants import grants
from failoverd.core.facts.cluster import NOT_TRIED, Outcome
from failoverd.demo import postgres
from failoverd.probe import last_login
from failoverd.probe.server import SqlProbe
from failoverd.transport.postgres import SqlAddress, connect
from tests.cluster.harness import servers
from tests.lab.harness.hosts.majors import programs_of_conda

pytestmark = pytest.mark.long

TIMEOUT_S = 10.0
RULES = "local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
SETTINGS = {"log_connections": "on", "max_connections": "8", "autovacuum": "off"}

with_each_major = pytest.mark.parametrize(
    "binaries", [*servers.each_major(), pytest.param(13, marks=pytest.mark.campaign)], indirect=True
)


class IdleServer:
    """A primary that asks for passwords, and a probe of it."""

    def __init__(self, server):
        self.server, self.password, self.sessions = server, "secret", []
        self.address = SqlAddress(
            "127.0.0.1", server.port, "failoverd", "postgres", lambda: self.password
        )
        self.probe = SqlProbe(self.address, monotonic, lambda: None)

    def sql(self, statement):
        return postgres.sql(self.server, statement)

    async def poll(self, timeout_s=TIMEOUT_S, *, is_routine=True):
        return await self.probe.round(
            timeout_s, write_check=True, fresh_due=True, is_routine=is_routine
        )

    async def settle(self):
        for _ in range(4):
            await self.poll()

    async def application(self):
        address = replace(self.address, user="app", application_name="app")
        _, session = await connect(address, monotonic, TIMEOUT_S)
        self.sessions += [session] if session else []
        return session


@pytest.fixture
def binaries(request):
    wanted = getattr(request, "param", servers.binaries_by_major()[0])
    return postgres.Binaries(programs_of_conda(13) / "bin", "13.0") if wanted == 13 else wanted


@pytest.fixture
async def idle(binaries, installations, work_dir, running):
    server = running(servers.start_primary(installations(binaries), work_dir, **SETTINGS))
    idle = IdleServer(server)
    scram = "set password_encryption = 'scram-sha-256';\n"
    idle.sql(scram + grants(binaries.major, "failoverd", password=idle.password))
    idle.sql(scram + "create role app login password 'secret';")
    (server.data_dir / "pg_hba.conf").write_text(RULES)
    servers.install_certificate(server)
    idle.sql("alter system set ssl = on; select pg_reload_conf();")
    servers.wait_until(lambda: idle.sql("show ssl") == "on", "the server has reloaded")
    servers.suspend_background_writers(server)
    await idle.settle()
    yield idle
    await asyncio.gather(idle.probe.close(), *(session.close() for session in idle.sessions))
    await asyncio.sleep(0.2)  # asyncio ends the TLS of a connection test in the background.


@with_each_major
@pytest.mark.campaign
async def test_idle_server_writes_no_wal_and_logs_one_line_for_each_connection_test(idle):
    logged = len(idle.server.log.read_text())
    rounds = [await idle.poll() for _ in range(5)]
    assert all(result.fresh.ok and result.write is NOT_TRIED for result in rounds)
    assert len({result.server.written_lsn for result in rounds}) == 1
    lines = idle.server.log.read_text()[logged:].splitlines()
    assert ["connection received" in line for line in lines] == [True] * 5, lines


async def test_suspected_server_gets_a_login_and_a_write(idle):
    logged = len(idle.server.log.read_text())
    assert (await idle.poll(is_routine=False)).write.ok
    assert "connection authorized" in idle.server.log.read_text()[logged:]


async def test_login_is_repeated_after_a_while(idle, monkeypatch):
    logged = len(idle.server.log.read_text())
    monkeypatch.setattr(last_login, "LOG_IN_EVERY_S", 0.0)
    await idle.poll()
    assert "connection authorized" in idle.server.log.read_text()[logged:]


@pytest.mark.parametrize(
    "change",
    [
        "alter role failoverd nologin",
        "alter system set session_preload_libraries = gone; select pg_reload_conf(), pg_sleep(1)",
    ],
)
@pytest.mark.sampled(2)
async def test_change_that_refuses_logins_after_the_password_is_noticed_at_once(idle, change):
    idle.sql(change)
    assert [(await idle.poll()).fresh.ok for _ in range(2)] == [False, False]


@pytest.mark.campaign
async def test_wrong_password_is_noticed_at_once(idle):
    idle.password = "wrong"
    assert (await idle.poll()).fresh.outcome is Outcome.MISCONFIGURED


async def test_server_with_only_reserved_connections_left_is_noticed_at_once(idle):
    await idle.application()  # A role's first login may write hint bits.
    await idle.settle()
    while await idle.application():
        pass
    assert (await idle.poll()).fresh.outcome is Outcome.TOO_MANY_CONNECTIONS


@pytest.mark.parametrize(
    ("number", "outcome"),
    [(signal.SIGSTOP, Outcome.TIMED_OUT), (signal.SIGTERM, Outcome.SHUTTING_DOWN)],
)
async def test_postmaster_that_admits_nobody_is_noticed_at_once(idle, number, outcome):
    os.kill(postgres.postmaster_pid(idle.server), number)
    result = await idle.poll(1.0)
    assert (result.held.ok, result.fresh.outcome) == (True, outcome)


async def test_session_that_has_just_ended_is_replaced_in_the_same_round(idle):
    idle.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'failoverd'")
    assert (await idle.poll()).held.ok


async def test_only_many_transactions_cause_a_write(idle):
    """A few may be the write checks of other daemons."""
    commit = "select pg_logical_emit_message(true, 'app', '');\n"
    idle.sql(commit * 4)
    assert (await idle.poll()).write is NOT_TRIED
    idle.sql(commit * 10)
    assert (await idle.poll()).write.ok
    assert (await idle.poll()).write is NOT_TRIED


async def test_unflushed_commit_causes_a_write(idle):
    writer = idle.sql("select pid from pg_stat_activity where backend_type = 'walwriter'")
    os.kill(int(writer), signal.SIGSTOP)
    idle.sql("set synchronous_commit = off; select pg_logical_emit_message(true, 'app', '');")
    assert (await idle.poll()).write.ok


@pytest.mark.campaign
async def test_stuck_statement_causes_a_write_and_an_idle_session_does_not(idle):
    holder, waiter = await idle.application(), await idle.application()
    await holder.run("select pg_advisory_lock(1)", timeout_s=TIMEOUT_S)
    await idle.settle()
    waiting = asyncio.create_task(waiter.run("select pg_advisory_lock(1)", timeout_s=60))
    await asyncio.sleep(1.0)
    assert [(await idle.poll()).write.ok for _ in range(2)] == [True, True]
    await holder.close()
    await waiting
    await asyncio.sleep(0.6)
    assert (await idle.poll()).write is NOT_TRIED


async def test_failed_write_is_repeated_until_it_passes(idle):
    names = "select oid::regprocedure from pg_proc where proname = 'pg_logical_emit_message'"
    functions = f"execute on function {', '.join(idle.sql(names).splitlines())}"
    idle.sql(f"revoke {functions} from public")
    assert (await idle.poll()).write.outcome is Outcome.MISCONFIGURED
    idle.sql(f"grant {functions} to public")
    assert (await idle.poll()).write.ok


@with_each_major
@pytest.mark.sampled(2)
async def test_application_login_that_fails_after_the_password_is_noticed_at_once(idle, binaries):
    if binaries.major < 15:
        idle.sql("alter system set log_connections = off; select pg_reload_conf(), pg_sleep(1);")
    database = idle.sql("select oid from pg_database where datname = 'postgres'")
    await idle.application()  # A role's first login may write hint bits.
    await idle.settle()
    (idle.server.data_dir / "base" / database / "PG_VERSION").unlink()
    assert await idle.application() is None
    await asyncio.sleep(0.5)  # The backend reports its statistics after it has sent the error.
    assert not (await idle.poll()).fresh.ok


async def test_cancelled_round_closes_its_new_connection(idle):
    os.kill((await idle.poll()).server.backend_pid, signal.SIGSTOP)
    count = "select count(*) from pg_stat_activity where usename = 'failoverd' and state = 'idle'"
    polling = asyncio.create_task(idle.poll(is_routine=False))
    while await asyncio.to_thread(idle.sql, count) != "2":
        assert not polling.done()
    await asyncio.sleep(0.2)
    polling.cancel()
    await asyncio.wait([polling])
    await asyncio.to_thread(servers.wait_until, lambda: idle.sql(count) == "1", "its end", 5)
