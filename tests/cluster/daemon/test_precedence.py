"""A daemon that came later waits for the first one, however seldom that polls."""

import asyncio
import contextlib
import subprocess
from types import SimpleNamespace

import pytest

from failoverd.daemon.leadership import precedence
from failoverd.demo import postgres
from failoverd.journal.store import Journal
from tests.cluster.harness.servers import wait_until
from tests.cluster.harness.waiting_commits import address_of

pytestmark = pytest.mark.campaign

SESSIONS = "select pid from pg_stat_activity where application_name = 'failoverd/main'"


def silent_daemon(server):
    """Open a session with a daemon's name, from another address than that of the test."""
    conninfo = f"host={server.socket_dir} port={server.port} user=postgres"
    command = [server.binaries.directory / "psql", f"{conninfo} application_name=failoverd/main"]
    return subprocess.Popen(command, stdin=subprocess.PIPE, env=postgres.clean_environment())


async def test_daemon_that_polls_seldom_is_not_taken_for_a_leftover(primary, tmp_path):
    changes = []
    with (
        contextlib.closing(Journal(tmp_path / "state")) as journal,
        silent_daemon(primary) as first,
    ):
        wait_until(lambda: postgres.sql(primary, SESSIONS), "the first daemon is connected")
        later = precedence.Precedence(journal, "main")
        later.use_servers({"pg1": address_of(primary)})
        assert later.must_yield([SimpleNamespace(server=SimpleNamespace(other_daemon="local"))])
        waiting = asyncio.create_task(later.run(changes.append))
        await asyncio.wait([waiting], timeout=9)
        assert not changes
        first.communicate()
        await asyncio.wait_for(waiting, 20)
    assert len(changes) == 1
