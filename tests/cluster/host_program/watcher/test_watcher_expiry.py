"""What the watcher kills, spares and starts again once the lease has expired."""

import contextlib
import os
import shlex
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from failoverd.core.facts.dead_man import FIRED
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.lease import GRANT_CS, uptime_cs
from tests.cluster.harness.servers import host_client, wait_until

pytestmark = pytest.mark.long


async def freeze(standby):
    assert (await host_client(standby).act("freeze")).done


def count_starts(gated):
    return gated.server.log.read_text().count("starting PostgreSQL")


def forbid_forks(gated):
    limit = ["prlimit", f"--pid={gated.watcher().pid}", "--nproc=1:"]
    subprocess.run([*gated.server.become, *limit], check=True)


def begin_start(gated):
    return subprocess.Popen([gated.gate.start_script], stderr=subprocess.DEVNULL)


def pid_of_held_start(gated):
    files = (gated.server.directory / "host-state").rglob("*")
    (request,) = (file for file in files if file.name == "request")
    return int(str(request.readlink()).partition(",")[2])


@pytest.mark.campaign
async def test_old_lease_spares_a_node_that_became_a_standby_and_is_promoted(gated, standby):
    gated.restart_through_gate()
    await gated.arm(standby)
    await freeze(standby)
    gated.wait_until_down()
    (gated.server.data_dir / "standby.signal").touch()
    servers.chown_to_server_user(gated.server.data_dir / "standby.signal")
    servers.start(gated.server)
    gated.wait_for_phase("released")
    postgres.sql(gated.server, "select pg_promote();")
    assert not servers.in_recovery(gated.server)


@pytest.mark.campaign
async def test_start_that_bypasses_the_gate_is_killed(gated, standby):
    gated.restart_through_gate()
    await gated.arm(standby)
    await freeze(standby)
    gated.wait_until_down()
    starts = count_starts(gated)

    def has_started():  # A start fails until the killed postmaster has been reaped.
        with contextlib.suppress(postgres.PostgresFailed):
            postgres.start(gated.server)
        return count_starts(gated) > starts

    wait_until(has_started, "the server has started again")
    gated.wait_until_down()


@pytest.mark.campaign
async def test_watcher_logs_the_override_when_it_stops_the_server(gated, standby):
    gated.restart_through_gate()
    gated.end_watcher()
    began = uptime_cs()
    watcher = gated.gate.spawn("--unit", "pg.service", "--watch", new_session=True)
    try:
        gated.wait_for_beat(began)
        await gated.arm(standby)
        await freeze(standby)
        gated.wait_until_down()
        message = next(line for line in watcher.stderr if "stopped PostgreSQL" in line)
    finally:
        gated.end_watcher()
        watcher.communicate(timeout=30)
    assert f"run: sudo {gated.gate.command[0]} " in message
    assert message.endswith(f" --unit pg.service --override {gated.server.data_dir}\n")


@pytest.mark.campaign
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can raise a priority")
async def test_server_that_the_watcher_starts_does_not_inherit_its_priority(gated, standby):
    gated.restart_through_gate()
    with gated.watcher_as_unit():
        os.setpriority(os.PRIO_PROCESS, gated.watcher().pid, -20)
        # A container may not lower this value. Any other one is inherited in the same way.
        oom_score_adj(gated.watcher().pid).write_text("500")
        await gated.arm(standby)
        postgres.stop(standby)
        gated.wait_until_down()
        servers.start(standby)
        gated.wait_until_writable()
        pid = postgres.postmaster_pid(gated.server)
        assert (os.getpriority(os.PRIO_PROCESS, pid), oom_score_adj(pid).read_text()) == (0, "0\n")


def oom_score_adj(pid):
    return Path(f"/proc/{pid}/oom_score_adj")


@pytest.mark.campaign
async def test_watcher_that_cannot_fork_still_stops_the_server(gated, standby):
    await gated.arm(standby)
    forbid_forks(gated)
    await freeze(standby)
    gated.wait_until_down()


@contextlib.asynccontextmanager
async def shutdown_that_waits_for(standby, gated):
    """Begin a fast shutdown of the armed primary, and keep the standby suspended meanwhile."""
    gated.restart_through_gate()
    await gated.arm(standby)
    postgres.signal_all(standby, signal.SIGSTOP)
    os.kill(postgres.postmaster_pid(gated.server), signal.SIGINT)
    try:
        yield
    finally:
        postgres.signal_all(standby, signal.SIGCONT)


@pytest.mark.campaign
async def test_shutdown_that_the_watcher_ends_by_a_kill_is_not_undone(gated, standby):
    """The process that refuses a connection looks like a session to the watcher."""
    async with shutdown_that_waits_for(standby, gated):
        with socket.create_connection(("127.0.0.1", gated.server.port)):
            gated.wait_for_phase("expired")
            gated.wait_until_down()
    gated.wait_for_beat(uptime_cs() + 400)
    assert not postgres.processes(gated.server)


@pytest.mark.campaign
async def test_shutdown_that_ends_while_the_watcher_looks_is_not_undone(gated, standby):
    """The postmaster removes its PID file just before it exits. Here that moment lasts longer."""
    async with shutdown_that_waits_for(standby, gated):
        gated.wait_for_phase("expired")
        assert (await gated.host.facts()).control_state == "shut down"
        (gated.server.data_dir / "postmaster.pid").unlink()
        gated.wait_until_down()
    gated.wait_for_beat(uptime_cs() + 400)
    assert not postgres.processes(gated.server)


