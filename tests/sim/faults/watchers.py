"""Disk images and journals that are put back, and changes that a watcher has to cope with."""

from collections.abc import Callable
from copy import copy
from dataclasses import replace

from failoverd.core.facts.reserved_names import FROZEN_SLOT
from failoverd.core.policy import NodePolicy
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import Host

SERVER_FILES = (
    "wal", "timeline", "history", "standby_signal", "marker", "control", "checkpoint", "conninfo",
    "slot", "marker_slots",
)  # fmt: skip
HOST_FILES = ("epoch", "owner", "gate", "gate_closes_at_boot", "record", "lease", "kept_down")


def _image_restored(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Take an image of the host's disk now, and boot from it when the fault ends."""
    files = [(host.server, name) for name in SERVER_FILES] + [(host, name) for name in HOST_FILES]
    image = [(owner, name, copy(getattr(owner, name))) for owner, name in files]

    def restore() -> None:
        s.world.power_off(host)
        for owner, name, value in image:
            setattr(owner, name, value)
        s.world.kernel.after(1.0, s.world.power_on, host)

    return restore


def _journal_restored(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Copy the daemon's journal now, and restart the daemon from that copy when the fault ends."""
    d = s.daemons[0]
    backup = d.journal, d.journaled, d.journal_at

    def restore() -> None:
        d.die()
        d.journal, d.journaled, d.journal_at = backup
        s.world.happened("forgot", d)
        s.world.kernel.after(1.0, d.come_back)

    return restore


def _freeze_lost(s: Stage, f: Fault, host: Host) -> None:
    """Restart a frozen standby with the settings that it had before."""
    server = host.server
    if server.recovery and server.slot.startswith(FROZEN_SLOT):
        s.world.die(server)
        server.slot, server.conninfo = "", next(iter(s.world.hosts))
        s.world.start_service(host, by="its operator")


def _markers_dropped(s: Stage, f: Fault, host: Host) -> None:
    host.server.marker_slots = frozenset()


def _node_added(s: Stage, f: Fault, host: Host) -> None:
    nodes = {name: NodePolicy(f"10.0.0.{n}") for n, name in enumerate(s.world.hosts, 1)}
    for d in s.daemons:
        d.reload(replace(d.policy, nodes=nodes))


def _replication_stalls(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Keep every standby from flushing WAL, although it answers."""
    for server in s.world.servers():
        server.receiver_stalled = True

    def resume() -> None:
        for server in s.world.servers():
            server.receiver_stalled = False

    return resume


def _answers_late(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.late_answers_s = (0.8, 1.6, 2.4)[f.number % 3]
    return lambda: setattr(host, "late_answers_s", 0.0)


def _starts_stall(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.start_stalls_s = (2.0, 6.0, 12.0, 20.0)[f.number % 4]
    return lambda: setattr(host, "start_stalls_s", 0.0)


def _watcher_killed(s: Stage, f: Fault, host: Host) -> None:
    if host.watcher is not None and host.watcher.is_running:
        host.watcher.kill()


def _supervised_watcher_killed(s: Stage, f: Fault, host: Host) -> None:
    if host.has_units:
        _watcher_killed(s, f, host)


WATCHERS: dict[str, Injector] = {
    "replication stalls": _replication_stalls,
    "peers answer late": _answers_late,
    "starts stall": _starts_stall,
    "supervised watcher killed": _supervised_watcher_killed,
}
RESTORES: dict[str, Injector] = {
    "image restored": _image_restored,
    "journal restored": _journal_restored,
    "freeze lost": _freeze_lost,
    "markers dropped": _markers_dropped,
    "node added": _node_added,
    "watcher killed": _watcher_killed,
}
"""Faults that only scripted scenarios use, because failoverd cannot survive them in general."""
