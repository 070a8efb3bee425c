"""Faults of redirect targets, and an orderly stop of the daemon."""

from collections.abc import Callable

from failoverd.core.facts.values import Instant
from failoverd.core.reconcile.dead_man_lease import awaits_probe_before_stop
from failoverd.core.state.events import DaemonStops
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.kernel import Steps
from tests.sim.model.postgres import Host


def _down(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    for target in s.world.targets.values():
        target.down = True

    def back() -> None:
        for target in s.world.targets.values():
            target.down = False

    return back


def _forgets(s: Stage, f: Fault, host: Host) -> None:
    """Restart the redirect targets, which then point at the first node, as configured on disk."""
    for target in s.world.targets.values():
        target.leads_to = next(iter(s.world.hosts))


def _stops_in_order(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Stop or restart a daemon, and kill it if it is still running after 3 s."""
    d = s.daemons[f.number % len(s.daemons)]
    life, requested_at = d.life, Instant(d.monotonic())

    def awaits_probe() -> bool:
        return awaits_probe_before_stop(d.machine, requested_at, Instant(d.monotonic()))

    def stop_after_probe() -> Steps:
        while awaits_probe():
            yield 0.005
        d.happens(DaemonStops())

    if f.number % 3 == 2:
        d.happens(DaemonStops(is_restart=True))
    elif life is not None and awaits_probe():
        life.rounds.poll_primary()
        d.spawn(stop_after_probe())
    else:
        d.happens(DaemonStops())

    def ends() -> None:
        if d.life is life:
            d.die()

    s.world.kernel.after(3.0, ends)
    return d.come_back


TARGETS: dict[str, Injector] = {
    "target down": _down,
    "target restarts": _forgets,
    "daemon stops": _stops_in_order,
}
