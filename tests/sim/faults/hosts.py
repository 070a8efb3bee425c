"""Faults of a server or its host."""

from collections.abc import Callable

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host
from tests.sim.model.world import World


def _crash(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    s.world.die(host.server)
    return lambda: None


def _crash_orphaned(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    s.world.die(host.server, orphan=True)

    def end() -> None:
        if host.server.orphan:
            host.server.orphan = False
            host.server.waiting = []

    return end


def _crash_and_restart(s: Stage, f: Fault, host: Host) -> None:
    s.world.die(host.server)
    s.world.kernel.after(f.lasts, started, s.world, host, "its operator")


def started(world: World, host: Host, by: str) -> None:
    world.start_service(host, by=by)


def _clean_stop(s: Stage, f: Fault, host: Host) -> None:
    if host.server.postmaster:
        host.stopped_on_purpose_at = s.world.now
    s.world.shut_down(host.server)
    if f.number % 2:
        s.world.kernel.after(f.lasts, started, s.world, host, "its operator")


def _slow_stop(s: Stage, f: Fault, host: Host) -> None:
    server = host.server
    if not server.postmaster:
        return
    server.shutting_down, life = True, server.life

    def end() -> None:
        if server.life == life and server.shutting_down:
            s.world.shut_down(server)

    s.world.kernel.after(f.lasts, end)


def _smart_stop(s: Stage, f: Fault, host: Host) -> None:
    """Refuse new sessions, and stop once the applications and then the watcher have left.

    With an odd number, the watcher misses the shutdown, and leaves only when it is disarmed.
    """
    server, watcher, life = host.server, host.watcher, host.server.life
    server.smart_stop_life = life

    def wait_for_sessions() -> Steps:
        yield f.lasts
        if server.life == life:
            server.drained_life = life
        yield 1.0
        while f.number % 2 and watcher is not None and watcher.shown and server.life == life:
            yield 0.5
        if server.life == life and server.postmaster:
            host.stopped_on_purpose_at = s.world.now
            s.world.shut_down(server)

    s.world.kernel.spawn(wait_for_sessions())


def _hang(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    server, life = host.server, host.server.life
    server.stopped, server.stopped_as = server.processes, "T"

    def resume() -> None:
        if server.life == life:
            server.stopped = False
            s.world.release(server)

    return resume


def _disk_stalls(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    resume = _hang(s, f, host)
    host.server.stopped_as = "D"
    return resume


def _disk_hangs(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.is_disk_hung = True

    def resume() -> None:
        host.is_disk_hung = False
        s.world.release(host.server)

    return resume


def _half_hang(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    server, life = host.server, host.server.life
    server.postmaster_stopped = server.postmaster

    def resume() -> None:
        if server.life == life:
            server.postmaster_stopped = False

    return resume


def _power_loss(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    s.world.power_off(host)
    return lambda: s.world.power_on(host)


def _booted_and_left(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Reboot the host without starting PostgreSQL."""
    enabled, host.enabled = host.enabled, False
    s.world.power_off(host)

    def back() -> None:
        s.world.power_on(host)
        host.enabled = host.enabled or enabled

    return back


def _moved(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.paused = True

    def resume() -> None:
        host.paused = False
        s.world.release(host.server)

    return resume


def _disk_full(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.disk_full = True
    if f.number % 2 and not host.server.recovery:
        s.world.die(host.server)

    def freed() -> None:
        host.disk_full = False

    return freed


def _slots_full(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    server = host.server
    server.slots_full = True

    def freed() -> None:
        server.slots_full = False

    return freed


def _role_broken(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    server = host.server
    server.role_broken = True

    def repair() -> None:
        server.role_broken = False

    return repair


def _replay_paused(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    server = host.server
    server.replay_paused = True

    def goes_on() -> None:
        server.replay_paused = False

    return goes_on


def _restarting(s: Stage, f: Fault, host: Host) -> None:
    """Crash a server whose unit has `Restart=`."""
    host.restarts = True
    s.world.die(host.server)


def _wal_unreadable(s: Stage, f: Fault, host: Host) -> None:
    host.wal_unreadable = True


STORAGE: dict[str, Injector] = {"disk stalls": _disk_stalls, "WAL unreadable": _wal_unreadable}

STALLS: dict[str, Injector] = {"disk hangs": _disk_hangs}

SCRIPTED_STOPS: dict[str, Injector] = {"smart stop": _smart_stop}

SERVERS: dict[str, Injector] = {
    "crash": _crash,
    "crash with an orphan": _crash_orphaned,
    "crash and restart": _crash_and_restart,
    "clean stop": _clean_stop,
    "slow stop": _slow_stop,
    "hang": _hang,
    "half hang": _half_hang,
    "power loss": _power_loss,
    "booted and left": _booted_and_left,
    "machine paused": _moved,
    "disk full": _disk_full,
    "slots full": _slots_full,
    "role broken": _role_broken,
    "replay paused": _replay_paused,
    "service restarts": _restarting,
}
