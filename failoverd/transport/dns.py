"""Query a DNS zone's name servers, and send signed updates to its primary one.

Source: RFC 2136, RFC 8945. Requires dnspython (the `dns` extra), which is imported on first use.
"""

import asyncio
import contextlib
import ipaddress
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from failoverd.config.files import reveal
from failoverd.config.redirect_section import Dns
from failoverd.core.facts.addresses import canonical_address
from failoverd.transport.addresses import resolve
from failoverd.transport.error_outcomes import os_error_text

APEX = "@"
"""The zone file notation for the zone's own name."""

STANDARD_PORT = 53
LOOKUP_S = 2.0
"""Timeout for a DNS request to any server other than the zone's primary name server."""

NO_SUCH_ADDRESS = "0.0.0.0"  # noqa: S104  # an address that no real record has


class DnsFailed(Exception):  # noqa: N818  # named after the outcome
    """Raised when the name server fails or refuses. The message contains no secrets."""


@dataclass(frozen=True, slots=True)
class NameServer:
    """One of the servers that answer queries for a zone."""

    name: str
    address: str
    port: int

    def __str__(self) -> str:
        address = "" if self.address == self.name else f" ({self.address})"
        return f"the name server {self.name}{address}"

    def view_of(self, zone: Dns) -> Dns:
        """Return a copy of the zone's settings whose queries go to this server."""
        timeout_s = min(zone.timeout, LOOKUP_S)
        update = {"server": self.address, "port": self.port, "timeout": timeout_s}
        return zone.model_copy(update=update)


def _modules() -> Any:
    try:
        import dns.asyncquery  # noqa: PLC0415  # an optional dependency
        import dns.exception  # noqa: PLC0415
        import dns.message  # noqa: PLC0415
        import dns.rcode  # noqa: PLC0415
        import dns.rdatatype  # noqa: PLC0415
        import dns.tsig  # noqa: PLC0415
        import dns.tsigkeyring  # noqa: PLC0415
        import dns.update  # noqa: PLC0415
    except ImportError:
        raise DnsFailed("dnspython is missing: install failoverd[dns]") from None
    return dns


@contextlib.contextmanager
def _errors_as_dns_failed(dns: Any) -> Iterator[None]:
    """Convert any exception, even one for an invalid name, to DnsFailed."""
    try:
        yield
    except DnsFailed:
        raise
    except TimeoutError, dns.exception.Timeout:
        raise DnsFailed("timed out") from None
    except EOFError:
        raise DnsFailed("the name server closed the connection during its reply") from None
    except Exception as error:  # noqa: BLE001 - see above
        raise DnsFailed(
            f"the request failed: {os_error_text(error) or type(error).__name__}"
        ) from None


async def _records(zone: Dns, name: str, kind: str) -> list[Any]:
    """Query the name server `zone.server` for the DNS records of one name and type."""
    dns = _modules()
    with _errors_as_dns_failed(dns):
        answer = await _send(zone, dns.message.make_query(name, kind))
        if answer.rcode() not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            raise DnsFailed(f"the name server returned {dns.rcode.to_text(answer.rcode())}")
        wanted = dns.rdatatype.from_text(kind)
        return [item for rrset in answer.answer if rrset.rdtype == wanted for item in rrset]


async def addresses(zone: Dns) -> list[str]:
    """Return the IP addresses of the configured DNS record, as `zone.server` reports them."""
    name = zone.zone if zone.record == APEX else f"{zone.record}.{zone.zone}"
    records = [*await _records(zone, name, "A"), *await _records(zone, name, "AAAA")]
    return sorted(record.address for record in records)


async def serial(zone: Dns) -> int:
    """Return the zone's SOA serial number, as the name server `zone.server` reports it."""
    for record in await _records(zone, zone.zone, "SOA"):
        return int(record.serial)
    raise DnsFailed(f"the name server does not have the zone {zone.zone}")


def is_older(first: int, second: int) -> bool:
    """Return whether the first SOA serial number is older than the second.

    Serial numbers wrap around at 2**32. Source: RFC 1982.
    """
    return 0 < (second - first) % 2**32 < 2**31


