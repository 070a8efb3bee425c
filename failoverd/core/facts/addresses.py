"""Compare network addresses, which different programs print in different forms."""

import functools
import ipaddress
from dataclasses import dataclass

NO_ADDRESS = "no_address"
"""Failure code: the host name does not resolve, and no earlier address is known.

The outcome is HOST_UNREACHABLE, because a name may disappear together with its machine.
"""


@dataclass(frozen=True, slots=True)
class MissingName:
    """A host name that does not resolve on failoverd's host."""

    host: str
    reason: str
    address: str = ""
    """The last known address, which is used instead, or "" if there is none."""


@functools.lru_cache(maxsize=4096)
def canonical_address(text: str) -> str:
    """Normalize an address by removing a prefix length, brackets and an IPv4-mapped prefix.

    A host name is lowercased and loses its trailing dot. A socket path is returned unchanged.
    """
    if text.startswith("/"):
        return text
    try:
        address = ipaddress.ip_address(text.partition("/")[0].strip("[]"))
    except ValueError:
        return text.lower().removesuffix(".")
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped or address)


@functools.lru_cache(maxsize=4096)
def is_name(text: str) -> bool:
    """Return whether the text is a host name rather than an IP address or a socket directory."""
    if text.startswith("/"):
        return False
    try:
        ipaddress.ip_address(canonical_address(text))
    except ValueError:
        return True
    return False


def same_address(first: str, second: str) -> bool:
    return canonical_address(first) == canonical_address(second)