@pytest.mark.campaign
async def test_clean_shutdown_outlasts_the_lease_and_is_not_undone(gated, standby):
    async with shutdown_that_waits_for(standby, gated):
        gated.wait_for_phase("expired")
        gated.wait_for_beat(uptime_cs() + 50)
        assert postgres.processes(gated.server), "the shutdown was cut short"
    gated.wait_until_down()
    gated.wait_for_beat(uptime_cs() + 150)
    assert (await gated.host.facts()).control_state == "shut down"


@pytest.mark.campaign
async def test_start_that_fails_before_the_gate_is_tried_again(gated, standby):
    flag, script = gated.server.directory / "host-state/fail-once", gated.server.directory / "flaky"
    # The watcher already runs as the server's user.
    start = gated.gate.start_script.read_text().replace(shlex.join(gated.server.become), "")
    script.write_text(f"#!/bin/sh\n! rm {flag} || exit 1\n{start}")
    script.chmod(0o755)
    flag.touch()
    gated.restart_through_gate()
    await gated.arm(standby, start_command=str(script))
    postgres.stop(standby)
    gated.wait_until_down()
    servers.start(standby)
    gated.wait_until_writable()
    assert not flag.exists()


@pytest.mark.campaign
async def test_switch_without_a_closed_gate_leaves_a_guard(gated, standby):
    await gated.host.act("gate", mode="open")
    assert (await gated.arm(standby)).field("marked") == ""
    await freeze(standby)
    gated.wait_until_down()
    marker = gated.server.data_dir / "failoverd.guard"
    wait_until(lambda: marker.exists() and "laid_by" in marker.read_text(), "the guard is written")
    gated.end_watcher()
    servers.start(gated.server)
    assert servers.in_recovery(gated.server)
    assert (await gated.host.facts()).dead_man == "fired"


async def test_start_that_the_gate_gave_up_on_follows_when_the_gate_is_opened(gated, standby):
    await gated.record(standby)
    postgres.stop(standby)
    postgres.stop(gated.server)
    with gated.gate.spawn() as start:
        wait_until(gated.gate.has_request, "the gate holds the start")
        gated.wait_for_beat(0)
        # Like the gate's own timeout, SIGKILL leaves the request behind.
        os.kill(pid_of_held_start(gated), signal.SIGKILL)
        start.communicate()
    assert (await gated.host.act("gate", mode="open_this_boot")).done
    gated.wait_until_writable()


@pytest.mark.campaign
async def test_witness_vouches_at_its_last_address_if_its_name_does_not_resolve(gated, standby):
    name = "no..name"  # The lookup fails without a name server.
    login = f"host={name} port={standby.port} user={postgres.SUPERUSER}"
    gated.restart_through_gate()
    await gated.arm(
        standby, peers=f"{standby.name} {login} hostaddr=127.0.0.1 host={name} hostaddr=''"
    )
    pid = postgres.postmaster_pid(gated.server)

    gated.wait_for_beat(uptime_cs() + GRANT_CS + 100)

    assert (gated.watcher().phase, postgres.postmaster_pid(gated.server)) == ("armed", pid)


@pytest.mark.campaign
async def test_last_address_is_not_used_while_some_peer_is_no_witness(gated, standby):
    name = "no..name"
    login = f"host={name} port={standby.port} user={postgres.SUPERUSER}"
    witness = f"{standby.name} {login} hostaddr=127.0.0.1 host={name} hostaddr=''"
    gated.restart_through_gate()
    await gated.arm(standby, peers=f"{witness}\nother {login}")

    gated.wait_for_phase("expired")


async def test_killing_the_orphans_of_a_crash_does_not_count_as_firing(gated, standby):
    gated.restart_through_gate()
    await gated.arm(standby)
    await freeze(standby)
    writer = servers.start_committing(gated.server)
    try:
        os.kill(postgres.postmaster_pid(gated.server), signal.SIGKILL)
        wait_until(lambda: len(postgres.processes(gated.server)) == 1, "one orphan is left")
        gated.wait_until_down()
    finally:
        writer.kill()
        writer.communicate()
    gated.wait_for_phase("expired")
    assert (await host_client(gated.server).facts()).dead_man != FIRED


@pytest.mark.campaign
async def test_postmaster_that_is_killed_before_it_has_a_child_is_started_again(gated, standby):
    server = gated.server
    gated.restart_through_gate()
    await gated.arm(standby)
    pid_file = server.directory / "pid"  # The postmaster waits until this pipe has a reader.
    os.mkfifo(pid_file)
    servers.chown_to_server_user(pid_file)
    with (server.data_dir / "postgresql.auto.conf").open("a") as settings:
        settings.write(f"external_pid_file = '{pid_file}'\n")
    postgres.stop(standby)
    gated.wait_until_down()
    with begin_start(gated):
        wait_until(gated.gate.has_request, "the gate holds the start")
        servers.start(standby)
        wait_until(lambda: len(postgres.processes(server)) == 1, "the postmaster is alone")
        postgres.stop(standby)
        gated.wait_until_down()
        pid_file.unlink()
        servers.start(standby)
        wait_until(lambda: len(postgres.processes(server)) > 2, "the server has started again")
