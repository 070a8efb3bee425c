import contextlib

import pytest

from tests.cluster.harness import servers
from tests.cluster.harness.demo_pair import running_pair
from tests.cluster.harness.etcd import Store
from tests.cluster.harness.lease import gated_primary


@pytest.fixture(scope="session")
def installations():
    """Return a function that creates and caches the cluster template for a major version."""
    with contextlib.ExitStack() as places:
        by_major = {}

        def installation(binaries):
            if binaries.major not in by_major:
                place = places.enter_context(servers.short_directory(servers.fast_directory()))
                by_major[binaries.major] = servers.create_installation(binaries, place)
            return by_major[binaries.major]

        yield installation


@pytest.fixture
def installation(installations):
    return installations(servers.binaries_by_major()[0])


@pytest.fixture
def work_dir():
    """Provide a temporary directory for servers."""
    with servers.short_directory(servers.fast_directory()) as directory:
        yield directory


@pytest.fixture
def running(work_dir):
    """Return a function that registers a started server to be killed at teardown."""
    with contextlib.ExitStack() as stack:

        def keep(server):
            stack.callback(servers.end, server)
            return server

        yield keep


@pytest.fixture
def primary(installation, work_dir, running):
    return running(servers.start_primary(installation, work_dir))


@pytest.fixture
def standby(installation, work_dir, running, primary):
    return running(servers.start_standby(installation, work_dir, primary))


@pytest.fixture
async def gated(primary):
    """Provide the primary behind a closed start gate."""
    async with gated_primary(primary) as gated:
        yield gated


@pytest.fixture
def pair():
    """Provide the demo's primary and synchronous standby, with the monitoring role."""
    with running_pair() as (_, running):
        yield running


@pytest.fixture
def store(tmp_path):
    etcd = Store(tmp_path)
    etcd.wait()
    yield etcd
    etcd.end()
