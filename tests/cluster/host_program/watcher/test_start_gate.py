"""The start gate, and the starts that a primary's peers permit, with real servers (rule 19)."""

# ruff: noqa: ASYNC220, ASYNC221 - nothing else runs on the event loop of these tests

import os
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from failoverd.core.facts.cluster import GateState
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.lease import markers, uptime_cs
from tests.cluster.harness.servers import host_client, wait_until
from tests.cluster.harness.start_gate import install_gate

pytestmark = pytest.mark.long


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
        return cancel(gate, start) != 0


def cancel(gate, start):
    """Cancel the start if it is waiting at the gate, and return its exit status."""
    if start.poll() is None and gate.has_request():
        (request,) = (
            Path(folder, "request")
            for folder, _, files in os.walk(gate.server.directory / "host-state")
            if "request" in files
        )
        os.kill(int(str(request.readlink()).split(",")[1]), signal.SIGTERM)
    start.communicate(timeout=30)
    return start.returncode


async def test_gate_holds_a_primary_only_while_it_is_closed(primary):
    host = host_client(primary)
    assert (await host.facts()).start_gate is GateState.NONE
    gate = install_gate(primary)
    assert ((await host.facts()).start_gate, is_held(gate)) == (GateState.OPEN, False)
    await host.act("gate", mode="closed")
    assert ((await host.facts()).start_gate, is_held(gate)) == (GateState.CLOSED, True)
    await host.act("gate", mode="open")
    assert not is_held(gate)


async def test_closed_gate_lets_a_standby_pass(standby):
    assert not is_held(await closed_gate(standby))


def test_pid_file_that_names_another_program_is_removed_only_if_the_server_is_down(primary):
    gate, file = install_gate(primary), primary.data_dir / "postmaster.pid"
    text = file.read_text()
    misleading = text.replace(text.split()[0], str(os.getpid()), 1)
    file.write_text(misleading)
    assert (gate.run(), file.exists()) == (0, True)
    file.write_text(text)
    postgres.stop(primary)
    file.write_text(misleading)
    wait_until(lambda: gate.run() == 0 and not file.exists(), "the gate removes the file")


def test_pid_file_with_an_unused_pid_is_removed_only_at_the_first_start_of_a_boot(primary):
    gate, file = install_gate(primary), primary.data_dir / "postmaster.pid"
    text = file.read_text()
    postgres.stop(primary)
    wait_until(lambda: not postgres.processes(primary), "the server has ended")
    stale = text.replace(text.split()[0], Path("/proc/sys/kernel/pid_max").read_text().strip(), 1)
    for is_kept in (False, True):
        file.write_text(stale)
        assert (gate.run(), file.exists()) == (0, is_kept)


async def test_permit_is_valid_only_in_its_boot_and_until_it_expires(primary):
    gate, boot_id = await closed_gate(primary), (await host_client(primary).facts()).boot_id
    (closed,) = (primary.directory / "host-state").rglob("closed")
    for boot, left_cs, is_valid in (
        (boot_id, 6000, True),
        (boot_id, -1, False),
        ("0", 6000, False),
    ):
        closed.with_name("permit").symlink_to(f"{boot},{uptime_cs() + left_cs}")
        assert is_held(gate) is not is_valid


async def test_logged_override_command_allows_exactly_one_start(primary):
    gate = await closed_gate(primary)
    with gate.spawn() as start:
        logged = next(line for line in start.stderr if "--override" in line)
        subprocess.run(shlex.split(logged.partition("run: ")[2]), check=True, capture_output=True)
        assert start.wait(30) == 0
    assert is_held(gate)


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
    (marker,) = (primary.directory / "host-state").rglob("knows_lease")
    marker.unlink()  # The gate of a release without a watcher does not leave this file.
    assert (await host.call("gate_status")).field("attached") == "no"


async def test_fence_ends_a_waiting_start(primary):
    gate = await closed_gate(primary)
    postgres.stop(primary)
    with subprocess.Popen([gate.start_script], stderr=subprocess.DEVNULL) as start:
        wait_until(gate.has_request, "the start waits at the gate")
        assert (await host_client(primary).act("stop", mode="dead_only")).done
        assert start.wait(30) == 1
    assert postgres.processes(primary) == ()


async def test_gate_that_is_open_for_this_boot_is_closed_in_another_boot(gated):
    assert (await gated.host.act("gate", mode="open_this_boot")).field("verdict") == "open"
    facts = await gated.host.facts()
    assert (facts.start_gate, is_held(gated.gate)) == (GateState.OPEN, False)
    (opening,) = (gated.server.directory / "host-state").rglob(f"open.{facts.boot_id}")
    opening.rename(opening.with_name("open.00000000-0000-0000-0000-000000000000"))
    assert ((await gated.host.facts()).start_gate, is_held(gated.gate)) == (GateState.CLOSED, True)


async def test_opening_the_gate_releases_the_lease(gated, standby):
    await gated.arm(standby)
    assert (await gated.host.act("gate", mode="open_this_boot")).done
    assert await gated.switch_state() == "disarmed"


async def test_release_opens_the_gate_durably_and_ends_the_lease(gated, standby):
    await gated.arm(standby)
    assert gated.gate.run("--release") == 0
    assert (await gated.switch_state(), markers(standby)) == ("disarmed", [])
    assert list((gated.server.directory / "host-state").rglob("closed")) == []


