"""The announcement of a shutdown, with real servers but without systemd (rule 34)."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest

from failoverd.demo import postgres
from tests.cluster.harness.lease import gated_primary
from tests.cluster.harness.servers import host_client, wait_until
from tests.cluster.harness.start_gate import install_gate

pytestmark = pytest.mark.long

LONGEST_DELAY_S, WAIT_FOR_SALVAGE_S = 5, 10
ANNOUNCED = "select pid from pg_stat_activity where application_name = 'failoverd_shutdown'"
CHECKPOINTS = "do $$ begin loop execute 'checkpoint'; end loop; end $$"
CHECKPOINTER = "select pid from pg_stat_activity where backend_type = 'checkpointer'"


@contextlib.contextmanager
def session(server, name, statement):
    """Run a statement that does not end, under an application name."""
    conninfo = f"host={server.socket_dir} port={server.port} user=postgres application_name={name}"
    command = [server.binaries.directory / "psql", "-X", conninfo, "-c", statement]
    ours = f"from pg_stat_activity where application_name = '{name}'"
    with subprocess.Popen(command, stderr=subprocess.DEVNULL, env=postgres.clean_environment()):
        try:
            wait_until(lambda: postgres.sql(server, f"select pid {ours}"), "the session begins")
            yield
        finally:
            postgres.sql(server, f"select pg_terminate_backend(pid) {ours}")


@pytest.fixture
async def gate(primary, standby, monkeypatch):
    """Provide the closed gate of a primary whose daemon is connected, but does nothing."""
    installed = install_gate(primary)
    await host_client(primary).act("gate", mode="closed")
    postgres.wait_until_streaming(primary, standby)
    monkeypatch.setenv("FAILOVERD_GATE_CHILD", "yes")  # Do not ask this machine's systemd.
    with session(primary, "failoverd/main", "select pg_sleep(600)"):
        yield installed


async def test_busy_checkpointer_does_not_delay_a_shutdown_that_the_daemon_ignores(primary, gate):
    with session(primary, "one", CHECKPOINTS), session(primary, "two", CHECKPOINTS):
        began = time.monotonic()
        assert gate.run("--shutdown") == 0
        assert 3 < time.monotonic() - began < LONGEST_DELAY_S + 1  # The script must also start.


async def test_daemons_checkpoint_is_noted_only_while_it_runs(primary, gate):
    def has_note(name):
        return any(name in files for *_, files in os.walk(primary.directory / "host-state"))

    checkpointer = int(postgres.sql(primary, CHECKPOINTER))
    with gate.spawn("--shutdown"):
        wait_until(lambda: has_note("shutdown"), "the shutdown is announced")
        os.kill(checkpointer, signal.SIGSTOP)
        try:
            answer = asyncio.create_task(host_client(primary).act("checkpoint_now", seconds="20"))
            await asyncio.to_thread(wait_until, lambda: has_note("checkpoint"), "it is noted", 10)
        finally:
            os.kill(checkpointer, signal.SIGCONT)
        assert (await answer).done
        assert not has_note("checkpoint")


def lengthen_wait(gate):
    """Keep the wait from ending by itself during a test."""
    script = Path(gate.command[0])
    script.write_text(script.read_text().replace("GUARD_WAIT=350", "GUARD_WAIT=3000"))


async def test_disarming_ends_the_wait_only_once_the_server_has_stopped(
    primary, standby, monkeypatch
):
    postgres.wait_until_streaming(primary, standby)
    async with gated_primary(primary) as gated:
        lengthen_wait(gated.gate)
        await gated.arm(standby, ttl="3000")
        monkeypatch.setenv("FAILOVERD_GATE_CHILD", "yes")
        with gated.gate.spawn("--shutdown") as announcement:
            wait_until(lambda: postgres.sql(primary, ANNOUNCED), "the shutdown is announced")
            assert (await gated.host.act("dead_man_disarm")).done
            await asyncio.sleep(1.5)
            assert announcement.poll() is None
            postgres.stop(primary)
            assert announcement.wait(10) == 0


async def test_host_stays_up_for_the_wal_that_an_interrupted_shutdown_did_not_send(
    primary, standby, monkeypatch
):
    gate, host = install_gate(primary), host_client(primary)
    await host.act("gate", mode="closed")
    postgres.wait_until_streaming(primary, standby)
    monkeypatch.setenv("FAILOVERD_GATE_CHILD", "yes")
    start = postgres.sql(primary, "select pg_current_wal_lsn()")
    receiver = int(postgres.sql(standby, "select pid from pg_stat_wal_receiver"))
    lengthen_wait(gate)
    os.kill(receiver, signal.SIGSTOP)
    try:
        with gate.spawn("--shutdown") as announcement:
            wait_until(lambda: postgres.sql(primary, ANNOUNCED), "the shutdown is announced")
            assert (await host.act("stop", mode="fast", fast_seconds="1")).done
            await asyncio.sleep(LONGEST_DELAY_S)
            assert announcement.poll() is None
            asked_at = time.monotonic()
            assert (await host.act("wal_end", start=start, timeline="1")).done
            assert announcement.wait(30) == 0
            assert time.monotonic() - asked_at > WAIT_FOR_SALVAGE_S
    finally:
        os.kill(receiver, signal.SIGCONT)
