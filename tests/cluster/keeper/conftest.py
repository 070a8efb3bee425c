import shutil

import pytest

from failoverd.demo import postgres
from tests.cluster.harness import servers
from tests.cluster.harness.keeper import running_keeper

SETTINGS = {"wal_keep_size": "256MB", "autovacuum": "off", "bgwriter_delay": "10s"}


@pytest.fixture(scope="session")
def small_segments():
    """Provide a cluster template whose WAL segments have 1 MB."""
    with servers.short_directory(servers.fast_directory()) as place:
        binaries, become = servers.binaries_by_major()[0], servers.as_another_user()
        installation = servers.Installation(binaries, become, place / "template" / "data")
        postgres.initdb(installation.server("template", place), "--wal-segsize=1")
        hba = installation.template / "pg_hba.conf"
        hba.write_text(servers.TRUST + hba.read_text())
        yield installation


@pytest.fixture(scope="module")
def shared(small_segments):
    """Provide a primary for the tests of a module that only write WAL on it."""
    with servers.short_directory(servers.fast_directory()) as place:
        server = servers.start_primary(small_segments, place, **SETTINGS)
        yield server
        servers.end(server)


@pytest.fixture
def primary(small_segments, work_dir, running):
    return running(servers.start_primary(small_segments, work_dir, **SETTINGS))


@pytest.fixture
def copy_of(small_segments, work_dir, running):
    """Return a function that copies an idle server, like a snapshot of its disk."""

    def copy(server, name):
        twin = running(small_segments.server(name, work_dir, **SETTINGS))
        postgres.run(["cp", "-a", server.data_dir, twin.data_dir])
        (twin.data_dir / "postmaster.pid").unlink(missing_ok=True)
        shutil.rmtree(twin.data_dir / "pg_dynshmem")
        (twin.data_dir / "pg_dynshmem").mkdir(0o755)
        if twin.become:
            servers.chown_to_server_user(twin.data_dir / "pg_dynshmem")
        postgres.write_settings(twin)
        return twin

    return copy


@pytest.fixture
async def keeper(work_dir):
    async with running_keeper(work_dir / "wal", work_dir) as driver:
        yield driver
