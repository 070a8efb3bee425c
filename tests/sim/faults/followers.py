"""Faults between the leader, its followers and the primary."""

from collections.abc import Callable

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.daemon import Daemon
from tests.sim.model.postgres import Host
from tests.sim.model.store import STORE
from tests.sim.model.world import APPLICATIONS


def _leader(s: Stage) -> Daemon:
    store = s.world.store
    led = [d for d in s.daemons if store is not None and d.name == store.leader]
    return (led or s.daemons)[0]


def _follower(s: Stage, f: Fault) -> Daemon:
    followers = [d for d in s.daemons if d is not _leader(s)]
    return followers[f.number % len(followers)] if followers else s.daemons[0]


def _cut(s: Stage, pairs: list[tuple[str, str]]) -> Callable[[], None]:
    both = [link for a, b in pairs for link in ((a, b), (b, a))]
    new = [link for link in both if link not in s.world.cut]
    s.world.cut.update(new)

    def healed() -> None:
        s.world.cut.difference_update(new)
        for server in s.world.servers():
            s.world.release(server)

    return healed


def _followers_alone(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Cut the primary off from the leader, the standbys and sometimes the applications."""
    deaf = [name for name in s.world.hosts if name != host.name]
    deaf += [_leader(s).name, *([APPLICATIONS] if f.number % 2 else [])]
    return _cut(s, [(name, host.name) for name in deaf])


def _leader_sees_nobody(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    return _cut(s, [(_leader(s).name, name) for name in s.world.hosts])


def _follower_is_cut_off(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Cut a follower off from the store. Its last report stays until its lease expires."""
    return _cut(s, [(_follower(s, f).name, STORE)])


def _follower_stalls(s: Stage, f: Fault, host: Host) -> None:
    _follower(s, f).stall(f.lasts)


FOLLOWERS: dict[str, Injector] = {
    "followers alone reach it": _followers_alone,
    "the leader sees nobody": _leader_sees_nobody,
    "a follower is cut from etcd": _follower_is_cut_off,
    "a follower stalls": _follower_stalls,
}
