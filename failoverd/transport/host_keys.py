"""Fetch host keys, and read and edit the known hosts file."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import asyncssh

from failoverd.durable_file import write_file
from failoverd.resolver import RESOLVER
from failoverd.transport.error_outcomes import ssh_outcome


class _KnownHosts(asyncssh.SSHKnownHosts):
    """The entries for one login. Records whether any matched the host's name or IP address."""

    has_matched = False
    address = ""
    """The IP address that the login has reached."""
    _has_key_and_authority = False
    _uses_authorities = True

    def match(self, host: str, addr: str, port: int | None) -> Any:
        self.address, entries = addr, super().match(host, addr, port)
        # An entry for a last known address may be that of the machine which has it now.
        if RESOLVER.problem(host) and any(by_name := super().match(host, "", port)):
            entries = by_name
        keys, authorities, *others = entries
        self.has_matched, self._has_key_and_authority = any(entries), bool(keys and authorities)
        return keys, authorities if self._uses_authorities else [], *others

    async def verify_during(
        self, log_in: Callable[[], Awaitable[asyncssh.SSHClientConnection]]
    ) -> asyncssh.SSHClientConnection:
        """Run a login that uses these entries. Raises HostKeyNotVerifiable for an untrusted host.

        As in OpenSSH, a listed key is trusted even if its certificate is not, unless revoked.
        """
        try:
            return await log_in()
        except asyncssh.KeyExchangeFailed as error:
            if self.has_matched and "host key" in error.reason:
                raise asyncssh.HostKeyNotVerifiable("The host key has another type") from error
            raise
        except asyncssh.HostKeyNotVerifiable as error:
            may_retry = self._has_key_and_authority and self._uses_authorities
            if not may_retry or "is revoked" in error.reason:
                raise
        self._uses_authorities = False
        return await self.verify_during(log_in)


def load_known_hosts(file: Path) -> _KnownHosts:
    """Load a known hosts file. Raises OSError.

    Invalid lines are skipped, as OpenSSH does. asyncssh on its own would reject the whole file.
    """
    known_hosts = _KnownHosts()
    for line in file.read_text(errors="replace").splitlines():
        with contextlib.suppress(ValueError):
            known_hosts.load(line)
    return known_hosts


HostKey = asyncssh.SSHKey

KEY_WITHIN_S = 10.0


async def read_host_key(host: str, port: int) -> HostKey:
    """Fetch a host's key without verifying it. Raises ValueError with the reason on failure."""
    try:
        async with asyncio.timeout(KEY_WITHIN_S):
            key = await asyncssh.get_server_host_key(host, port, config=None)
    except (OSError, ValueError, asyncssh.Error) as error:
        raise ValueError(ssh_outcome(error).words) from error
    if key is None:
        raise ValueError("the SSH server presented no host key")
    return key


def is_known_host_key(file: Path, host: str, port: int, key: HostKey) -> bool:
    """Return whether the file trusts this key for the host. An unreadable file trusts none."""
    try:
        known_hosts = load_known_hosts(file)
    except OSError:
        return False
    # With a port, asyncssh would fall back to the entries for port 22.
    return key in known_hosts.match(_entry_name(host, port), "", None)[0]


def _entry_name(host: str, port: int) -> str:
    return host if port == 22 else f"[{host}]:{port}"


def replace_host_key(file: Path, host: str, port: int, key: HostKey) -> None:
    """Make `key` the only known key of the host. Raises OSError.

    The daemon does not run as root and may read the file at any time, so the file is replaced
    atomically and keeps its owner and mode.
    """
    file.touch()
    named = _entry_name(host, port)
    lines = file.read_text(errors="surrogateescape").splitlines()
    kept = [rest for line in lines if (rest := _remove_host_from_line(line, named)) is not None]
    kept.append(f"{named} {key.export_public_key().decode().strip()}")
    write_file(file, ("\n".join(kept) + "\n").encode(errors="surrogateescape"), like=file.stat())


def _remove_host_from_line(line: str, host: str) -> str | None:
    """Remove `host` from a known hosts line. Return None if the line names no other host."""
    names, _, key = line.partition(" ")
    if not key or line.startswith(("#", "@")):
        return line
    others = [name for name in names.split(",") if not _names_host(f"{name} {key}", host)]
    return f"{','.join(others)} {key}" if others else None


def _names_host(line: str, host: str) -> bool:
    """Return whether a known hosts line names this host explicitly, not through a pattern."""
    if any(sign in line.partition(" ")[0] for sign in "*?!"):
        return False
    try:
        matches = asyncssh.import_known_hosts(line).match(host, "", None)
    except ValueError:
        return False  # asyncssh cannot parse the line, so it matches no host
    return bool(matches[0])