async def name_servers(zone: Dns) -> list[NameServer]:
    """Return the name server that accepts updates, followed by the zone's other name servers.

    The others are those configured in `zone.name_servers` or, by default, those in the NS records.
    """
    names = zone.name_servers
    if names is None:
        records = await _records(zone, zone.zone, "NS")
        names = sorted(record.target.to_text(omit_final_dot=True) for record in records)
    with _errors_as_dns_failed(_modules()):
        own = await resolve(zone.server, zone.timeout)
    ips_by_server = await asyncio.gather(*(_locate(name, zone) for name in names))
    others = [
        NameServer(name, address, STANDARD_PORT)
        for name, ips in zip(names, ips_by_server, strict=True)
        for address in _of_one_family(ips) or [name]
        if address not in own
    ]
    return [NameServer(zone.server, zone.server, zone.port), *others]


def _of_one_family(ips: list[str]) -> list[str]:
    """Return the IPv4 addresses if there are any, because this host may have no IPv6 route."""
    return [ip for ip in ips if ":" not in ip] or ips


async def _locate(name: str, zone: Dns) -> list[str]:
    """Return a name server's IP addresses, or an empty list if they cannot be found.

    If its name is inside the zone, the zone's own server is asked before the system resolver,
    because the zone may be private.
    """
    suffix = f".{zone.zone}".lower()
    with contextlib.suppress(DnsFailed, OSError):
        if name.lower().endswith(suffix):
            ips = await addresses(zone.model_copy(update={"record": name[: -len(suffix)]}))
            if ips:
                return [canonical_address(ip) for ip in ips]
        return list(await resolve(name, LOOKUP_S))
    return []


async def lead(zone: Dns, *ips: str) -> None:
    """Point a DNS name at these addresses, replacing its old records in a single update."""
    with _errors_as_dns_failed(_modules()):
        update = _signed_update(zone)
        for record_type in ("A", "AAAA"):
            update.delete(zone.record, record_type)
        for ip in ips:
            kind = "A" if ipaddress.ip_address(ip).version == 4 else "AAAA"
            update.add(zone.record, zone.ttl, kind, ip)
        if refusal := await _send_update(zone, update):
            raise DnsFailed(refusal)


async def update_refusal(zone: Dns) -> str:
    """Return why the name server would refuse to update the record, or "" if it would accept.

    This sends an update that deletes an address which the record does not have. The server checks
    the key and its permissions, and changes nothing. Raises DnsFailed if the server does not
    answer.
    """
    dns = _modules()
    try:
        update = _signed_update(zone)
    except DnsFailed as error:
        return str(error)
    with _errors_as_dns_failed(dns):
        update.delete(zone.record, "A", NO_SUCH_ADDRESS)
        try:
            return await _send_update(zone, update)
        except dns.tsig.PeerError as error:
            return f"the name server rejects the key {zone.key.name}: {error}"


def _signed_update(zone: Dns) -> Any:
    dns = _modules()
    try:
        keyring = dns.tsigkeyring.from_text({zone.key.name: reveal(zone.key.secret)})
    except Exception:  # noqa: BLE001  # the error could reveal the secret
        raise DnsFailed(
            f"the key {zone.key.name} cannot be used: check that its secret is valid base64"
        ) from None
    algorithm = f"{zone.key.algorithm}."
    return dns.update.UpdateMessage(zone.zone, keyring=keyring, keyalgorithm=algorithm)


async def _send_update(zone: Dns, update: Any) -> str:
    """Send an update. Return the name server's refusal, or "" if it was accepted."""
    dns, code = _modules(), (await _send(zone, update)).rcode()
    if code == dns.rcode.NOERROR:
        return ""
    return f"the name server refused the update: {dns.rcode.to_text(code)}"


async def _send(zone: Dns, message: Any) -> Any:
    """Send a message over TCP, first resolving the server's name, which dnspython does not do."""
    dns = _modules()
    async with asyncio.timeout(zone.timeout):
        server, *_ = await resolve(zone.server, zone.timeout)
        return await dns.asyncquery.tcp(message, server, timeout=zone.timeout, port=zone.port)
