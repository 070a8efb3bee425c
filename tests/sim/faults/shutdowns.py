"""Orderly shutdowns of hosts, and the ways in which they go wrong (rule 34).

The fault's number chooses among the variants of its kind.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace

from tests.sim.faults.boots import boot_monitor
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.faults.targets import TARGETS
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host
from tests.sim.model.shutdown import Shutdown

SHORTEST_OFF_S = 0.5
MONITOR_STOPS_S = 3.0


@dataclass(slots=True)
class _Run:
    """A shutdown, and whether its fault has ended."""

    stage: Stage
    shutdown: Shutdown
    number: int
    is_over: bool = False

    def announce(self) -> Steps:
        world, host = self.stage.world, self.shutdown.host
        if host.has_units:
            yield from self.shutdown.announce()
        world.log(host.name, "systemd goes on with the shutdown")

    def stop_services(self) -> Steps:
        """Stop PostgreSQL. SSH ends before it with an even number, and otherwise after it."""
        if self.number % 2 == 0:
            self.shutdown.stop_ssh()
        yield from self.shutdown.stop_server()
        yield 0.3
        self.shutdown.stop_ssh()
        self.shutdown.stop_watcher()

    def await_end(self) -> Steps:
        while not self.is_over:
            yield 0.1

    def reboot(self) -> None:
        """Power the host off, and boot it once the fault has ended."""
        world, host = self.stage.world, self.shutdown.host
        self.shutdown.stop_ssh()
        world.log(host.name, "its host is off")
        world.power_off(host)

        def boot() -> Steps:
            yield SHORTEST_OFF_S
            yield from self.await_end()
            world.power_on(host)

        world.kernel.spawn(boot())


def _shutdown(steps: Callable[[_Run], Steps]) -> Injector:
    def inject(s: Stage, f: Fault, host: Host) -> Callable[[], None] | None:
        if not host.runs or host.shutdown is not None:
            return None
        run = _Run(s, Shutdown(s.world, host), f.number)
        run.shutdown.begin()
        s.world.kernel.spawn(steps(run), run.shutdown.process)
        return lambda: setattr(run, "is_over", True)

    return inject


def _unannounced(run: _Run) -> Steps:
    """Shut down a host on which `failoverd setup` has not installed the announcing unit."""
    yield from run.stop_services()
    yield 0.3
    run.reboot()


def _announced(run: _Run) -> Steps:
    yield from run.announce()
    yield from _unannounced(run)


def _soft(run: _Run) -> Steps:
    """Restart every process, but keep the kernel, its boot ID and the files in memory."""
    yield from run.announce()
    yield from run.stop_services()
    yield from run.await_end()
    run.shutdown.resume("its host has finished a soft reboot")


def _cancelled(run: _Run) -> Steps:
    """Cancel the shutdown when the fault ends. With an odd number, stop PostgreSQL first."""
    waiting = run.stage.world.kernel.spawn(run.announce(), run.shutdown.process)
    if run.number % 2:
        while not waiting.done:
            yield 0.05
        yield from run.shutdown.stop_server()
    yield from run.await_end()
    run.shutdown.process.alive = False
    run.shutdown.resume("its shutdown is cancelled")


def _hangs(run: _Run) -> Steps:
    """Hang until the fault ends, with or without PostgreSQL and SSH, and then finish."""
    yield from run.announce()
    if run.number // 2 % 2:
        run.shutdown.stop_ssh()
    if run.number % 2:
        yield from run.shutdown.stop_server()
    yield from run.await_end()
    yield from _unannounced(run)


def _wait_runs_out(s: Stage, f: Fault, host: Host) -> None:
    """Stop SSH and PostgreSQL at once, as if the host's wait had begun long ago."""
    shutdown = host.shutdown
    if shutdown is not None:
        shutdown.session_life = None
        if f.number % 2 == 0:
            shutdown.stop_ssh()
        s.world.shut_down(host.server)


def _monitor_shuts_down(s: Stage, f: Fault, host: Host) -> None:
    """Stop the first daemon in order, and boot its host `lasts` seconds after it has exited."""
    d, kernel = s.daemons[0], s.world.kernel
    TARGETS["daemon stops"](s, replace(f, number=0), host)

    def reboot() -> Steps:
        deadline = kernel.now + MONITOR_STOPS_S
        yield 0.3
        while d.life is not None and kernel.now < deadline:
            if d.life.stopping and not (d.machine.in_procedure or d.machine.dead_man):
                break
            yield 0.1
        d.lose_host()
        yield f.lasts
        boot_monitor(s, d)

    kernel.spawn(reboot())


def _all_shut_down(s: Stage, f: Fault, host: Host) -> None:
    """Shut every host down, in random order and a moment apart. Most runs include the monitor."""
    rng, world = random.Random(f.number), s.world
    apart_s = rng.choice((0.0, 0.1, 0.5, 1.5))

    def shut_down(inject: Injector, each: Host, fault: Fault) -> None:
        if end := inject(s, fault, each):
            world.kernel.after(fault.lasts, end)

    victims = [(SHUTDOWNS["shutdown"], each) for each in world.hosts.values()]
    victims += [(_monitor_shuts_down, host)] if f.number % 3 else []
    for inject, each in victims:
        fault = replace(f, lasts=rng.uniform(0.3, 0.8) * f.lasts, number=rng.randrange(60))
        world.kernel.after(rng.random() * apart_s, shut_down, inject, each, fault)


def _unlogged_rows(s: Stage, f: Fault, host: Host) -> None:
    s.world.has_unlogged_table = host.server.has_unlogged_rows = True


SHUTDOWNS: dict[str, Injector] = {
    "shutdown": _shutdown(_announced),
    "unannounced shutdown": _shutdown(_unannounced),
    "soft reboot": _shutdown(_soft),
    "shutdown is cancelled": _shutdown(_cancelled),
    "shutdown hangs": _shutdown(_hangs),
    "monitor shuts down": _monitor_shuts_down,
    "all shut down": _all_shut_down,
}
SCRIPTED_SHUTDOWNS: dict[str, Injector] = {
    "its wait runs out": _wait_runs_out,
    "unlogged rows": _unlogged_rows,
}
