"""Turns the core's order for the keeper into an address and a login, and tests that login."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from failoverd.core.facts.cluster import NodeName
from failoverd.core.facts.keeper import KeeperOrder
from failoverd.effects.context import Node
from failoverd.keeper.control import Order
from failoverd.survey.keeper_login import keeper_source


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
