"""Faults of whole sites. The site is that of the fault's victim."""

from collections.abc import Callable

from failoverd.core.state.events import OperatorSwitchover, OperatorVouches
from failoverd.core.state.states import Blocked
from tests.sim.faults.boots import BOOTS, SCRIPTED_BOOTS
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.faults.links import cut
from tests.sim.faults.operators import vouched_for
from tests.sim.model.postgres import Host

_MONITOR_LOSES_POWER = {**BOOTS, **SCRIPTED_BOOTS}["monitor loses power"]


def _site_of(s: Stage, host: Host) -> tuple[str, list[Host], bool]:
    """Return the site's name, its hosts, and whether the daemon runs there."""
    policy = s.daemons[0].policy
    site = policy.site_of(host.name)
    return site, [s.world.hosts[name] for name in policy.nodes_in(site)], site == policy.own_site


def _loses_power(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Cut the power. The hosts boot a second apart, in either order."""
    _, hosts, has_daemon = _site_of(s, host)
    boot_monitor = _MONITOR_LOSES_POWER(s, f, host) if has_daemon else None
    for each in hosts:
        s.world.power_off(each)

    def boot() -> None:
        for delay_s, each in enumerate(hosts[:: 1 if f.number % 2 else -1]):
            s.world.kernel.after(delay_s, s.world.power_on, each)
        if boot_monitor is not None:
            boot_monitor()

    return boot


def _cut_off(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    _, hosts, has_daemon = _site_of(s, host)
    daemons = [d.name for d in s.daemons]
    inside = [*(each.name for each in hosts), *(daemons if has_daemon else [])]
    outside = [name for name in (*s.world.hosts, *daemons) if name not in inside]
    return cut(s, [pair for a in inside for b in outside for pair in ((a, b), (b, a))])


def _confirmed(s: Stage, f: Fault, host: Host) -> None:
    """Answer a blocked daemon by confirming the primary's site, if that has no power."""
    d = s.daemons[0]
    if not d.alive or d.machine.memory.primary is None or not isinstance(d.machine.state, Blocked):
        return
    primary = s.world.hosts[d.machine.memory.primary]
    site, hosts, _ = _site_of(s, primary)
    if not any(each.up for each in hosts):
        command = OperatorVouches("operator", primary.name, "it is off", 1 << 30, site=site)
        refused = d.submit(command)
        if refused is None:
            vouched_for(primary)
        s.world.log("operator", f"confirms site {site}: {refused or 'accepted'}")


def _switched_to(s: Stage, f: Fault, host: Host) -> None:
    if s.daemons[0].alive:
        s.daemons[0].submit(OperatorSwitchover("operator", site=_site_of(s, host)[0]))


SITES: dict[str, Injector] = {
    "site loses power": _loses_power,
    "site cut off": _cut_off,
    "site confirmed": _confirmed,
    "switchover to site": _switched_to,
}
