"""Build the keeper's login to a node, and test it."""

import asyncio
import select
import ssl
import threading
from dataclasses import replace

from failoverd import clock
from failoverd.config.files import SecretMissing
from failoverd.core.facts.keeper import KeeperOrder
from failoverd.core.facts.reserved_names import TRIAL_LOGIN_NAME
from failoverd.core.facts.values import SystemIdentifier, Timeline
from failoverd.effects.context import Node
from failoverd.keeper.authentication import LoginError
from failoverd.keeper.connection import Abandoned, connect
from failoverd.keeper.control import Source
from failoverd.keeper.protocol import ProtocolError, ServerError
from failoverd.resolver import RESOLVER

_ABANDONED: Abandoned = {}
_TURNS: dict[tuple[str, int], threading.Lock] = {}
"""The trials of one server take turns, so that a stall leaves only one login there."""


async def try_keeper_login(node: Node, within_s: float, password: str = "") -> str | None:
    """Log in as the keeper would. Return why that failed, "" if it worked, or None if unknown.

    A `password` takes the place of the configured one, which the caller may be unable to read.
    """
    until = clock.monotonic() + within_s

    def wait(descriptor: int, events: int, deadline: float) -> bool:
        poll = select.poll()
        poll.register(descriptor, events)
        return bool(poll.poll(max(0.0, min(deadline, until) - clock.monotonic()) * 1000))

    def log_in() -> None:
        order = KeeperOrder(node.name, SystemIdentifier(""), Timeline(0), None)
        source = keeper_source(node, order)
        source = replace(source, password=password or source.password)
        with _TURNS.setdefault((source.host, source.port), threading.Lock()):
            connect(source, TRIAL_LOGIN_NAME, wait, _ABANDONED).close()

    try:
        async with asyncio.timeout(within_s):
            await asyncio.to_thread(log_in)
    except (LoginError, ProtocolError, ServerError, ssl.SSLCertVerificationError) as error:
        return str(error)
    except OSError:
        return None  # The check `sql` uses the same address, and reports a node that is down.
    return ""


def keeper_source(node: Node, order: KeeperOrder) -> Source:
    """Return the keeper's login: the `replication` role, at the address that the daemon uses."""
    role, address = node.replication, node.address
    assert role is not None
    try:
        secret = node.replication_password(role)
    except SecretMissing:
        secret = None  # The keeper reports the failed login, and `check` names the file.
    return Source(
        address.host,
        address.port,
        role.user,
        secret,
        order.system_identifier,
        order.timeline,
        role.sslmode,
        # The role's paths are those on the database hosts. The daemon's own CA file is local.
        role.sslrootcert and str(address.sslrootcert or role.sslrootcert),
        role.sslcert,
        role.sslkey,
        addresses=" ".join(sorted(RESOLVER.last_known(address.host))),
        allows_clear_text=node.role_allows_clear_text,
    )
