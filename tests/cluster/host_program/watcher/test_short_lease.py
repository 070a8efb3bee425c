"""A short lease suspends the server at its end, and a witness's grant takes the hold (rule 21)."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest

from failoverd.core.facts.dead_man import SHORT_MARGIN_S
from failoverd.core.facts.reserved_names import HOLD_SUFFIX, MARKER_SLOT
from failoverd.demo import postgres
from tests.cluster.harness.lease import EPOCH, markers, uptime_cs
from tests.cluster.harness.servers import host_client, short_directory, wait_until

pytestmark = pytest.mark.long

SHORT_CS = 350


@pytest.fixture
def primary(gated, standby):
    gated.restart_through_gate()
    with gated.watcher_as_unit():
        yield gated


def state_of(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    return "gone"


def renew(primary):
    sent_cs = uptime_cs()
    primary.send_event(f"renews_for {EPOCH} {sent_cs} {SHORT_CS} 0")
    return sent_cs


async def arm_short(primary, standby, *others, is_frozen=False):
    """Arm the switch, create the hold, and renew until the deadline stems from a short grant."""
    with primary.renewing():
        answer = await primary.arm(standby, *others, mode="sized", ttl="500")
        assert answer.field("sized") == "yes"
        name, host = answer.field("arming"), host_client(standby)
        identity = {"system_identifier": (await host.facts()).system_identifier}
        assert (await host.call("dead_man_hold", arming=name, **identity)).done
        if is_frozen:
            set_frozen(standby, "failoverd_frozen_8")

    def is_short():
        renew(primary)
        watcher = primary.watcher()
        return watcher.deadline == watcher.renewed + SHORT_CS

    wait_until(is_short, "the earlier grants have been overtaken")
    return name


@contextlib.contextmanager
def running(*command):
    with subprocess.Popen(command) as process:
        try:
            yield
        finally:
            process.kill()


def set_frozen(standby, slot):
    change = f"alter system set primary_slot_name = '{slot}';"
    postgres.sql(standby, f"{change} select pg_reload_conf();")


async def test_witness_grants_time_only_after_its_hold_is_gone(primary, standby):
    name = await arm_short(primary, standby)
    assert markers(standby) == [name, name + HOLD_SUFFIX]
    deadline_cs = renew(primary) + SHORT_CS
    wait_until(lambda: primary.watcher().deadline > deadline_cs, "the witness grants time")
    assert markers(standby) == [name]


@pytest.mark.campaign
async def test_witness_grants_time_while_its_hold_is_in_use(primary, standby):
    """A drop that waits for the witness's disk keeps the slot active, as this receiver does."""
    name = await arm_short(primary, standby)
    slot, address = MARKER_SLOT + name + HOLD_SUFFIX, f"-h127.0.0.1 -p{standby.port}".split()
    receive = [standby.binaries.directory / "pg_receivewal", *address, "-U", postgres.SUPERUSER]
    is_active = f"select active from pg_replication_slots where slot_name = '{slot}';"
    with short_directory() as wal, running(*receive, "-S", slot, "-D", wal):
        wait_until(lambda: renew(primary) and postgres.sql(standby, is_active) == "t", "its use")
        deadline_cs = renew(primary) + SHORT_CS
        wait_until(lambda: primary.watcher().deadline > deadline_cs, "the witness grants time")


@pytest.mark.campaign
async def test_hold_leaves_room_for_the_slots_of_a_primary(primary, standby):
    with primary.renewing():
        name, host = (await primary.arm(standby)).field("arming"), host_client(standby)
        request = {"arming": name, "system_identifier": (await host.facts()).system_identifier}
        free = int(postgres.sql(standby, "show max_replication_slots;")) - 1
        assert not (await host.call("dead_man_hold", count=str(free), **request)).done
        assert markers(standby) == [name]
        assert (await host.call("dead_man_hold", count=str(free - 1), **request)).done
        assert markers(standby) == [name, name + HOLD_SUFFIX]


async def test_server_is_suspended_at_the_deadline_and_killed_later(primary, standby):
    await arm_short(primary, standby, is_frozen=True)
    pid = postgres.postmaster_pid(primary.server)
    deadline_cs = renew(primary) + SHORT_CS
    wait_until(lambda: state_of(pid) == "T", "the server is suspended")
    assert primary.watcher().deadline < deadline_cs + SHORT_MARGIN_S * 100
    primary.wait_until_down()


async def test_request_to_disarm_does_not_continue_a_suspended_server(primary, standby):
    """The daemon sends that request to an old primary, whose successor is already writable."""
    await arm_short(primary, standby, is_frozen=True)
    pid = postgres.postmaster_pid(primary.server)
    wait_until(lambda: state_of(pid) == "T", "the server is suspended")
    await primary.host.act("dead_man_disarm")
    assert state_of(pid) in ("T", "Z", "gone")
    primary.wait_until_down()
    assert (await primary.host.act("dead_man_disarm")).done


@pytest.mark.campaign
@pytest.mark.parametrize("voucher", ["daemon", "peers"])
async def test_late_answer_costs_only_a_pause(primary, standby, voucher):
    name = await arm_short(primary, standby, is_frozen=True)
    pid = postgres.postmaster_pid(primary.server)
    wait_until(lambda: state_of(pid) == "T", "the server is suspended")
    if voucher == "peers":
        set_frozen(standby, "")
    with primary.renewing() if voucher == "daemon" else contextlib.nullcontext():
        primary.wait_until_writable()
        assert (postgres.postmaster_pid(primary.server), primary.watcher().phase) == (pid, "armed")
    assert markers(standby) == [name]


@pytest.mark.campaign
async def test_request_to_disarm_does_not_make_the_next_watcher_continue_a_server(primary, standby):
    await arm_short(primary, standby, is_frozen=True)
    pid = postgres.postmaster_pid(primary.server)
    wait_until(lambda: primary.watcher().phase == "expired", "the server is suspended")
    os.kill(primary.watcher().pid, signal.SIGKILL)
    await primary.host.act("dead_man_disarm")
    with primary.watcher_as_unit():
        assert state_of(pid) in ("T", "Z", "gone")
        primary.wait_until_down()


@pytest.mark.campaign
async def test_witness_keeps_the_lease_of_a_late_watcher_while_another_peer_is_down(
    primary, standby, installation, work_dir
):
    await arm_short(primary, standby, installation.server("pg3", work_dir))
    pid, sent_cs = postgres.postmaster_pid(primary.server), renew(primary)
    wait_until(lambda: primary.watcher().renewed == sent_cs, "the last renewal is seen")
    os.kill(primary.watcher().pid, signal.SIGSTOP)
    wait_until(lambda: uptime_cs() > sent_cs + 125, "a beat is late")
    os.kill(primary.watcher().pid, signal.SIGCONT)
    primary.wait_for_beat(sent_cs + 2 * SHORT_CS)
    primary.wait_until_writable()
    assert postgres.postmaster_pid(primary.server) == pid
