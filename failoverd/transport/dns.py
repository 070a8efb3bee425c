"""Query a DNS zone's primary name server and send it signed updates.

Source: RFC 2136, RFC 8945. Requires dnspython (the `dns` extra), which is imported on first use.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
from collections.abc import Iterator
from typing import Any

from failoverd.config.files import reveal
from failoverd.config.models import Dns
from failoverd.transport.addresses import resolve
from failoverd.transport.error_outcomes import os_error_text

APEX = "@"
"""The zone file notation for the zone's own name."""


class DnsFailed(Exception):  # noqa: N818  # named after the outcome
    """Raised when the name server fails or refuses. The message contains no secrets."""


def _modules() -> Any:
    try:
        import dns.asyncquery  # noqa: PLC0415  # an optional dependency
        import dns.exception  # noqa: PLC0415
        import dns.message  # noqa: PLC0415
        import dns.rcode  # noqa: PLC0415
        import dns.tsigkeyring  # noqa: PLC0415
        import dns.update  # noqa: PLC0415
    except ImportError:
        raise DnsFailed("dnspython is missing: install failoverd[dns]") from None
    return dns


@contextlib.contextmanager
def _failures(dns: Any) -> Iterator[None]:
    """Convert any exception, even one for an invalid name, to DnsFailed."""
    try:
        yield
    except DnsFailed:
        raise
    except (TimeoutError, dns.exception.Timeout):
        raise DnsFailed("timed out") from None
    except EOFError:
        raise DnsFailed("the name server closed the connection during its reply") from None
    except Exception as error:  # noqa: BLE001 - see above
        raise DnsFailed(
            f"the request failed: {os_error_text(error) or type(error).__name__}"
        ) from None


async def addresses(zone: Dns) -> list[str]:
    """Return the record's addresses according to the zone's own name server."""
    dns = _modules()
    ips: list[str] = []
    with _failures(dns):
        name = zone.zone if zone.record == APEX else f"{zone.record}.{zone.zone}"
        for kind in ("A", "AAAA"):
            answer = await _send(zone, dns.message.make_query(name, kind))
            if answer.rcode() == dns.rcode.NXDOMAIN:
                return []
            if answer.rcode() != dns.rcode.NOERROR:
                raise DnsFailed(f"the name server returned {dns.rcode.to_text(answer.rcode())}")
            items = [item for rrset in answer.answer for item in rrset]
            ips += [item.address for item in items if hasattr(item, "address")]
    return sorted(ips)


async def lead(zone: Dns, *ips: str) -> None:
    """Point a DNS name at these addresses, replacing its old records in a single update."""
    dns = _modules()
    try:
        keyring = dns.tsigkeyring.from_text({zone.key.name: reveal(zone.key.secret)})
    except Exception:  # noqa: BLE001  # the error could reveal the secret
        raise DnsFailed(f"the key {zone.key.name} cannot be used: is it base64?") from None
    with _failures(dns):
        update = dns.update.UpdateMessage(
            zone.zone, keyring=keyring, keyalgorithm=f"{zone.key.algorithm}."
        )
        for record_type in ("A", "AAAA"):
            update.delete(zone.record, record_type)
        for ip in ips:
            kind = "A" if ipaddress.ip_address(ip).version == 4 else "AAAA"
            update.add(zone.record, zone.ttl, kind, ip)
        answer = await _send(zone, update)
        if answer.rcode() != dns.rcode.NOERROR:
            raise DnsFailed(
                f"the name server refused the update: {dns.rcode.to_text(answer.rcode())}"
            )


async def _send(zone: Dns, message: Any) -> Any:
    """Send a message over TCP, first resolving the server's name, which dnspython does not do."""
    dns = _modules()
    async with asyncio.timeout(zone.timeout):
        server, *_ = await resolve(zone.server, zone.timeout)
        return await dns.asyncquery.tcp(message, server, timeout=zone.timeout, port=zone.port)
