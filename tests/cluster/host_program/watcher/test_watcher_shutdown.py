"""The watcher lets a fast shutdown finish whose exiting sessions wait for a missing receiver."""

import contextlib
import os
import signal
from pathlib import Path

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.comparison import append
from tests.cluster.harness.lease import gated_primary
from tests.cluster.harness.waiting_commits import await_waiters, require, session
from tests.support.watcher_script import seconds

pytestmark = pytest.mark.long

TABLES = "create table orders (); create unlogged table cache as select 1;"
NAMES = "show synchronous_standby_names"


@contextlib.asynccontextmanager
async def watched(installation, **settings):
    """Run a primary without a receiver, on which a session has a temporary table."""
    with servers.cluster(installation, **settings) as cluster:
        server = cluster.pg1
        postgres.sql(server, TABLES)
        async with gated_primary(server) as gated:
            await gated.start_watcher()
            with (
                gated.watcher_as_unit(),
                session(server, "create temporary table scratch ()", "select 1") as owner,
            ):
                assert owner.stdout.readline()
                require(server, "absent")
                yield gated


def begin_shutdown(server, mode):
    postgres.pg_ctl(server, "stop", "-m", mode, "-W")


@pytest.mark.parametrize("titles", ["on", "off"])
@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.campaign
async def test_shutdown_is_clean_and_acknowledges_nothing(installations, binaries, titles):
    async with watched(installations(binaries), update_process_title=titles) as gated:
        server, settings = gated.server, gated.server.data_dir / "postgresql.auto.conf"
        with session(server, "insert into orders default values", "select 1") as client:
            await_waiters(server)
            postgres.stop(server, "fast", timeout_s=20)
            assert client.stdout.read() == b""
        servers.wait_until(lambda: "include" not in settings.read_text(), "the line's removal")
        servers.start(server)
        assert postgres.sql(server, f"table cache; {NAMES}").split() == ["1", "absent"]


@pytest.mark.campaign
async def test_nothing_is_released_while_a_session_may_still_commit(installation):
    async with watched(installation) as gated:
        server = gated.server
        # The title of this role's session begins like that of an auxiliary process.
        postgres.sql(server, "set synchronous_commit = local; create role logger login")
        with session(server, r"\connect postgres logger", "select pg_backend_pid()") as client:
            slow = int(client.stdout.readline())
            os.kill(slow, signal.SIGSTOP)
            with pytest.raises(postgres.PostgresFailed):
                postgres.stop(server, "fast", timeout_s=8)
            assert len([pid for pid in postgres.processes(server) if is_waiting(pid)]) == 1
            os.kill(slow, signal.SIGCONT)
            gated.wait_until_down()


def is_waiting(pid):
    title = Path(f"/proc/{pid}/cmdline").read_bytes()
    return b" waiting for " in title


@pytest.mark.campaign
async def test_smart_shutdown_keeps_its_waiting_commits(installation):
    async with watched(installation) as gated:
        with session(gated.server, "insert into orders default values") as client:
            await_waiters(gated.server)
            with pytest.raises(postgres.PostgresFailed):
                postgres.stop(gated.server, "smart", timeout_s=8)
            assert client.poll() is None
            assert any(map(is_waiting, postgres.processes(gated.server)))


@pytest.mark.campaign
async def test_line_that_a_power_cut_leaves_behind_has_no_effect(installation):
    async with watched(installation) as gated:
        server, settings = gated.server, gated.server.data_dir / "postgresql.auto.conf"
        find = "select pid from pg_stat_activity where backend_type = 'checkpointer'"
        os.kill(int(postgres.sql(server, find)), signal.SIGSTOP)
        begin_shutdown(server, "fast")
        servers.wait_until(lambda: "include" in settings.read_text(), "the release")
        os.killpg(os.getpgid(gated.watcher().pid), signal.SIGKILL)
        postgres.kill(server)
        servers.start(server)
        assert ("include" in settings.read_text(), postgres.sql(server, NAMES)) == (True, "absent")


@pytest.mark.campaign
async def test_shutdown_becomes_immediate_if_no_setting_can_be_read(installation):
    async with watched(installation) as gated:
        append(gated.server, "postgresql.conf", "this is no setting")
        postgres.stop(gated.server, "fast", timeout_s=int(seconds("RELEASE_LIMIT")) + 20)
        assert "received immediate shutdown request" in gated.server.log.read_text()
