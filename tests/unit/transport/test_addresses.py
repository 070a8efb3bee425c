"""Names resolve in the event loop, and different spellings of an address identify one node."""

import asyncio
import socket
from contextlib import closing

import pytest

from failoverd.core.facts.addresses import MissingName, same_address
from failoverd.resolver import RESOLVER
from failoverd.transport.addresses import (
    NodeAddresses,
    ResolvingLoop,
    last_address,
    missing_name,
    resolve,
)
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("192.0.2.12/32", "192.0.2.12"),
        ("2001:DB8::12", "2001:db8:0:0::12"),
        ("[2001:db8::12]", "2001:db8::12/128"),
        ("::ffff:192.0.2.12", "192.0.2.12"),
        ("DB1.example.", "db1.example"),
        ("/run/postgresql", "/run/postgresql"),
    ],
)
def test_equivalent_spellings_are_same_address(first, second):
    assert same_address(first, second)


@pytest.mark.parametrize("other", ["192.0.2.1", "192.0.2.120", "2001:db8::12", "pg1", ""])
def test_different_addresses_do_not_match(other):
    assert not same_address("192.0.2.12", other)


async def test_node_is_matched_by_each_of_its_addresses():
    nodes = NodeAddresses([("2001:DB8::11", "198.51.100.11"), ("192.0.2.12", "192.0.2.12")])
    assert nodes.host_of("2001:db8::11") == "2001:DB8::11"
    assert nodes.host_of("198.51.100.11") == "2001:DB8::11"
    assert nodes.host_of("::ffff:192.0.2.12") == "192.0.2.12"
    assert nodes.host_of("203.0.113.9") == "203.0.113.9"
    assert nodes.host_of("") == ""


async def test_named_node_is_matched_by_address_once_resolved(names):
    names.records = {"db1.test": ["192.0.2.11"], "db2.test": ["192.0.2.12"]}
    nodes = NodeAddresses([("db1.test", "db1.test"), ("db2.test", "db2.test")])
    assert nodes.host_of("192.0.2.12") == "192.0.2.12"
    await until(lambda: nodes.host_of("192.0.2.12") == "db2.test", "the address is looked up")
    await until(lambda: nodes.host_of("192.0.2.11") == "db1.test", "with all others")


async def test_node_is_matched_by_alias(names):
    names.records = {"pg2.test": ["192.0.2.12"]}
    nodes = NodeAddresses([("192.0.2.12", "192.0.2.12")])
    await until(lambda: nodes.host_of("PG2.test") == "192.0.2.12", "the name is looked up")
    assert nodes.host_of("nobody.test") == "nobody.test"


@pytest.mark.parametrize("name", ["hooks..example", "a" * 64 + ".example", "no\udce4"])
async def test_invalid_host_name_raises_oserror(name):
    with pytest.raises(OSError, match=r"."):
        await resolve(name, 1)


async def test_node_is_matched_by_a_name_that_is_listed_with_its_last_address():
    assert NodeAddresses([("db1.test", "db1.test")]).host_of("db1.test,db1.test") == "db1.test"


def test_loop_connects_to_the_last_address_while_the_name_server_hangs(names):
    RESOLVER.remember(["db1.test"])
    names.publish("db1.test", "127.0.0.1")
    names.is_answering.clear()

    async def connect_many_times(port):
        async with asyncio.timeout(20):
            for _ in range(50):
                _, writer = await asyncio.open_connection("db1.test", port)
                writer.transport.abort()
            await asyncio.to_thread(int)  # The thread pool is still free.

    with (
        closing(socket.create_server(("127.0.0.1", 0), backlog=100)) as listener,
        asyncio.Runner(loop_factory=ResolvingLoop) as runner,
    ):
        runner.run(connect_many_times(listener.getsockname()[1]))


async def test_missing_name_is_described_with_its_last_address(names):
    names.lose("db1.test", "192.0.2.11")
    reason = "Name or service not known"
    assert await missing_name("db1.test", 5) == MissingName("db1.test", reason, "192.0.2.11")
    assert await missing_name("db2.test", 5) == MissingName("db2.test", reason)
    names.publish("db1.test", "192.0.2.11")
    assert await missing_name("db1.test", 5) is None


def test_other_hosts_get_a_stable_address_and_never_a_loopback_address(names):
    RESOLVER.remember(["db1.test"])
    names.publish("db1.test", "127.0.1.1", "192.0.2.12", "192.0.2.11")
    assert last_address("db1.test") == "192.0.2.11"
