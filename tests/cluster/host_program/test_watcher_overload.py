"""A watcher that runs late suspends the server until it has released the lease, or kills it."""

import contextlib
import os
import signal
from pathlib import Path

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.lease import markers, uptime_cs
from tests.cluster.harness.servers import wait_until

pytestmark = pytest.mark.long

DAEMONS_MARGIN_CS = 200
TTL_CS = "600"
"""With a shorter one, a busy machine can release the lease before the stall."""


@pytest.fixture
def primary(gated, standby):
    gated.restart_through_gate()
    with gated.watcher_as_unit():
        yield gated


@contextlib.contextmanager
def stalled_beyond_the_lease(primary):
    """Give the watcher no CPU time until a daemon could have promoted a standby."""
    os.kill(primary.watcher().pid, signal.SIGSTOP)
    yield
    until = primary.watcher().deadline + DAEMONS_MARGIN_CS
    wait_until(lambda: uptime_cs() > until, "the lease has ended")
    os.kill(primary.watcher().pid, signal.SIGCONT)


def state_of(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    return "gone"


def assert_continues(primary, standby, pid):
    primary.wait_for_phase("released")
    primary.wait_until_writable()
    assert (postgres.postmaster_pid(primary.server), markers(standby)) == (pid, [])


async def test_server_continues_without_its_lease_if_every_peer_vouches(primary, standby):
    await primary.arm(standby, ttl=TTL_CS)
    with stalled_beyond_the_lease(primary):
        pid = postgres.postmaster_pid(primary.server)
    assert_continues(primary, standby, pid)


async def test_server_is_killed_if_another_node_may_have_been_promoted(
    primary, standby, installation, work_dir
):
    await primary.arm(standby, installation.server("pg3", work_dir), ttl=TTL_CS)
    with stalled_beyond_the_lease(primary):
        pid = postgres.postmaster_pid(primary.server)
    wait_until(lambda: state_of(pid) == "T", "the server is suspended")
    primary.wait_until_down()
    assert (primary.watcher().phase, len(markers(standby))) == ("expired", 1)


async def test_next_watcher_continues_a_suspended_server(primary, standby):
    await primary.arm(standby, ttl=TTL_CS)
    pid = postgres.postmaster_pid(primary.server)
    with stalled_beyond_the_lease(primary):
        postgres.stop(standby)
    primary.wait_for_phase("expired")
    os.kill(primary.watcher().pid, signal.SIGKILL)
    servers.start(standby)
    assert state_of(pid) == "T"
    with primary.watcher_as_unit():
        assert_continues(primary, standby, pid)
