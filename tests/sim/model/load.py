"""The processor of a slow host, which all of failoverd's work there has to share."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from failoverd.transport.budget import Lane
from tests.sim.model.kernel import Owner, Steps

if TYPE_CHECKING:
    from tests.sim.model.postgres import Host

STATEMENT_COST_S, LOGIN_COST_S, CALL_COST_S = 0.002, 0.01, 0.1
"""The time that each takes on a whole core."""
SLICE_S = 0.1


@dataclass(slots=True, eq=False)
class HostCall:
    """A daemon's call of the host program."""

    verb: str
    client: Owner
    lane: Lane | None
    is_action: bool
    is_lost: bool = False
    """Whether the network has dropped part of it, so that the daemon cannot see it end."""


def work(host: Host, cost_s: float, limit_s: float = float("inf")) -> Steps:
    """Use the host's processor. Return False if that was cut short after `limit_s`."""
    host.busy_processes += 1
    while cost_s > 1e-9 and limit_s > 0 and host.cpu_share < 1 and host.up:
        speed = host.cpu_share / host.busy_processes
        slice_s = min(SLICE_S, cost_s / speed, limit_s)
        yield slice_s
        cost_s, limit_s = cost_s - slice_s * speed, limit_s - slice_s
    host.busy_processes -= 1
    return limit_s > 0
