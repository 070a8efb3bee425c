"""A name service for the domain `.test`, which a test can change, empty or hang."""

import collections
import socket
import threading
from collections.abc import Iterator

import pytest

from failoverd import resolver
from failoverd.resolver import RESOLVER, Resolver


class NameService:
    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}
        self.lookups: collections.Counter[str] = collections.Counter()
        self.is_answering = threading.Event()
        self.is_answering.set()
        self._getaddrinfo = socket.getaddrinfo

    def getaddrinfo(self, host, *arguments, **hints):
        if not (isinstance(host, str) and host.endswith(".test")):
            return self._getaddrinfo(host, *arguments, **hints)
        self.lookups[host] += 1
        self.is_answering.wait()
        if host not in self.records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [r for ip in self.records[host] for r in self._getaddrinfo(ip, *arguments, **hints)]

    def publish(self, host: str, *addresses: str) -> None:
        """Give a name these addresses, or remove it, and let the process's resolver notice."""
        self.settle()
        self.records.pop(host, None)
        if addresses:
            self.records[host] = list(addresses)
        RESOLVER.look_up(host)
        self.settle()

    def lose(self, host: str, address: str) -> None:
        """Make the resolver remember a name at that address, and then remove the name."""
        RESOLVER.remember([host])
        self.publish(host, address)
        self.publish(host)

    def settle(self) -> None:
        """Wait until every lookup has ended and its result is stored."""
        while threads := [thread for thread in threading.enumerate() if thread.name == "resolver"]:
            threads[0].join()

    def restart_resolver(self) -> None:
        """Make the process's resolver forget everything, as a restart of the daemon does."""
        self.settle()
        vars(RESOLVER).update(vars(Resolver()))


@pytest.fixture
def names(monkeypatch) -> Iterator[NameService]:
    service = NameService()
    service.restart_resolver()
    monkeypatch.setattr(socket, "getaddrinfo", service.getaddrinfo)
    monkeypatch.setattr(resolver, "REUSE_S", 0.0)
    yield service
    service.is_answering.set()
    service.restart_resolver()
