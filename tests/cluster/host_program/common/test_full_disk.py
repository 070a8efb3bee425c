"""Recovery on an XFS or ext4 without a free block or inode (rule 32)."""

# ruff: noqa: ASYNC220, ASYNC221 - nothing else runs on the event loop of these tests

import shutil
import subprocess

import pytest

from failoverd.core.facts.cluster import GateState, Guard
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.full_disk import small_disk
from tests.cluster.harness.lease import gated_primary
from tests.cluster.harness.servers import host_client, wait_until

pytestmark = pytest.mark.long


@pytest.fixture(params=["xfs", "ext4"])
def file_system(request):
    return request.param


@pytest.fixture
def state_disk(primary, file_system):
    """Provide the disk of the primary's state directory."""
    with small_disk(primary.directory / "host-state", file_system) as disk:
        yield disk


@pytest.fixture
def data_disk(work_dir, file_system):
    with small_disk(work_dir / "disk", file_system) as disk:
        yield disk


@pytest.fixture
async def gated(primary, state_disk):
    async with gated_primary(primary) as gated:
        await inspect(primary)
        yield gated


async def inspect(server):
    """Run a routine probe, which replaces the spare files that were used."""
    answer = await host_client(server).call("status", safeguards="0")
    assert answer.done, answer.run.output
    return answer


@pytest.mark.sampled(2)
async def test_epoch_is_stored_on_a_full_disk_and_still_refuses_older_ones(primary, state_disk):
    host = host_client(primary)
    await inspect(primary)
    for epoch in (100, 101):
        state_disk.fill()
        assert (await host.act("unguard", epoch=str(epoch), owner="one" * (102 - epoch))).done
        assert (await host.facts()).epoch == epoch
    assert (await host.act("unguard", epoch="100", owner="one")).field("verdict") == "stale_epoch"
    (file,) = state_disk.place.glob("*.epoch")
    assert (file.is_symlink(), file.read_text()) == (False, "101 one\n")


async def test_epoch_in_the_link_of_an_earlier_release_is_read_and_replaced(primary):
    host = host_client(primary)
    await host.act("unguard", epoch="1")
    (file,) = (primary.directory / "host-state").glob("*.epoch")
    file.unlink()
    file.symlink_to("9,one")
    assert (await host.act("unguard", epoch="9", owner="two")).field("verdict") == "stale_epoch"
    assert (await host.act("unguard", epoch="10", owner="two")).done
    assert file.read_text() == "10 two\n"


@pytest.mark.campaign
async def test_full_disk_is_reported_before_its_spares_run_out(primary, state_disk):
    host, place = host_client(primary), str(state_disk.place)

    async def reports():
        answers = await inspect(primary), await host.call("readiness", mode="routine")
        return {(answer.field("on_spares"), answer.field("full_directory")) for answer in answers}

    assert await reports() == {("", "")}
    state_disk.fill()
    assert await reports() == {(place, "")}
    for spare in sorted((state_disk.place / "spares").iterdir())[1:]:
        spare.unlink()
    state_disk.fill()
    assert await reports() == {("", place)}
    assert (await host.act("unguard", epoch="8")).done
    shutil.rmtree(state_disk.place / "spares")
    state_disk.fill()
    reason = (await host.act("unguard", epoch="9")).field("reason")
    assert reason.startswith(place)
    assert reason.endswith("cannot be written, because its disk is full")
    assert (await host.facts()).epoch == 8
    state_disk.make_room()
    assert await reports() == {("", "")}


@pytest.mark.campaign
async def test_daemon_releases_a_waiting_start_on_a_full_disk(gated, state_disk):
    postgres.stop(gated.server)
    state_disk.fill()
    with subprocess.Popen([gated.gate.start_script], stderr=subprocess.DEVNULL) as start:
        wait_until(gated.gate.has_request, "the start waits at the gate")
        assert (await gated.host.facts()).start_requested
        answer = await gated.host.act("restart", mode="primary", timeline="1")
        assert (answer.field("verdict"), start.wait(30)) == ("started", 0)
    assert (await gated.host.call("gate_status")).field("attached") == "yes"
    assert not list(state_disk.place.rglob("permit"))


