"""Resolve host names in the event loop, and map an address to the node it belongs to."""

import asyncio
import contextlib
import ipaddress
import socket
from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from typing import Any

from failoverd.clock import monotonic
from failoverd.core.facts.addresses import MissingName, canonical_address, is_name
from failoverd.resolver import RESOLVER, TIMED_OUT

LOOK_UP_EVERY_S = 30.0
LOOK_UP_S = 5.0


async def resolve(host: str, timeout_s: float | None) -> tuple[str, ...]:
    """Return a host's current or last known IP addresses. Raises OSError, or TimeoutError."""
    if not is_name(host):
        return (canonical_address(host),)
    lookup, patience_s = RESOLVER.look_up(host)
    if patience_s is None or (timeout_s is not None and timeout_s < patience_s):
        patience_s = timeout_s
    if patience_s != 0:
        await _wait(lookup, patience_s)
    return RESOLVER.answer(host)


async def _wait(lookup: Future[None], timeout_s: float | None) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await asyncio.wrap_future(lookup)


class NoAddressError(OSError):
    """A host's name does not resolve, and no earlier address is known."""


async def require_address(host: str, timeout_s: float) -> None:
    """Wait until a connection to the host needs no slow lookup. Raises NoAddressError."""
    try:
        await resolve(host, timeout_s)
    except socket.gaierror as error:
        raise _no_address(host, error.strerror) from None
    except TimeoutError:
        raise _no_address(host, TIMED_OUT) from None


def _no_address(host: str, reason: str | None) -> NoAddressError:
    return NoAddressError(
        f"the name {host} does not resolve on failoverd's host: {reason}; repair the name service"
        " or add the name to /etc/hosts"
    )


class ResolvingLoop(asyncio.SelectorEventLoop):
    """An event loop whose lookups go through `resolve`, whichever library makes them.

    The libraries still see the host's name, and verify its certificate or host key by that name.
    """

    async def getaddrinfo(self, host: Any, port: Any, **hints: int) -> Any:
        if not (isinstance(host, str) and host and is_name(host)):
            return await super().getaddrinfo(host, port, **hints)
        hints["flags"] = hints.get("flags", 0) | socket.AI_NUMERICHOST
        results: list[Any] = []
        for address in await resolve(host, None):
            with contextlib.suppress(socket.gaierror):  # The caller wants another address family.
                results += socket.getaddrinfo(address, port, **hints)
        return results


def last_address(host: str) -> str:
    """Return an address at which other hosts can reach a name that stops resolving, or ""."""
    return _address_for_others(RESOLVER.last_known(host))


def fallback_address(host: str) -> str:
    """Return `last_address` if the name does not resolve now, or else ""."""
    return _address_for_others(RESOLVER.fallback(host))


def _address_for_others(addresses: Sequence[str]) -> str:
    """Choose one address of the preferred family, whatever order the name server returns."""
    parsed = map(ipaddress.ip_address, addresses)
    routable = [ip for ip in parsed if not (ip.is_loopback or getattr(ip, "scope_id", None))]
    return min((str(ip) for ip in routable if ip.version == routable[0].version), default="")


async def missing_name(host: str, timeout_s: float) -> MissingName | None:
    """Look up a host, and describe the problem if its name does not resolve."""
    if not is_name(host):
        return None
    lookup, _ = RESOLVER.look_up(host)
    await _wait(lookup, timeout_s)
    reason = RESOLVER.problem(host)
    return MissingName(host, reason, *RESOLVER.last_known(host)[:1]) if reason else None


class NodeAddresses:
    """The addresses of the nodes in one cluster.

    Names are resolved in the background, so callers never wait for a name server.
    """

    def __init__(self, nodes: Iterable[tuple[str, str]] = ()) -> None:
        """Set up the mapping from addresses to nodes.

        The parameter `nodes` has one pair per node: the node's configured `host`, and the address
        at which standbys connect to the node.
        """
        pairs = list(nodes)
        self._configured = {canonical_address(alias): host for host, alias in pairs}
        self._configured |= {canonical_address(host): host for host, _ in pairs}
        self._resolved: dict[str, str] = {}
        self._looked_up_at: dict[str, float] = {}
        self._looking_up: asyncio.Task[None] | None = None

    def host_of(self, reported: str) -> str:
        """Return the configured `host` of the node that has this address.

        An address that belongs to no node is returned as it is.
        """
        if not reported or not self._configured:
            return reported
        # A connection string repeats a name in order to add its last known address.
        first, *others = reported.split(",")
        address = canonical_address(first if others == [first] else reported)
        host = self._configured.get(address) or self._resolved.get(address)
        if host is None and self._should_look_up(address):
            self._looking_up = asyncio.create_task(self._look_up(address), name="node addresses")
        return host or reported

    def _should_look_up(self, address: str) -> bool:
        if not (is_name(address) or any(map(is_name, self._configured))):
            return False
        if self._looking_up is not None and not self._looking_up.done():
            return False
        now = monotonic()
        if now - self._looked_up_at.get(address, -LOOK_UP_EVERY_S) < LOOK_UP_EVERY_S:
            return False
        self._looked_up_at = {
            name: at for name, at in self._looked_up_at.items() if now - at < LOOK_UP_EVERY_S
        }
        self._looked_up_at[address] = now
        return True

    async def _look_up(self, address: str) -> None:
        names = [name for name in self._configured if is_name(name)]
        ips_by_name = dict(zip(names, await asyncio.gather(*map(_addresses, names)), strict=True))
        by_address = {ip: self._configured[name] for name, ips in ips_by_name.items() for ip in ips}
        by_address |= {ip: host for ip, host in self._configured.items() if not is_name(ip)}
        hosts = {by_address[ip] for ip in await _addresses(address) if ip in by_address}
        if len(hosts) == 1:
            by_address[address] = hosts.pop()
        self._resolved = {**self._resolved, **by_address}


async def _addresses(host: str) -> tuple[str, ...]:
    """Resolve a host, returning no addresses if it is unknown or the lookup fails."""
    try:
        return await resolve(host, LOOK_UP_S)
    except OSError:
        return ()
