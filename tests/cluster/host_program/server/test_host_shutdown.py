"""The announcement of a shutdown, with real servers but without systemd (rule 34)."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from dataclasses import replace
from pathlib import Path

import pytest

from failoverd.core.facts.evidence import ProofKind
from failoverd.core.facts.values import Epoch, NodeName
from failoverd.core.state.effects import Checkpoint, Fence, StopMode, Unguard
from failoverd.demo import postgres
from failoverd.effects.attempt import Attempt
from failoverd.effects.fence import stop
from failoverd.effects.guard import unguard
from failoverd.effects.rejoin import checkpoint
from tests.cluster.harness.effect_context import effect_context
from tests.cluster.harness.lease import gated_primary
from tests.cluster.harness.servers import host_client, wait_until
from tests.cluster.harness.start_gate import install_gate
from tests.support.builders import healthy

pytestmark = pytest.mark.long

LONGEST_DELAY_S, WAIT_FOR_NEXT_STEP_S = 5, 10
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


@pytest.mark.campaign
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


@pytest.mark.campaign
async def test_databases_are_inspected_although_the_checkpoint_times_out(primary, gate):
    postgres.sql(primary, "create unlogged table staging as select 1")
    checkpointer = int(postgres.sql(primary, CHECKPOINTER))
    with gate.spawn("--shutdown"):
        wait_until(lambda: postgres.sql(primary, ANNOUNCED), "the shutdown is announced")
        os.kill(checkpointer, signal.SIGSTOP)
        try:
            answer = await host_client(primary).act("checkpoint_now", seconds="1")
        finally:
            os.kill(checkpointer, signal.SIGCONT)
    assert (answer.done, answer.field("incomplete")) == (True, "yes")
    assert "public.staging" in answer.field("unlogged")


async def test_unlogged_files_are_reported_from_the_announcement_on(primary, gate):
    postgres.sql(primary, "create unlogged table staging as select 1")
    lengthen_wait(gate)
    with gate.spawn("--shutdown") as announcement:
        wait_until(lambda: postgres.sql(primary, ANNOUNCED), "the shutdown is announced")
        facts = await host_client(primary).facts()
        announcement.terminate()
    assert facts.unlogged_files == (
        postgres.sql(primary, "select pg_relation_filepath('staging')"),
    )


def change_script(gate, old, new):
    script = Path(gate.command[0])
    assert old in script.read_text()
    script.write_text(script.read_text().replace(old, new))


def lengthen_wait(gate):
    """Keep the wait from ending by itself during a test."""
    change_script(gate, "GUARD_WAIT=350", "GUARD_WAIT=3000")


@pytest.mark.campaign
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


@pytest.mark.campaign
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
            assert time.monotonic() - asked_at > WAIT_FOR_NEXT_STEP_S
    finally:
        os.kill(receiver, signal.SIGCONT)


@contextlib.contextmanager
def announced(primary, gate):
    with gate.spawn("--shutdown") as announcement:
        try:
            wait_until(lambda: postgres.sql(primary, ANNOUNCED), "the shutdown is announced")
            yield announcement
        finally:
            announcement.terminate()


def has_subshell(pid):
    """Return whether the process or a descendant has forked without running another program."""
    try:
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
        return any(
            Path(f"/proc/{child}/cmdline").read_bytes() == command or has_subshell(child)
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        )
    except OSError:
        return True  # A process has just ended, so look again.


async def test_announcement_stops_polling_once_its_session_has_ended(primary, standby, monkeypatch):
    """A poll that went on would spin at a high priority, in the middle of the switchover."""
    gate = install_gate(primary)
    await host_client(primary).act("gate", mode="closed")
    postgres.wait_until_streaming(primary, standby)
    monkeypatch.setenv("FAILOVERD_GATE_CHILD", "yes")
    lengthen_wait(gate)
    with announced(primary, gate) as announcement:
        assert has_subshell(announcement.pid)
        postgres.sql(primary, f"select pg_terminate_backend(({ANNOUNCED}))")
        wait_until(lambda: not has_subshell(announcement.pid), "the poll has ended", 10)
        assert announcement.poll() is None


async def repeat_while_delayed(announcement, request):
    """Send a request again and again, and return for how long the shutdown was delayed."""
    began = time.monotonic()
    while announcement.poll() is None and time.monotonic() - began < 20:
        assert (await request()).done
        await asyncio.sleep(0.3)
    return time.monotonic() - began


@pytest.mark.campaign
async def test_host_waits_for_the_fence_after_the_checkpoint_but_not_long_after_it(primary, gate):
    host = host_client(primary)
    with announced(primary, gate) as announcement:
        assert (await host.act("checkpoint_now", seconds="20")).done
        await asyncio.sleep(LONGEST_DELAY_S)
        assert announcement.poll() is None
        assert (await host.act("stop", mode="fast")).done
        stopped_at = time.monotonic()
        assert announcement.wait(30) == 0
        assert 3 < time.monotonic() - stopped_at < LONGEST_DELAY_S + 1
    postgres.start(primary)


@pytest.mark.campaign
async def test_session_of_the_handover_extends_the_wait_only_once(primary, gate):
    with (
        announced(primary, gate) as announcement,
        session(primary, "failoverd_handover", "select pg_sleep(600)"),
    ):
        began = time.monotonic()
        assert announcement.wait(30) == 0
        assert LONGEST_DELAY_S + 1 < time.monotonic() - began < WAIT_FOR_NEXT_STEP_S + 2


@pytest.mark.campaign
async def test_withdrawn_handover_does_not_extend_the_wait(primary, standby, gate):
    host = host_client(primary)
    with announced(primary, gate) as announcement:
        assert (await host.act("checkpoint_now", seconds="20")).done
        await unguard(Unguard(NodeName(primary.name), Epoch(7)), effect_context(primary, standby))
        with session(primary, "failoverd_handover", "select pg_sleep(600)"):
            assert announcement.wait(LONGEST_DELAY_S) == 0


@pytest.mark.campaign
async def test_probes_and_upkeep_do_not_extend_the_wait(primary, gate):
    host = host_client(primary)

    async def poll():
        assert (await host.act("status")).done
        return await host.act("gate", mode="closed")

    with announced(primary, gate) as announcement:
        assert await repeat_while_delayed(announcement, poll) < LONGEST_DELAY_S + 1


@pytest.mark.campaign
async def test_handover_that_never_ends_delays_the_shutdown_up_to_the_limit(primary, gate):
    host = host_client(primary)
    change_script(gate, "DELAY_LIMIT=8500", "DELAY_LIMIT=800")
    with announced(primary, gate) as announcement:
        delay_s = await repeat_while_delayed(
            announcement, lambda: host.act("checkpoint_now", seconds="20")
        )
    assert LONGEST_DELAY_S + 1 < delay_s < 10


@pytest.mark.campaign
async def test_host_waits_for_a_first_step_that_is_slow_to_arrive(
    primary, standby, gate, monkeypatch
):
    act_now = Attempt.act_now

    async def act_late(*arguments, **options):
        await asyncio.sleep(LONGEST_DELAY_S)
        return await act_now(*arguments, **options)

    monkeypatch.setattr(Attempt, "act_now", act_late)
    context, name = effect_context(primary, standby), NodeName(primary.name)
    report = healthy(is_host_shutting_down=True)(name, 0.0)
    context = replace(context, view=replace(context.view, nodes={name: report}))
    with announced(primary, gate) as announcement:
        await checkpoint(Checkpoint(name, Epoch(7)), context)
        assert announcement.poll() is None


async def test_fence_is_repeated_while_it_reaches_the_host_too_late(
    primary, standby, gate, monkeypatch
):
    of_an_act, delays = Attempt.of_an_act, iter([{"expires": "1"}] * 3)
    monkeypatch.setattr(Attempt, "of_an_act", lambda *args: of_an_act(*args) | next(delays, {}))
    monkeypatch.setattr("failoverd.effects.fence._check_same_server", lambda *_: None)
    fence = Fence(NodeName(primary.name), StopMode.FAST, Epoch(7))
    attempt = Attempt(effect_context(primary, standby), fence.node, "no_proof", fence.epoch)
    with announced(primary, gate):
        assert (await stop(fence, attempt)).kind is ProofKind.STOPPED
    postgres.start(primary)


@pytest.mark.campaign
async def test_host_waits_for_the_disarming_while_a_slow_standby_is_promoted(
    primary, standby, monkeypatch
):
    postgres.wait_until_streaming(primary, standby)
    async with gated_primary(primary) as gated:
        await gated.arm(standby, ttl="3000")
        monkeypatch.setenv("FAILOVERD_GATE_CHILD", "yes")
        with announced(primary, gated.gate) as announcement:
            assert (await gated.host.act("stop", mode="fast")).done
            await asyncio.sleep(LONGEST_DELAY_S + 1)
            assert announcement.poll() is None
            assert (await gated.host.act("dead_man_disarm")).done
            assert announcement.wait(3) == 0
