"""Faults of the keeper, and losses of WAL that only the keeper can make up for."""

from collections.abc import Callable

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.keeper import START_S, Keeper
from tests.sim.model.postgres import Host

KeeperInjector = Callable[[Keeper, Fault], Callable[[], None] | None]


def _of_keeper(inject: KeeperInjector) -> Injector:
    return lambda s, f, host: None if s.world.keeper is None else inject(s.world.keeper, f)


def _killed(keeper: Keeper, f: Fault) -> None:
    keeper.fail(min(5.0, START_S + f.lasts))


def _hangs(keeper: Keeper, f: Fault) -> Callable[[], None]:
    keeper.hung_since = keeper.hung_since or keeper.world.now

    def resume() -> None:
        keeper.hung_since = None

    return resume


def _disk_full(keeper: Keeper, f: Fault) -> Callable[[], None]:
    keeper.is_disk_full = True

    def freed() -> None:
        keeper.is_disk_full = False

    return freed


def _directory_lost(keeper: Keeper, f: Fault) -> None:
    keeper.directory = None
    keeper.fail(START_S)


def _damaged(keeper: Keeper, f: Fault) -> None:
    """Truncate the WAL, which the keeper notices when it opens its directory."""
    directory = keeper.directory
    if directory is not None:
        del directory.wal[max(directory.start, len(directory.wal) - 1 - f.number % 8) :]
        directory.name = ""
        keeper.fail(START_S)


def _disk_lost(s: Stage, f: Fault, host: Host) -> None:
    """Destroy a server's WAL until an operator rebuilds it. Its host keeps running."""
    host.lost = host.wal_unreadable = host.starts_fail = True
    s.world.die(host.server)


def _wal_removed(s: Stage, f: Fault, host: Host) -> None:
    """Remove the primary's old WAL, as exceeding `max_slot_wal_keep_size` does."""
    host.server.oldest = len(host.server.wal)
    host.server.slots.clear()


KEEPERS: dict[str, Injector] = {
    "keeper killed": _of_keeper(_killed),
    "keeper hangs": _of_keeper(_hangs),
    "keeper's disk full": _of_keeper(_disk_full),
    "keeper's directory lost": _of_keeper(_directory_lost),
    "keeper's WAL damaged": _of_keeper(_damaged),
}
LOST_WAL: dict[str, Injector] = {"disk lost": _disk_lost, "WAL removed": _wal_removed}
