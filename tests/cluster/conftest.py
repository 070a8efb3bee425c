import contextlib

import pytest

from tests.cluster.harness import servers
from tests.cluster.harness.demo_pair import running_pair
from tests.cluster.harness.etcd import Store


@pytest.fixture(scope="session")
def grounds():
    """Return a function that creates and caches the cluster template for a major version."""
    with contextlib.ExitStack() as places:
        by_major = {}

        def ground(binaries):
            if binaries.major not in by_major:
                place = places.enter_context(servers.short_directory(servers.fast_place()))
                by_major[binaries.major] = servers.lay_ground(binaries, place)
            return by_major[binaries.major]

        yield ground


@pytest.fixture
def ground(grounds):
    return grounds(servers.binaries_by_major()[0])


@pytest.fixture
def room():
    """Provide a temporary directory for servers."""
    with servers.short_directory(servers.fast_place()) as directory:
        yield directory


@pytest.fixture
def running(room):
    """Return a function that registers a started server to be killed at teardown."""
    with contextlib.ExitStack() as stack:

        def keep(server):
            stack.callback(servers.end, server)
            return server

        yield keep


@pytest.fixture
def primary(ground, room, running):
    return running(servers.start_primary(ground, room))


@pytest.fixture
def standby(ground, room, running, primary):
    return running(servers.start_standby(ground, room, primary))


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
