"""A watcher that runs late suspends the server until it has released the lease, or kills it."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

import pytest

from failoverd.demo import postgres
from failoverd.effects.lease_session import read_watcher
from tests.cluster.harness import servers
from tests.cluster.harness.lease import (
    DAEMON_ROLE,
    LIMIT_S,
    markers,
    renew_over_sql,
    session_of,
    uptime_cs,
)
from tests.cluster.harness.servers import wait_until

pytestmark = pytest.mark.long

DAEMONS_MARGIN_CS = 200
SUSPEND_LIMIT_CS = 600
TTL_CS = "600"
"""With a shorter one, a busy machine can release the lease before the stall."""


@pytest.fixture
def primary(gated, standby):
    gated.restart_through_gate()
    with gated.watcher_as_unit():
        yield gated


async def arm(primary, *peers, ttl):
    """Arm the switch, and renew its lease until that is done, as a daemon would.

    On a busy machine, a renewal would otherwise be overdue by then. A late tick would suspend the
    server before the test's own stall, while the witness is still there to release the lease.
    """
    arming = asyncio.create_task(primary.arm(*peers, ttl=ttl))
    while not arming.done():
        await asyncio.wait([arming], timeout=0.25)
        sent_cs = primary.send_renewal()
    answer = arming.result()
    wait_until(lambda: primary.watcher().renewed == sent_cs, "the last renewal is seen")
    return answer


async def wait_for_newer_report(primary, session):
    """Wait until a renewal over SQL would be later than the last one, and so not be ignored."""
    async with asyncio.timeout(LIMIT_S):
        while True:
            _, report = await read_watcher(session, LIMIT_S)
            if report is not None and report.uptime_cs > primary.watcher().renewed + 10:
                return
            await asyncio.sleep(0.05)


@contextlib.contextmanager
def stalled(primary, until_cs):
    """Give the watcher no CPU time until the time that `until_cs` computes from its state."""
    os.kill(primary.watcher().pid, signal.SIGSTOP)
    yield
    wait_until(lambda: uptime_cs() > until_cs(primary.watcher()), "the stall has ended")
    os.kill(primary.watcher().pid, signal.SIGCONT)


def stalled_beyond_the_lease(primary):
    """Stall the watcher until a daemon could have promoted a standby."""
    return stalled(primary, lambda watcher: watcher.deadline + DAEMONS_MARGIN_CS)


def state_of(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    return "gone"


def assert_continues(primary, standby, pid):
    primary.wait_for_phase("released")
    primary.wait_until_writable()
    assert (postgres.postmaster_pid(primary.server), markers(standby)) == (pid, [])


@pytest.mark.campaign
async def test_server_continues_without_its_lease_if_every_peer_vouches(primary, standby):
    await arm(primary, standby, ttl=TTL_CS)
    with stalled_beyond_the_lease(primary):
        pid = postgres.postmaster_pid(primary.server)
    assert_continues(primary, standby, pid)


async def test_server_is_killed_if_another_node_may_have_been_promoted(
    primary, standby, installation, work_dir
):
    await arm(primary, standby, installation.server("pg3", work_dir), ttl=TTL_CS)
    with stalled_beyond_the_lease(primary):
        pid = postgres.postmaster_pid(primary.server)
    wait_until(lambda: state_of(pid) == "T", "the server is suspended")
    primary.wait_until_down()
    primary.wait_for_phase("expired")
    assert len(markers(standby)) == 1


@pytest.mark.campaign
async def test_next_watcher_continues_a_suspended_server(primary, standby):
    await arm(primary, standby, ttl=TTL_CS)
    pid = postgres.postmaster_pid(primary.server)
    with stalled_beyond_the_lease(primary):
        postgres.stop(standby)
    primary.wait_for_phase("expired")
    os.kill(primary.watcher().pid, signal.SIGKILL)
    servers.start(standby)
    assert state_of(pid) == "T"
    with primary.watcher_as_unit():
        assert_continues(primary, standby, pid)


@pytest.mark.campaign
async def test_second_witness_saves_the_server_if_the_first_is_down(
    primary, standby, installation, work_dir, running
):
    other = running(servers.start_standby(installation, work_dir, primary.server, "pg3"))
    answer = await arm(primary, standby, other, ttl=TTL_CS)
    is_first = answer.fields["witness"][0] == standby.name
    first, second = (standby, other) if is_first else (other, standby)
    with stalled(primary, lambda watcher: watcher.deadline - 50):
        pid = postgres.postmaster_pid(primary.server)
        postgres.stop(first)
    assert_continues(primary, second, pid)


@pytest.mark.campaign
async def test_peers_are_asked_again_after_a_stall_during_the_suspension(primary, standby):
    await arm(primary, standby, ttl=TTL_CS)
    pid = postgres.postmaster_pid(primary.server)
    with stalled_beyond_the_lease(primary):
        postgres.stop(standby)
    primary.wait_for_phase("expired")
    primary.wait_for_beat(uptime_cs() + 50)
    with stalled(primary, lambda watcher: watcher.beat + SUSPEND_LIMIT_CS):
        servers.start(standby)
    assert_continues(primary, standby, pid)


@pytest.mark.campaign
async def test_starved_host_gets_more_time_to_reach_its_peers(primary, standby):
    await arm(primary, standby, ttl=TTL_CS)
    pid = postgres.postmaster_pid(primary.server)
    with stalled_beyond_the_lease(primary):
        postgres.stop(standby)
    primary.wait_for_phase("expired")
    until_cs = uptime_cs() + 2 * SUSPEND_LIMIT_CS
    while uptime_cs() < until_cs:
        with stalled(primary, lambda watcher: watcher.beat + 100):
            assert state_of(pid) == "T"
        primary.wait_for_beat(uptime_cs())
    servers.start(standby)
    assert_continues(primary, standby, pid)


@pytest.mark.campaign
async def test_session_that_the_daemon_opened_during_the_stall_is_continued(primary, standby):
    pid = postgres.postmaster_pid(primary.server)
    async with session_of(primary.server, DAEMON_ROLE) as session:
        await arm(primary, standby, ttl="6000")
        await wait_for_newer_report(primary, session)
        with stalled(primary, lambda watcher: watcher.beat + 400):
            postgres.stop(standby)
            report = await renew_over_sql(session)
        wait_until(lambda: primary.watcher().renewed == report.uptime_cs, "the session is seen")
        # On a starved host, the postmaster seems to run until it gets a turn to handle SIGSTOP.
        os.kill(pid, signal.SIGCONT)
        wait_until(lambda: state_of(pid) == "T", "the signal is repeated")
        servers.start(standby)
        assert_continues(primary, standby, pid)
        assert "T" not in map(state_of, postgres.processes(primary.server))


@pytest.mark.campaign
async def test_frozen_witness_does_not_continue_a_server_whose_host_keeps_stalling(
    primary, standby
):
    await arm(primary, standby, ttl="6000")
    pid = postgres.postmaster_pid(primary.server)
    with stalled(primary, lambda watcher: watcher.beat + 400):
        postgres.sql(standby, "alter system set primary_slot_name = 'failoverd_frozen_1';")
        postgres.stop(standby)
    wait_until(lambda: state_of(pid) == "T", "the server is suspended")
    suspended_cs = uptime_cs()  # The watcher may not have written its state since the first stall.
    with stalled(primary, lambda _: suspended_cs + 300):
        servers.start(standby)
    primary.wait_for_beat(uptime_cs() + 300)
    assert state_of(pid) == "T"
