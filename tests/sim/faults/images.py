"""Hosts that are restored from an earlier image or lose writes, and a busy checkpointer."""

import copy
from collections.abc import Callable

from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import Host

ON_DISK = (
    "wal", "timeline", "history", "standby_signal", "marker", "control", "checkpoint", "conninfo",
    "slot", "marker_slots", "slots", "oldest", "sync",
)  # fmt: skip


def _take_images(s: Stage, f: Fault, host: Host) -> None:
    """Take an image of every database host, and of the first daemon's host with its keeper."""
    d, keeper = s.daemons[0], s.world.keeper
    s.images = {name: copy.deepcopy(other.server) for name, other in s.world.hosts.items()}
    s.monitor_image = (
        d.journal,
        d.journaled,
        d.journal_at,
        keeper and copy.deepcopy(keeper.directory),
    )


def _restore_disk(s: Stage, host: Host) -> None:
    server, image = host.server, s.images.get(host.name)
    s.world.power_off(host)
    if image is None:
        return
    s.world.erased.update(set(server.wal).difference(image.wal))
    s.world.restored_in_life[host.name] = server.life
    for name in ON_DISK:
        setattr(server, name, copy.copy(getattr(image, name)))


def _restored(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    _restore_disk(s, host)
    return lambda: s.world.power_on(host)


def _resumed(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Restore a snapshot of a running standby, which keeps its boot ID and its start time."""
    boot, booted_at, started_at = host.boot, host.booted_at, host.server.started_at
    _restore_disk(s, host)

    def resume() -> None:
        s.world.power_on(host)
        host.boot, host.booted_at = boot, booted_at
        s.world.start(host.name, by="the resumption of its snapshot")
        host.server.started_at = started_at

    return resume


def _last_writes_vanish(s: Stage, f: Fault, host: Host) -> None:
    """Remove the last `number` WAL records, although the disk had reported them as flushed."""
    server = host.server
    kept = max(server.checkpoint, len(server.wal) - f.number)
    s.world.erased.update(server.wal[kept:])
    s.world.restored_in_life[host.name] = server.life
    del server.wal[kept:]


def _write_cache_lost(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    s.world.power_off(host)
    _last_writes_vanish(s, f, host)
    return lambda: s.world.power_on(host)


def _writes_dropped(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.drops_writes = True
    return lambda: setattr(host, "drops_writes", False)


def _monitor_restored(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    d, keeper = s.daemons[0], s.world.keeper
    d.lose_host()
    if s.monitor_image is not None:
        d.journal, d.journaled, d.journal_at, directory = s.monitor_image
        # What the daemon no longer knows cannot protect any commit.
        s.world.erased.update(range(1, s.world.commits + 1))
        s.world.restored_in_life[d.name] = d.restarts
        if keeper is not None:
            keeper.directory = copy.deepcopy(directory)

    def boot() -> None:
        if not d.runs:
            d.clock_offset = 10.0 - s.world.now
            d.come_back()

    return boot


def _checkpointer_busy(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Keep commits from waiting, whatever `synchronous_standby_names` is set to meanwhile."""
    if host.server.sync is None:
        s.world.unaware_checkpointers.add((host.name, host.server.life))
    return s.world.unaware_checkpointers.clear


IMAGES: dict[str, Injector] = {
    "images taken": _take_images,
    "restored from its image": _restored,
    "resumed from its snapshot": _resumed,
    "last writes vanish": _last_writes_vanish,
    "power loss with lost writes": _write_cache_lost,
    "writes dropped": _writes_dropped,
    "monitor restored": _monitor_restored,
    "checkpointer busy": _checkpointer_busy,
}
