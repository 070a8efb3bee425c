"""Loses one or two hosts for good, at a random moment of a run."""

import random
from collections.abc import Sequence
from dataclasses import replace

from failoverd.core.facts.values import NodeName
from tests.sim.faults.catalog import TROUBLE_BEGINS, over_at
from tests.sim.model.plan import HostLoss, Plan
from tests.sim.model.world import World

LAST_FAULT_S = 4.0
"""For how long after the last loss the other faults of the plan may still begin."""


def with_host_losses(plan: Plan, event_times: Sequence[float]) -> Plan:
    """Return the plan with lost hosts. Up to the first loss, its run is that of `plan`.

    A step of a failover lasts for milliseconds, so most losses aim at one of `event_times`, the
    times at which something happened in the run of `plan`.
    """
    rng = random.Random(plan.seed * 49979687 + 29)
    times = [at for at in event_times if at >= TROUBLE_BEGINS]
    if times and rng.random() < 0.7:
        at = rng.choice(times) + rng.choice((0.02, 0.2, 2.0)) * rng.random()
    else:
        at = rng.uniform(TROUBLE_BEGINS, max(times, default=TROUBLE_BEGINS) + 3.0)
    nodes = tuple(plan.policy.nodes)
    losses = [HostLoss(at, None if rng.random() < 0.7 else rng.choice(nodes))]
    # Two losses leave nothing of a pair, so they are rare there.
    if rng.random() < (0.4 if len(nodes) > 2 else 0.08):
        at += rng.choice((0.0, 0.5, 5.0, 15.0)) * rng.random()
        losses.append(HostLoss(at, None if rng.random() < 0.5 else rng.choice(nodes)))
    faults = tuple(fault for fault in plan.faults if fault.at <= at + LAST_FAULT_S)
    ends = max((at, *(fault.at + fault.lasts for fault in faults))) + 1.0
    over = min(ends, over_at(plan.faults, plan.trouble_ends))
    return replace(plan, faults=faults, losses=tuple(losses), trouble_ends=over)


def lose_host(world: World, node: NodeName) -> None:
    """Lose the node's host with its disk, or the next host if that one is already lost."""
    hosts = [world.hosts[node], *world.hosts.values()]
    host = next((host for host in hosts if host.up or not host.lost), None)
    if host is not None:
        world.log(host.name, "its host is lost for good")
        host.lost = True
        world.power_off(host)
