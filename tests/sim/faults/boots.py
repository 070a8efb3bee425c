"""Power cuts, reboots and servers that fail to start."""

import random
from collections.abc import Callable

from failoverd.core.state.events import OperatorPause, OperatorResume
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.daemon import Daemon
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host


def _host_lost(s: Stage, f: Fault, host: Host) -> None:
    """Cut the host's power for the rest of the run."""
    host.lost = True
    s.world.power_off(host)


def _reboot(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Shut the server down cleanly, and power its host off a moment later."""
    s.world.shut_down(host.server)
    s.world.kernel.after(min(0.1, f.lasts / 2), s.world.power_off, host)
    return lambda: s.world.power_on(host)


def boot_monitor(s: Stage, d: Daemon) -> None:
    if not d.runs:
        d.clock_offset = 10.0 - s.world.now
        d.come_back()


def _monitor_loses_power(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Kill every daemon. Each comes back with a monotonic clock that has started again."""
    for d in s.daemons:
        d.lose_host()

    def boot() -> None:
        for d in s.daemons:
            boot_monitor(s, d)

    return boot


def _power_cut(s: Stage, f: Fault, host: Host) -> None:
    """Cut the power everywhere. Hosts and monitors boot in random order within `lasts`."""
    rng, world = random.Random(f.number), s.world
    for d in s.daemons:
        d.lose_host()
        world.kernel.after(rng.uniform(0.1, 1.0) * f.lasts, boot_monitor, s, d)
    for other in world.hosts.values():
        world.power_off(other)
        world.kernel.after(rng.uniform(0.1, 1.0) * f.lasts, world.power_on, other)


def _all_crash(s: Stage, f: Fault, host: Host) -> None:
    for server in s.world.servers():
        s.world.die(server)


def _starts_fail(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Crash the server, and make it fail to start."""
    host.starts_fail = True
    s.world.die(host.server)

    def repair() -> None:
        host.starts_fail = host.lost  # A disk that was lost meanwhile stays lost.

    return repair


def _pauses_briefly(s: Stage, f: Fault, host: Host) -> None:
    """Pause and resume in quick succession, so that opening and closing the gate can overlap."""
    for d in s.daemons:
        if d.alive:
            d.submit(OperatorPause("operator"))
            s.world.kernel.spawn(_resume(s, f.lasts / 10))


def _resume(s: Stage, after_s: float) -> Steps:
    """Send `resume` every second for a minute, because the daemon may be down at first."""
    yield after_s
    for _ in range(60):
        for d in s.daemons:
            d.submit(OperatorResume("operator"))
        yield 1.0


def _gate_overridden(s: Stage, f: Fault, host: Host) -> None:
    """Override the start gate, with the command that the gate logs while it holds a start back."""
    lease = host.lease
    s.world.release_lease(host, "the gate is overridden")
    for name in () if lease is None else lease.witnesses:
        if s.world.both_ways(host.name, name):
            s.world.server(name).marker_slots = frozenset()
    host.permit_until = s.world.now + 60.0
    s.world.start_service(host, by="an override")


def _restored_from_snapshot(s: Stage, f: Fault, host: Host) -> None:
    """Crash the server and put back an older copy of its disk."""
    s.world.die(host.server)
    del host.server.wal[-10:]
    host.server.is_from_snapshot = True


def _data_missing(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Hide the data directory. From the start of the run, this makes the node a new one."""
    host.lacks_data = True
    s.world.die(host.server)

    def mount() -> None:
        host.lacks_data = False
        s.world.start_service(host, by="its operator")

    return mount


BOOTS: dict[str, Injector] = {
    "host lost": _host_lost,
    "reboot": _reboot,
    "monitor loses power": _monitor_loses_power,
    "power cut": _power_cut,
    "all crash": _all_crash,
    "starts fail": _starts_fail,
    "brief pause": _pauses_briefly,
}
SCRIPTED_BOOTS: dict[str, Injector] = {
    "restored from a snapshot": _restored_from_snapshot,
    "data missing": _data_missing,
    "gate overridden": _gate_overridden,
}
"""Faults that only scripted scenarios use, because failoverd cannot survive them in general."""
