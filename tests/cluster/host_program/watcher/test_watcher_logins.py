"""The watcher does not fill a peer whose logins wait for a lock."""

# ruff: noqa: ASYNC220 - nothing else runs on the event loop of these tests

import contextlib
import os
import signal
import subprocess

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.lease import LIMIT_S, markers, uptime_cs
from tests.cluster.harness.stalls import locked, most_waiting_logins, waiting_logins, waiting_pids
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long


@contextlib.contextmanager
def stalled(primary, standby):
    """Make the logins of only this standby wait, by pausing its replay while it holds a lock."""
    address = ("-h", standby.socket_dir, "-p", str(standby.port), "-U", postgres.SUPERUSER)
    command = [standby.binaries.directory / "psql", "-XqAt", *address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as psql:

        def ask(statement):
            psql.stdin.write(f"{statement};\n".encode())
            psql.stdin.flush()
            return psql.stdout.readline().strip()

        has_lock = "select count(*) from pg_lock_status() where relation = 1260"
        # These load the catalog entries that the session needs under the lock.
        for statement in (
            has_lock,
            "select pg_wal_replay_pause()",
            "select pg_wal_replay_resume()",
        ):
            ask(statement)
        with locked(primary, "pg_authid"):
            wait_until(lambda: ask(has_lock) != b"0", LIMIT_S, "the lock is replayed")
            ask("select pg_wal_replay_pause()")
        yield
        ask("select pg_wal_replay_resume()")


@pytest.mark.campaign
async def test_stalled_witness_gets_one_login_while_another_keeps_the_primary_running(
    gated, standby, installation, work_dir, running
):
    primary = gated.server
    other = running(servers.start_standby(installation, work_dir, primary, "pg3"))
    await gated.arm(standby, other, ttl="500")
    gated.send_renewal()
    with stalled(primary, standby):
        assert most_waiting_logins(standby, 12) == 1
        assert gated.watcher().phase == "armed"
    wait_until(lambda: not waiting_logins(standby), LIMIT_S, "the stall ends")
    postgres.kill(other)
    gated.wait_for_beat(gated.watcher().deadline + 100)
    assert gated.watcher().phase == "armed"


@pytest.mark.campaign
async def test_only_witness_gets_one_login_while_the_keeper_extends_the_lease(gated, standby):
    name = (await gated.arm(standby, ttl="500")).field("arming")
    gated.send_renewal()
    with stalled(gated.server, standby):
        counts = []
        for _ in range(14):
            gated.send_event(f"retains {name} {uptime_cs()} 0")
            counts.append(most_waiting_logins(standby, 1))
        assert max(counts) == 1
    gated.wait_for_beat(gated.watcher().deadline + 100)
    assert gated.watcher().phase == "armed"


@pytest.mark.campaign
async def test_held_start_leaves_one_login_and_follows_the_end_of_the_stall(gated, standby):
    primary = gated.server
    await gated.record(standby)
    with stalled(primary, standby):
        postgres.stop(primary)
        start = subprocess.Popen([gated.gate.start_script])
        wait_until(lambda: waiting_logins(standby), LIMIT_S, "the watcher asks")
        assert most_waiting_logins(standby, 6) == 1
    gated.wait_until_writable()
    start.wait(LIMIT_S)


def delay_logins(server, seconds):
    postgres.sql(server, f"alter system set pre_auth_delay = {seconds}; select pg_reload_conf()")


@pytest.mark.campaign
async def test_one_stuck_login_on_the_only_witness_does_not_stop_the_primary(gated, standby):
    gated.restart_through_gate()
    started = postgres.sql(gated.server, "select pg_postmaster_start_time()")
    # An overloaded machine misses the second login's time. Only the unit's watcher survives that,
    # by suspending the server and releasing the lease.
    with gated.watcher_as_unit():
        await gated.arm(standby, ttl="500")
        with gated.renewing():
            delay_logins(standby, 1)
            before = set(postgres.processes(standby))
        gated.wait_for_beat(uptime_cs() + 100)
        stuck, *_ = wait_until(
            lambda: set(postgres.processes(standby)) - before, LIMIT_S, "a login"
        )
        os.kill(stuck, signal.SIGSTOP)
        delay_logins(standby, 0)
        gated.wait_for_beat(gated.watcher().deadline + 600)
        assert postgres.sql(gated.server, "select pg_postmaster_start_time()") == started


@pytest.mark.campaign
async def test_slow_logins_on_the_only_witness_do_not_stop_the_primary(gated, standby):
    await gated.arm(standby, ttl="500")
    delay_logins(standby, 3)
    gated.wait_for_beat(gated.send_renewal() + 1400)
    assert gated.watcher().phase == "armed"


@pytest.mark.campaign
async def test_login_that_ends_after_its_time_limit_drops_no_marker(gated, standby):
    await gated.start_watcher()
    # After a late renewal, the watcher's own session would be the login that waits.
    with gated.renewing():
        name = (await gated.request_arming(standby, ttl="3000")).field("arming")
        with stalled(gated.server, standby):
            gated.send_event(f"unprotected {name}")
            logins = wait_until(lambda: waiting_pids(standby), LIMIT_S, "the withdrawal waits")
            gated.wait_for_beat(uptime_cs() + 350)
        wait_until(lambda: logins.isdisjoint(postgres.processes(standby)), LIMIT_S, "it ends")
        gated.wait_for_beat(uptime_cs() + 50)
        assert markers(standby) == [name]
