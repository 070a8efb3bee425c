"""Measures the address from which each server sees the other hosts, which differs behind NAT.

Each host tries to log in to the other servers as a role that no pg_hba.conf rule names. The
server's refusal contains the client's address. Nothing is changed.
"""

import contextlib
import shlex
import socket
from collections.abc import Sequence
from dataclasses import replace

from failoverd.setup.hosts.findings import Member
from failoverd.setup.hosts.shell import in_parallel
from failoverd.transport.login_errors import refused_address

PROBE_ROLE = "failoverd_address_probe"
CONNECT_S = 3


def with_measured_addresses(
    members: Sequence[Member], newcomer: Member | None = None
) -> tuple[Member, ...]:
    """Return the cluster's nodes, each with the client addresses that the other servers see for it.

    `newcomer` is an additional node whose server does not run yet. It comes last in the result.
    """

    def measured(member: Member) -> Member:
        seen_as = {
            other.host.target: address
            for other in members
            if other is not member and (address := _measure(member, other))
        }
        return replace(member, host=replace(member.host, seen_as=seen_as))

    return tuple(in_parallel(measured, [*members, *filter(None, [newcomer])]))


def resolved(hosts: set[str]) -> set[str]:
    """Return the hosts together with the IP addresses to which they resolve on this machine."""
    addresses = hosts - {""}
    for host in sorted(addresses):
        with contextlib.suppress(OSError, UnicodeError):
            addresses |= {str(entry[4][0]) for entry in socket.getaddrinfo(host, None)}
    return addresses


def _measure(client: Member, server: Member) -> str:
    """Return the client's address as the server sees it, taken from a pg_hba.conf refusal.

    Returns "" if there is no such refusal. That happens if the server is unreachable, or if
    pg_hba.conf already covers replication and ordinary connections from the client for all roles.
    """
    psql = shlex.join([
        f"{client.server.bin_dir}/psql", "-Xw", "-c", "", "-h", server.host.machine.address,
        "-p", str(server.server.port), "-U", PROBE_ROLE, "-d",
    ])  # fmt: skip
    script = "".join(
        f"LC_ALL=C {psql} 'dbname=postgres connect_timeout={CONNECT_S} replication={mode}' 2>&1\n"
        for mode in ("true", "false")
    )
    return refused_address(client.host.machine.run(script).output)
