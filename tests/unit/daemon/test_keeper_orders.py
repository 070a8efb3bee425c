"""The keeper's process gets what the policy requires of it."""

from dataclasses import dataclass, field, replace

import pytest

from failoverd.core.policy import Policy
from failoverd.core.state.machine import Machine
from failoverd.daemon.keeper_orders import KeeperOrders, KeeperSetup
from tests.support.keeper import KEPT, with_keeper


@dataclass
class Watched:
    machine: Machine
    policy: Policy
    nodes: dict = field(default_factory=dict)


@pytest.mark.parametrize(("count", "is_needed"), [(1, False), (2, True)])
def test_count_above_one_needs_a_single_sender(tmp_path, count, is_needed):
    watched = Watched(with_keeper().machine, replace(KEPT, synchronous_count=count))
    orders = KeeperOrders(watched, KeeperSetup(tmp_path / "wal", 1 << 30, tmp_path), None)

    orders.update()

    assert orders.process.latest_order.needs_single_sender is is_needed
