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
            found = await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError:  # of Python's idna codec, which is no OSError
        raise OSError(f"{host} is no valid host name") from None
    return tuple(dict.fromkeys(canonical_address(str(address[0])) for *_, address in found))


class NodeAddresses:
    """The addresses of the nodes in one cluster.

    Names are resolved in the background, so callers never wait for a name server.
    """

    def __init__(self, nodes: Iterable[tuple[str, str]] = ()) -> None:
        """Take each node's configured `host` and the address that standbys use to reach it."""
        pairs = list(nodes)
        self._written = {canonical_address(also): host for host, also in pairs}
        self._written |= {canonical_address(host): host for host, _ in pairs}
        self._found: dict[str, str] = {}
        self._asked: dict[str, float] = {}
        self._looking_up: asyncio.Task[None] | None = None

    def host_of(self, told: str) -> str:
        """Return the configured `host` of the node with this address, or else the address."""
        if not told or not self._written:
            return told
        address = canonical_address(told)
        known = self._written.get(address) or self._found.get(address)
        if known is None and self._is_worth_asking(address):
            self._looking_up = asyncio.create_task(self._look_up(address), name="node addresses")
        return known or told

    def _is_worth_asking(self, address: str) -> bool:
        if not (is_name(address) or any(map(is_name, self._written))):
            return False
        if self._looking_up is not None and not self._looking_up.done():
            return False
        now = monotonic()
        if now - self._asked.get(address, -LOOK_UP_EVERY_S) < LOOK_UP_EVERY_S:
            return False
        self._asked = {one: at for one, at in self._asked.items() if now - at < LOOK_UP_EVERY_S}
        self._asked[address] = now
        return True

    async def _look_up(self, address: str) -> None:
        names = [one for one in self._written if is_name(one)]
        found = dict(zip(names, await asyncio.gather(*map(_addresses, names)), strict=True))
        by_address = {ip: self._written[name] for name, ips in found.items() for ip in ips}
        by_address |= {one: host for one, host in self._written.items() if not is_name(one)}
        led_to = {by_address[ip] for ip in await _addresses(address) if ip in by_address}
        if len(led_to) == 1:
            by_address[address] = led_to.pop()
        self._found = {**self._found, **by_address}


async def _addresses(host: str) -> tuple[str, ...]:
    """Resolve a host, returning no addresses if it is unknown or the lookup fails."""
    try:
        return await resolve(host, LOOK_UP_S)
    except OSError:
        return ()
