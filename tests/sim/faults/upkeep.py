"""Changes that give the daemon background work on the hosts. Tests add them to other faults."""

from failoverd.core.facts.derived import Derived
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import Host
from tests.sim.model.upkeep_verbs import BACKUP_SLOT


def _drift(s: Stage, f: Fault, host: Host) -> None:
    for each in s.world.hosts.values():
        passfile = {Derived.PASSFILE} if each.server.recovery else set()
        each.outdated = frozenset({Derived.SLOT_LIMIT, *passfile})


def _backup_server(s: Stage, f: Fault, host: Host) -> None:
    host.server.backup_slots |= {BACKUP_SLOT}


UPKEEP: dict[str, Injector] = {"derived values drift": _drift, "backup server": _backup_server}
