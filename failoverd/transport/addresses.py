"""Map an address to the node it belongs to, however the address is written."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterable

from failoverd.clock import monotonic
from failoverd.core.facts.addresses import canonical_address, is_name

LOOK_UP_EVERY_S = 30.0
LOOK_UP_S = 5.0


async def resolve(host: str, timeout_s: float) -> tuple[str, ...]:
    """Resolve a host to its IP addresses. Raises OSError, including TimeoutError."""
    if not is_name(host):
        return (canonical_address(host),)
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(timeout_s):
            results = await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError:  # raised by Python's idna codec; not an OSError
        raise OSError(f"{host} is not a valid host name") from None
    return tuple(dict.fromkeys(canonical_address(str(address[0])) for *_, address in results))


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
        address = canonical_address(reported)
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
