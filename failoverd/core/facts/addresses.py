"""Compare network addresses, which different programs print in different forms."""

from __future__ import annotations

import functools
import ipaddress


@functools.lru_cache(maxsize=4096)
def canonical_address(text: str) -> str:
    """Normalize an address by removing a prefix length, brackets and an IPv4-mapped prefix.

    A host name is lowercased and loses its trailing dot. A socket path is returned unchanged.
    """
    if text.startswith("/"):
        return text
    try:
        found = ipaddress.ip_address(text.partition("/")[0].strip("[]"))
    except ValueError:
        return text.lower().removesuffix(".")
    mapped = found.ipv4_mapped if isinstance(found, ipaddress.IPv6Address) else None
    return str(mapped or found)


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


def same_address(one: str, other: str) -> bool:
    return canonical_address(one) == canonical_address(other)