@pytest.mark.parametrize("mode", ["fast", pytest.param("immediate", marks=pytest.mark.long)])
async def test_primary_starts_without_the_daemon_if_its_peer_vouches(gated, standby, mode):
    await gated.record(standby)
    assert (await gated.host.facts()).recorded_timeline == 1
    postgres.stop(gated.server, mode)
    subprocess.run([gated.gate.start_script], check=True)
    assert not servers.in_recovery(gated.server)
    assert (await gated.host.facts()).start_gate is GateState.CLOSED


def refusal(gated):
    """Request a start, check that it is held, and return the watcher's reason."""
    began, watcher = uptime_cs(), gated.gate.spawn("--watch", new_session=True)
    try:
        gated.wait_for_beat(began)
        with gated.gate.spawn() as start:
            reason = watcher.stderr.readline()
            gated.wait_for_beat(uptime_cs() + 100)
            assert cancel(gated.gate, start) != 0
    finally:
        gated.end_watcher()
        watcher.communicate(timeout=30)
    assert postgres.processes(gated.server) == ()
    return reason


async def test_primary_without_peers_is_not_started_by_the_watcher(gated):
    await gated.record()
    postgres.stop(gated.server)
    assert "there is no other node to ask" in refusal(gated)


async def test_primary_is_held_unless_every_peer_answers(gated, standby, installation, work_dir):
    await gated.record(standby, installation.server("pg3", work_dir))
    postgres.stop(gated.server)
    assert "pg3 does not answer" in refusal(gated)


@pytest.mark.campaign
async def test_primary_is_held_if_its_peer_is_frozen_or_promoted(gated, standby):
    await gated.record(standby)
    postgres.stop(gated.server)
    assert (await host_client(standby).act("freeze")).done
    assert "pg2 is disconnected for a failover" in refusal(gated)
    postgres.sql(standby, "select pg_promote();")
    assert "pg2 is a primary" in refusal(gated)
    postgres.stop(standby)
    (standby.data_dir / "standby.signal").touch()
    servers.start(standby)
    assert "pg2 is on the later timeline 2" in refusal(gated)


@pytest.mark.campaign
async def test_held_start_of_an_armed_primary_logs_no_further_errors_on_its_peer(gated, standby):
    def count_errors():
        return standby.log.read_text().count('_held" does not exist')

    def set_slot(name):
        change = f"alter system set primary_slot_name = '{name}';"
        postgres.sql(standby, f"{change} select pg_reload_conf();")

    gated.restart_through_gate()
    await gated.start_watcher()
    with gated.renewing():
        await gated.arm(standby)
        set_slot("failoverd_frozen_8")
    gated.wait_until_down()
    gated.wait_for_beat(uptime_cs() + 300)
    errors = count_errors()
    gated.wait_for_beat(uptime_cs() + 300)
    assert count_errors() == errors
    set_slot("")
    gated.wait_until_writable()
    assert count_errors() > errors, "the start was permitted without taking the hold"


async def test_primary_is_held_if_its_peer_belongs_to_another_cluster(
    gated, installation, work_dir, running
):
    stranger = running(installation.server("pg2", work_dir, max_connections="100"))
    postgres.initdb(stranger)
    hba = stranger.data_dir / "pg_hba.conf"
    hba.write_text(servers.TRUST + hba.read_text())
    postgres.write_settings(stranger)
    (stranger.data_dir / "standby.signal").touch()
    postgres.start(stranger)
    await gated.record(stranger)
    postgres.stop(gated.server)
    assert "pg2 belongs to another cluster" in refusal(gated)


@pytest.mark.parametrize("rows", [1, 100_000])
@pytest.mark.sampled(2)
async def test_restored_primary_is_held_if_its_wal_ends_before_its_peers(gated, standby, rows):
    primary, image = gated.server, gated.server.directory / "image"
    await gated.record(standby)
    postgres.sql(primary, "create table lost (n int);")
    postgres.stop(primary)
    subprocess.run(["cp", "-a", primary.data_dir, image], check=True)
    servers.start(primary)
    postgres.sql(primary, f"insert into lost select generate_series(1, {rows});")
    count = "select count(*) from lost;"
    wait_until(lambda: postgres.sql(standby, count) == str(rows), "the rows are replicated")
    postgres.stop(primary)
    shutil.rmtree(primary.data_dir)
    image.rename(primary.data_dir)
    assert "had written" in refusal(gated)


async def test_server_that_starts_as_a_standby_is_unconfirmed_until_its_next_record(gated, standby):
    await gated.record(standby)
    (record,) = (gated.server.directory / "host-state").rglob("record")
    responder = record.with_name("responder")
    responder.mkdir()
    shutil.chown(responder, record.stat().st_uid)
    postgres.stop(gated.server)
    (gated.server.data_dir / "standby.signal").touch()
    assert gated.gate.run() == 0
    assert (await gated.host.facts()).recorded_timeline == 0
    assert (responder / "standby").exists()
    (gated.server.data_dir / "standby.signal").unlink()
    await gated.record(standby)
    assert not (responder / "standby").exists()
    (gated.server.data_dir / "recovery.signal").touch()
    assert gated.gate.run() == 0
    assert (await gated.host.facts()).is_responder_open is False
    await gated.record(standby)
    assert (await gated.host.facts()).is_responder_open
    assert (await gated.host.act("gate", mode="open_this_boot", method="hold")).done
    assert (await gated.host.facts()).is_responder_open is False


async def test_gate_promises_no_later_start_without_a_record(primary):
    gate = await closed_gate(primary)
    program = primary.directory / "failoverd-start-gate"
    program.write_text(program.read_text().replace("WAIT_CS=2000", "WAIT_CS=10"))
    with gate.spawn() as start:
        _, errors = start.communicate(timeout=40)
    assert (start.returncode, "will be started" in errors) == (1, False)
    assert "repeat this start" in errors
