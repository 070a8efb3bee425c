"""The printed psql command releases waiting commits on real servers, however they are set up."""

import subprocess

import pytest

from failoverd.core.facts.clear_setting import clear_setting_psql
from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.waiting_commits import (
    LOGIN_TRIGGER,
    await_waiters,
    require,
    session,
    sql_probe,
)

pytestmark = pytest.mark.long

LONG = pytest.mark.long


def paste(command, server):
    environment = {
        "PATH": f"{server.binaries.directory}:/usr/bin:/bin",
        "PGHOST": str(server.socket_dir),
        "PGPORT": str(server.port),
        "PGUSER": postgres.SUPERUSER,
    }
    subprocess.run(["sh", "-c", command], env=environment, check=True, timeout=20)


@pytest.mark.parametrize(
    ("setting", "statements"),
    [
        pytest.param("", "", id="plain"),
        # The trigger blocks a poll's second login until its timeout.
        pytest.param("", LOGIN_TRIGGER, marks=LONG, id="login trigger"),
        pytest.param("allow_alter_system = off", LOGIN_TRIGGER, marks=LONG, id="no ALTER SYSTEM"),
    ],
)
@pytest.mark.parametrize("binaries", servers.each_major())
@pytest.mark.campaign
async def test_command_releases_commits(installations, binaries, setting, statements):
    if statements and binaries.major < 17:
        pytest.skip("login event triggers and allow_alter_system exist from PostgreSQL 17")
    with servers.cluster(installations(binaries)) as cluster:
        server = cluster.pg1
        postgres.sql(server, f"create table orders (); {statements}")
        async with sql_probe(server) as poll:
            await poll()
            require(server, "absent")
            with (server.data_dir / "postgresql.auto.conf").open("a") as file:
                file.write(setting)  # An editor may leave the last line without a newline.
            postgres.sql(server, "select pg_reload_conf()", database="template1")
            with session(server, "insert into orders default values") as client:
                await_waiters(server)
                command = clear_setting_psql(await poll())
                paste(command, server)
                client.stdin.close()
                assert client.wait(20) == 0