@pytest.mark.campaign
async def test_watcher_records_starts_and_arms_on_a_full_disk(gated, standby, state_disk):
    state_disk.fill()
    await gated.record(standby)
    postgres.stop(gated.server)
    state_disk.fill()
    subprocess.run([gated.gate.start_script], check=True)
    postgres.wait_until_streaming(gated.server, standby)
    for _ in range(2):
        state_disk.fill()
        await gated.arm(standby)
        assert await gated.switch_state() == "armed"
    assert (await gated.host.act("dead_man_disarm")).done
    wait_until(lambda: not list(state_disk.place.rglob("armed.*")), "the lease is removed")
    gated.end_watcher()
    await gated.start_watcher()
    assert gated.watcher().phase == "none"


@pytest.mark.sampled(2)
async def test_gate_opens_closes_and_is_overridden_on_a_full_disk(gated, state_disk):
    states = {"open": GateState.OPEN, "open_this_boot": GateState.OPEN, "closed": GateState.CLOSED}
    for mode, state in states.items():
        state_disk.fill()
        assert (await gated.host.act("gate", mode=mode)).done
        assert (await gated.host.facts()).start_gate is state
    state_disk.fill()
    assert (gated.gate.run("--override"), gated.gate.run()) == (0, 0)


@pytest.mark.sampled(2)
async def test_gate_that_has_no_room_for_its_directory_lets_the_server_start(gated, state_disk):
    shutil.rmtree(state_disk.place / "gate")
    state_disk.fill()
    assert gated.gate.run() == 0
    state_disk.place.chmod(0o500)
    assert gated.gate.run() == 1


@pytest.mark.campaign
async def test_primary_with_a_full_data_disk_is_fenced(data_disk, installation, running):
    primary = running(servers.start_primary(installation, data_disk.place))
    await inspect(primary)
    data_disk.fill()
    answer = await host_client(primary).act("stop", mode="immediate")
    assert answer.done, answer.run.output
    assert (await host_client(primary).facts()).guard is Guard.OURS
    data_disk.make_room()
    servers.start(primary)
    assert servers.in_recovery(primary)


@pytest.mark.sampled(2)
async def test_standby_with_a_full_data_disk_is_frozen_and_thawed(
    data_disk, primary, installation, running
):
    standby = running(servers.start_standby(installation, data_disk.place, primary))
    host, file = host_client(standby), standby.data_dir / "postgresql.auto.conf"
    await inspect(standby)
    mode, settings = file.stat().st_mode, set(file.read_text().splitlines())
    data_disk.fill()
    answer = await host.act("freeze", owner="one")
    assert answer.done, answer.run.output
    assert postgres.sql(standby, "show primary_conninfo;") == ""
    data_disk.fill()
    answer = await host.act("thaw", owner="one", forgotten="yes")
    assert answer.field("verdict") == "thawed", answer.run.output
    postgres.wait_until_streaming(primary, standby)
    assert (file.stat().st_mode, {"", *file.read_text().splitlines()}) == (mode, {"", *settings})


@pytest.mark.sampled(2)
async def test_pgbouncers_file_is_rewritten_on_a_full_disk(primary, state_disk):
    host, file = host_client(primary), state_disk.place / "databases.ini"
    assert (await host.call("databases", file=str(file), mode="read")).done
    for epoch, address in enumerate(("192.0.2.100", "192.0.2.2", "192.0.2.30"), start=1):
        lines = f"; written by failoverd\n[databases]\napp = host={address}\n"
        answer = await host.act("databases", file=str(file), lines=lines, epoch=str(epoch))
        assert (answer.field("verdict"), file.read_text()) == ("written", lines)
        state_disk.fill()
