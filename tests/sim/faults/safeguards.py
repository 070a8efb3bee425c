"""Safeguards that are removed from a host, until setup installs them again (rule 30)."""

from collections.abc import Callable

from failoverd.core.facts.cluster import GateState
from failoverd.core.facts.safeguards import Safeguard
from tests.sim.faults.fault import Fault, Injector, Stage
from tests.sim.model.postgres import Host


def _remove(*parts: Safeguard) -> Injector:
    def remove(s: Stage, f: Fault, host: Host) -> Callable[[], None]:
        host.missing_safeguards = frozenset(parts)
        host.gate_attached = Safeguard.DROP_IN not in parts and Safeguard.SCRIPT not in parts
        host.has_units = Safeguard.WATCHER not in parts
        if Safeguard.STATE in parts:
            host.gate = GateState.NONE
        return lambda: _reinstall(host)

    return remove


def _reinstall(host: Host) -> None:
    host.missing_safeguards, host.gate_attached, host.has_units = frozenset(), True, True
    if host.gate is GateState.NONE:
        host.gate = GateState.OPEN


SAFEGUARDS: dict[str, Injector] = {
    "gate removed": _remove(Safeguard.DROP_IN, Safeguard.WATCHER),
    **{f"{part} removed": _remove(part) for part in Safeguard},
}
"""Faults that only scenarios use, because failoverd must see the removal before the next fault."""
