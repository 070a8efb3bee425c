"""No fence lets an apply worker confirm a commit that is still waiting for a receiver."""

import contextlib
import os
import signal

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.servers import host_client, wait_until
from tests.cluster.harness.subscriptions import PUBLISHER_SETTINGS, Publisher
from tests.cluster.harness.waiting_commits import count_waiters, require, session

pytestmark = pytest.mark.campaign

SESSIONS = 40
"""Each takes a moment to kill, which gives an apply worker that outlives its postmaster time."""


@pytest.fixture
def publisher(installation, work_dir, running, primary):
    """Provide a publisher, whose apply worker on `primary` is younger than many sessions."""
    server = servers.start_primary(installation, work_dir, "publisher", **PUBLISHER_SETTINGS)
    publisher = Publisher(running(server))
    with contextlib.ExitStack() as stack:
        for _ in range(SESSIONS):
            stack.enter_context(session(primary))
        count = f"select count(*) > {SESSIONS} from pg_stat_activity where datid is not null;"
        wait_until(lambda: postgres.sql(primary, count) == "t", "the sessions have begun")
        publisher.subscribe(primary, "synchronous_commit = on")
        yield publisher


def publish_without_a_receiver(publisher, primary):
    require(primary, "nobody")
    position = publisher.insert(1)
    publisher.insert(2)
    wait_until(lambda: count_waiters(primary) > 0, "the apply worker waits")
    return position


@pytest.mark.parametrize("mode", ["fast", "immediate"])
async def test_shutdown_confirms_nothing(publisher, primary, mode):
    position = publish_without_a_receiver(publisher, primary)
    assert (await host_client(primary).act("stop", mode=mode)).done
    assert publisher.would_resend(position)


async def test_kill_of_a_hung_postmaster_confirms_nothing(publisher, primary):
    position = publish_without_a_receiver(publisher, primary)
    os.kill(postgres.postmaster_pid(primary), signal.SIGSTOP)
    assert (await host_client(primary).act("stop", mode="immediate")).done
    assert publisher.would_resend(position)


def let_server_react_first(gated):
    """Make the postmaster and the apply worker run between any two signals of the watcher."""
    worker = int(postgres.sql(gated.server, "select pid from pg_stat_subscription;"))
    server, cpu = (postgres.postmaster_pid(gated.server), worker), min(os.sched_getaffinity(0))
    for pid in (*server, gated.watcher().pid):
        os.sched_setaffinity(pid, {cpu})
    for pid in server:
        with contextlib.suppress(PermissionError):  # The order is then left to chance.
            os.sched_setscheduler(pid, os.SCHED_FIFO, os.sched_param(1))


async def test_dead_man_switch_confirms_nothing(publisher, gated, standby):
    await gated.arm(standby)
    with gated.renewing():
        position = publish_without_a_receiver(publisher, gated.server)
        let_server_react_first(gated)
    assert (await host_client(standby).act("freeze")).done
    gated.wait_until_down()
    assert publisher.would_resend(position)


def test_worker_that_outlives_its_postmaster_confirms_its_commit(publisher, primary):
    """This is what PostgreSQL does by itself, and what the order of killing avoids."""
    position = publish_without_a_receiver(publisher, primary)
    os.kill(postgres.postmaster_pid(primary), signal.SIGKILL)
    assert not publisher.would_resend(position)
