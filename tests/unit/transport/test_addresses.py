"""Different spellings of an address identify the same node."""

from __future__ import annotations

import asyncio
import socket

import pytest

from failoverd.core.facts.addresses import same_address
from failoverd.transport.addresses import NodeAddresses, resolve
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


def names(monkeypatch, **records):
    """Make the event loop resolve only the given names."""

    async def getaddrinfo(host, port, **_):
        if host not in records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (records[host], port or 0))]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)


async def test_node_is_matched_by_each_of_its_addresses():
    nodes = NodeAddresses([("2001:DB8::11", "198.51.100.11"), ("192.0.2.12", "192.0.2.12")])
    assert nodes.host_of("2001:db8::11") == "2001:DB8::11"
    assert nodes.host_of("198.51.100.11") == "2001:DB8::11"
    assert nodes.host_of("::ffff:192.0.2.12") == "192.0.2.12"
    assert nodes.host_of("203.0.113.9") == "203.0.113.9"
    assert nodes.host_of("") == ""


async def test_named_node_is_matched_by_address_once_resolved(monkeypatch):
    names(monkeypatch, db1="192.0.2.11", db2="192.0.2.12", **{"pg2.internal": "192.0.2.12"})
    nodes = NodeAddresses([("db1", "db1"), ("db2", "db2")])
    assert nodes.host_of("192.0.2.12") == "192.0.2.12"
    await until(lambda: nodes.host_of("192.0.2.12") == "db2", "the address is looked up")
    await until(lambda: nodes.host_of("192.0.2.11") == "db1", "with all others")


async def test_node_is_matched_by_alias(monkeypatch):
    names(monkeypatch, **{"pg2.internal": "192.0.2.12"})
    nodes = NodeAddresses([("192.0.2.12", "192.0.2.12")])
    await until(lambda: nodes.host_of("PG2.internal") == "192.0.2.12", "the name is looked up")
    assert nodes.host_of("nobody.internal") == "nobody.internal"


@pytest.mark.parametrize("name", ["hooks..example", "a" * 64 + ".example", "no\udce4"])
async def test_invalid_host_name_raises_oserror(name):
    with pytest.raises(OSError, match=r"."):
        await resolve(name, 1)
