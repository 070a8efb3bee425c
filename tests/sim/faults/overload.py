"""Faults under which a server still commits, but failoverd's own work piles up on it."""

from collections.abc import Callable

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.load import CALL_COST_S
from tests.sim.model.postgres import Host

CPU_SHARES = (0.1, 0.05, 0.02, 0.01)
"""The parts of a core that a slow host may have left. The fault's number selects one."""


def _lock_catalog(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.server.locked_life = host.server.life

    def unlock() -> None:
        host.server.locked_life = None

    return unlock


def _throttle(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Slow a host down. Its delay to itself tells the checks of deadlines, as a slow link does."""
    host.cpu_share = CPU_SHARES[f.number % len(CPU_SHARES)]
    s.world.slow[host.name, host.name] = CALL_COST_S / host.cpu_share

    def recover() -> None:
        host.cpu_share = 1.0
        s.world.slow.pop((host.name, host.name), None)

    return recover


OVERLOADS: dict[str, Injector] = {"locked catalog": _lock_catalog, "slow host": _throttle}
