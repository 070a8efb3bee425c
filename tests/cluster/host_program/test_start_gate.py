"""The start gate and the dead-man switch's marker, with real servers."""

# ruff: noqa: ASYNC220, ASYNC221, ASYNC240 - nothing else runs on the event loop of these tests

import os
import shlex
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from failoverd.core.facts.cluster import GateState
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import host_client, wait_until
from tests.cluster.harness.start_gate import install_gate

MARKERS = "select count(*) from pg_class where relname like 'failoverd\\_armed\\_%';"


async def closed_gate(server):
    gate = install_gate(server)
    assert (await host_client(server).act("gate", mode="closed")).field("verdict") == "closed"
    return gate


def is_held(gate):
    """Run the start gate and return whether it holds the start back.

    A waiting gate is cancelled.
    """
    with gate.spawn() as start:
        wait_until(lambda: gate.has_request() or start.poll() is not None, "the gate decides")
        waits = start.poll() is None and gate.has_request()
        if waits:
            (request,) = (
                Path(folder, "request")
                for folder, _, files in os.walk(gate.server.directory / "host-state")
                if "request" in files
            )
            os.kill(int(str(request.readlink()).split(",")[1]), signal.SIGTERM)
        start.communicate(timeout=30)
    return start.returncode != 0


async def test_gate_holds_a_primary_only_while_it_is_closed(primary):
    host = host_client(primary)
    assert (await host.facts()).start_gate is GateState.NONE
    gate = install_gate(primary)
    assert ((await host.facts()).start_gate, is_held(gate)) == (GateState.OPEN, False)
    await host.act("gate", mode="closed")
    assert ((await host.facts()).start_gate, is_held(gate)) == (GateState.CLOSED, True)
    await host.act("gate", mode="open")
    assert not is_held(gate)


@pytest.mark.long
async def test_closed_gate_lets_a_standby_pass(standby):
    assert not is_held(await closed_gate(standby))


async def test_logged_override_command_allows_exactly_one_start(primary):
    gate = await closed_gate(primary)
    with gate.spawn() as start:
        logged = next(line for line in start.stderr if "--override" in line)
        subprocess.run(shlex.split(logged.partition("run: ")[2]), check=True, capture_output=True)
        assert start.wait(30) == 0
    assert is_held(gate)


async def test_override_drops_the_marker_that_a_crash_left_behind(primary):
    gate = await closed_gate(primary)
    create = "create temp view failoverd_armed_1 as select; select pg_sleep(600);"
    with ThreadPoolExecutor() as pool:
        pool.submit(postgres.sql, primary, create)
        wait_until(lambda: postgres.sql(primary, MARKERS) == "1", "the marker exists")
        postgres.sql(primary, "checkpoint;")
        postgres.stop(primary, "immediate")
    with (primary.data_dir / "postgresql.auto.conf").open("a") as settings:
        settings.write("autovacuum = off\n")  # Autovacuum would drop the orphaned view too.
    assert gate.run("--override") == 0
    subprocess.run([gate.start_script], check=True)
    wait_until(lambda: postgres.sql(primary, MARKERS) == "0", "the marker is gone")


async def test_restart_releases_a_waiting_start_and_verifies_the_start_path(primary):
    gate, host = await closed_gate(primary), host_client(primary)
    assert (await host.call("gate_status")).field("attached") == "no"
    postgres.stop(primary)
    with subprocess.Popen([gate.start_script], stderr=subprocess.DEVNULL) as start:
        wait_until(gate.has_request, "the start waits at the gate")
        assert (await host.facts()).start_requested
        answer = await host.act("restart", mode="primary", timeline="1")
        assert (answer.field("verdict"), start.wait(30)) == ("started", 0)
    assert not (await host.facts()).start_requested
    assert (await host.call("gate_status")).field("attached") == "yes"
    assert is_held(gate)


async def test_fence_ends_a_waiting_start(primary):
    gate = await closed_gate(primary)
    postgres.stop(primary)
    with subprocess.Popen([gate.start_script], stderr=subprocess.DEVNULL) as start:
        wait_until(gate.has_request, "the start waits at the gate")
        assert (await host_client(primary).act("stop", mode="dead_only")).done
        assert start.wait(30) == 1
    assert postgres.processes(primary) == ()


@pytest.fixture
async def arm(primary, standby):
    """Return a function that arms the switch on a primary that was started through its gate."""
    gate, host = install_gate(primary), host_client(primary)
    postgres.stop(primary)
    subprocess.run([gate.start_script], check=True)
    postgres.wait_until_streaming(primary, standby)
    watchers = []

    async def arm(*, gate="closed", hold="6000"):
        await host.act("gate", mode=gate)
        sent = str(int((await host.facts()).uptime_s * 100))
        answer = await host.act("dead_man_arm", sent=sent, standbys="pg2", ttl="300", hold=hold)
        assert answer.done, answer.run.output
        watchers.append(int(answer.field("watcher_pid")))
        return answer

    yield arm
    await host.act("dead_man_disarm")
    wait_until(lambda: not any(map(is_running, watchers)), "the watchers exit")
    for folder in Path("/dev/shm").glob(f"failoverd-dead-man.*/*.{primary.port}"):
        shutil.rmtree(folder)


def is_running(pid):
    try:
        return servers.state_letter(pid) != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def wait_for_markers(server, count):
    wait_until(lambda: postgres.sql(server, MARKERS) == str(count), f"{count} markers")


@pytest.mark.long
async def test_switch_has_no_marker_while_the_gate_is_open(arm, primary):
    assert (await arm(gate="open")).field("marked") == ""
    assert postgres.sql(primary, MARKERS) == "0"


@pytest.mark.long
async def test_killed_watcher_takes_its_marker_off_the_standby(arm, standby):
    answer = await arm()
    wait_for_markers(standby, 1)
    os.kill(int(answer.field("watcher_pid")), signal.SIGKILL)
    wait_for_markers(standby, 0)


@pytest.mark.long
async def test_switch_that_disarms_itself_leaves_no_marker_and_a_running_primary(
    arm, primary, standby
):
    answer = await arm(hold="400")
    wait_for_markers(standby, 1)
    wait_until(lambda: not is_running(int(answer.field("watcher_pid"))), "the watcher exits")
    assert postgres.sql(primary, "select pg_is_in_recovery();") == "f"
    postgres.kill(primary)
    wait_for_markers(standby, 0)


@pytest.mark.long
async def test_frozen_standby_shows_the_marker_of_a_primary_that_was_lost(arm, primary, standby):
    answer, host = await arm(), host_client(standby)
    wait_for_markers(standby, 1)
    assert answer.field("marked") == "1"
    identity = {"system_identifier": (await host.facts()).system_identifier}
    streaming = await host.call("dead_man_marker", arming=answer.field("arming"), **identity)
    assert streaming.field("replayed") == "false"
    postgres.signal_all(primary, signal.SIGSTOP)
    postgres.kill(primary)
    assert (await host.act("freeze")).done
    waiting = "select wait_event from pg_stat_activity where backend_type = 'startup';"
    wait_until(lambda: "Retry" in postgres.sql(standby, waiting), "all WAL is replayed")
    for arming, marked in ((answer.field("arming"), "1"), ("another", "0")):
        shown = await host.call("dead_man_marker", arming=arming, **identity)
        assert (shown.field("replayed"), shown.field("marked")) == ("true", marked)
