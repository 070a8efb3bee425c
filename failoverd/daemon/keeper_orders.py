"""Turns the core's order for the keeper into an address and a login, and tests that login."""

from __future__ import annotations

import asyncio
import select
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from failoverd import clock
from failoverd.config.files import SecretMissing
from failoverd.config.policy import password
from failoverd.core.facts.cluster import TRIAL_LOGIN_NAME, NodeName, SystemIdentifier, Timeline
from failoverd.core.facts.keeper import KeeperOrder
from failoverd.effects.context import Node
from failoverd.keeper.authentication import LoginError
from failoverd.keeper.connection import connect
from failoverd.keeper.control import Order, Source
from failoverd.keeper.protocol import ProtocolError, ServerError


@dataclass(frozen=True, slots=True)
class KeeperSetup:
    directory: Path
    max_bytes: int
    journal_directory: Path


def order_for_process(
    setup: KeeperSetup, order: KeeperOrder | None, nodes: Mapping[NodeName, Node]
) -> Order:
    node = None if order is None else nodes.get(order.node)
    source = None if order is None or node is None else keeper_source(node, order)
    keep_from = None if order is None or order.keep_from is None else order.keep_from.bytes
    directories = str(setup.directory), str(setup.journal_directory)
    return Order(directories[0], setup.max_bytes, directories[1], source, keep_from)


async def try_keeper_login(node: Node, within_s: float) -> str | None:
    """Log in as the keeper would. Return why that failed, "" if it worked, or None if unknown."""
    until = clock.monotonic() + within_s

    def wait(descriptor: int, events: int, deadline: float) -> bool:
        poll = select.poll()
        poll.register(descriptor, events)
        return bool(poll.poll(max(0.0, min(deadline, until) - clock.monotonic()) * 1000))

    def log_in() -> None:
        order = KeeperOrder(node.name, SystemIdentifier(""), Timeline(0), None)
        connect(keeper_source(node, order), TRIAL_LOGIN_NAME, wait).close()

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
        secret = password(role)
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
    )
