"""Faults between the daemons and the store that holds their lease."""

from collections.abc import Callable

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import Host
from tests.sim.model.store import STORE


def _down(s: Stage, f: Fault, host: Host) -> Callable[[], None] | None:
    """Stop the store from answering. Its leases still expire."""
    store = s.world.store
    if store is None:
        return None
    store.down = True

    def back() -> None:
        store.down = False

    return back


def _cut(s: Stage, f: Fault, host: Host) -> Callable[[], None] | None:
    """Cut a daemon, usually the leader, off from the store in one or both directions."""
    store = s.world.store
    if store is None:
        return None
    name = s.daemons[f.number % len(s.daemons)].name
    if f.number % 4 and store.leader:
        name = store.leader
    both = [(name, STORE), (STORE, name)]
    links = both if f.number % 3 else both[f.number % 2 :][:1]
    new = [link for link in links if link not in s.world.cut]
    s.world.cut.update(new)
    return lambda: s.world.cut.difference_update(new)


LEASES: dict[str, Injector] = {"etcd down": _down, "cut from etcd": _cut}
