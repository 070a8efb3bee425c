"""Passes the core's orders to the keeper's process, as addresses and logins."""

import hashlib
import os
import socket
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from failoverd import clock
from failoverd.config.accepted_secrets import ACCEPTED
from failoverd.config.files import SecretMissing
from failoverd.core.facts.keeper import KeeperOrder
from failoverd.core.facts.values import NodeName
from failoverd.core.reconcile.keeper import keeper_order, keeps_last_order, standby_groups
from failoverd.daemon.polling import WatchedCluster
from failoverd.effects.context import Node
from failoverd.keeper.control import Order, Source
from failoverd.resolver import RESOLVER
from failoverd.survey.keeper_login import keeper_source
from failoverd.transport.keeper import KeeperProcess

REPEAT_EVERY_S = 10.0
"""How often an unchanged order is passed on again, because its password may have been replaced."""


@dataclass(frozen=True, slots=True)
class KeeperSetup:
    directory: Path
    max_bytes: int
    journal_directory: Path


class KeeperOrders:
    """Keeps one cluster's keeper supplied with the order that the cluster's state calls for."""

    def __init__(
        self, watched: WatchedCluster, setup: KeeperSetup | None, order_file: Path | None
    ) -> None:
        self._watched, self._setup = watched, setup
        self.process = KeeperProcess(order_file)
        self._ordered: tuple[KeeperOrder | None, list[list[NodeName]], bool] | None = None
        self._due_at = 0.0

    def reconfigure(self, setup: KeeperSetup | None) -> None:
        self._setup = setup
        self.hasten()

    def hasten(self) -> None:
        """Make the next `update` pass the order on, even if it is unchanged."""
        self._due_at = 0.0

    def update(self) -> None:
        """Pass a changed order to the keeper, and now and then a password that may be new."""
        setup, machine, now = self._setup, self._watched.machine, clock.monotonic()
        if setup is None or not self._watched.policy.keeper:
            if self._ordered is not None or not self._due_at:  # The policy is new.
                self._ordered, self._due_at = None, now
                self.process.order(None)
            return
        decision, groups = keeper_order(machine), standby_groups(machine, self._watched.policy)
        wanted = decision, groups, keeps_last_order(machine)
        if wanted != self._ordered or now >= self._due_at:
            self._ordered, self._due_at = wanted, now + REPEAT_EVERY_S
            order = order_for_process(setup, decision, groups, self._watched.nodes)
            if keeps_last_order(machine):
                order = continuing(order, self.process.latest_order)
            needs_single_sender = self._watched.policy.synchronous_count > 1
            self.process.order(replace(order, needs_single_sender=needs_single_sender))


def host_id() -> str:
    """Identify this host across reboots. Hosts from one template may differ only in their name."""
    try:
        machine_id = Path("/etc/machine-id").read_bytes()
    except OSError:
        machine_id = b""
    return hashlib.sha256(machine_id + os.fsencode(socket.gethostname())).hexdigest()[:16]


def order_for_process(
    setup: KeeperSetup,
    order: KeeperOrder | None,
    groups: Iterable[Iterable[NodeName]],
    nodes: Mapping[NodeName, Node],
) -> Order:
    detached = Order(str(setup.directory), setup.max_bytes, str(setup.journal_directory))
    if order is None or order.node not in nodes:
        return detached
    standbys = (
        tuple(keeper_source(nodes[name], order) for name in group if name != order.node)
        for group in groups
    )
    return replace(
        detached,
        source=keeper_source(nodes[order.node], order),
        keep_from=None if order.keep_from is None else order.keep_from.bytes,
        standbys=tuple(filter(None, standbys)),
        lease=order.lease,
        lease_login=_monitoring_login(nodes[order.node], order) if order.lease else None,
    )


def _monitoring_login(node: Node, order: KeeperOrder) -> Source | None:
    address = node.address
    try:
        password = ACCEPTED.get(address.login) or address.password()
    except SecretMissing:
        return None
    return Source(
        address.host, address.port, address.user, password, order.system_identifier,
        order.timeline, address.sslmode, str(address.sslrootcert or ""),
        str(address.sslcert or ""), str(address.sslkey or ""), address.database,
        " ".join(sorted(RESOLVER.last_known(address.host))), address.allows_clear_text,
    )  # fmt: skip


def continuing(order: Order, earlier: Order | None) -> Order:
    """Return `order` with the server and the position of an earlier order for its directory."""
    if earlier is None or earlier.directory != order.directory:
        return order
    return replace(earlier, max_bytes=order.max_bytes)
