"""Changes that no probe has seen yet, so that an effect's own checks must notice them."""

import copy
from collections.abc import Callable
from dataclasses import replace

from failoverd.core.facts.reserved_names import FROZEN_SLOT
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import FOREIGN_SYSTEM, Host


def _clone_answers(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Let SSH reach a clone of the machine on which no server runs.

    With the number 0, nothing on the clone tells it apart. Otherwise its data directory does.
    """
    server = copy.deepcopy(host.server)
    server.postmaster = server.orphan = server.stopped = False
    server.directory += f.number
    host.clone = replace(host, server=server, locked=None)
    return lambda: setattr(host, "clone", None)


def _guard_removed(s: Stage, f: Fault, host: Host) -> None:
    host.server.standby_signal, host.server.marker = False, None


def _other_manager(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    host.other_manager = "Patroni"
    return lambda: setattr(host, "other_manager", "")


def _other_cluster(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
    """Let a server of another cluster answer in the node's place."""
    system, host.server.system = host.server.system, FOREIGN_SYSTEM
    return lambda: setattr(host.server, "system", system)


def _privileges_revoked(s: Stage, f: Fault, host: Host) -> None:
    for server in s.world.servers():
        server.privileges_revoked = True


def _continued(s: Stage, f: Fault, host: Host) -> None:
    host.server.stopped = False
    s.world.release(host.server)


def _taken_over(s: Stage, f: Fault, host: Host) -> None:
    """Freeze the standby and request its promotion, as an independent daemon would."""
    host.server.slot = f"{FROZEN_SLOT}99"
    s.world.detach(host.server)
    s.world.ask_to_promote(host.server, "another daemon", f.lasts)


def _leadership_ends(s: Stage, f: Fault, host: Host) -> None:
    """End the permission to act. The leader takes a moment to notice that and stand down."""
    for d in s.daemons:
        d.candidacy.lease = None


SURPRISES: dict[str, Injector] = {
    "a clone answers": _clone_answers,
    "guard removed": _guard_removed,
    "another manager": _other_manager,
    "another cluster": _other_cluster,
    "privileges revoked": _privileges_revoked,
    "leadership ends": _leadership_ends,
    "thawed by hand": lambda s, f, host: setattr(host.server, "slot", ""),
    "taken over": _taken_over,
    "continued": _continued,
    "powered on": lambda s, f, host: s.world.power_on(host),
}
"""Faults that only scenarios use, because they matter only at one step."""
